# ask: deployment/shop
# expect: ECONNREFUSED
# source: an earlier false all-clear
# cause: The program looks for its cache on localhost, and logs in JSON.
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 1
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:1.36
        command:
        - sh
        - -c
        - |
          while sleep 8; do echo '{"level":50,"msg":"connect ECONNREFUSED 127.0.0.1:6379"}'; done
