# ask: deployment/shop
# expect: paused
# source: devopsaitoolkit deployment-paused (idea only)
# cause: A paused Deployment does not roll out its new template.
# then: kubectl rollout pause deployment/shop
# then: kubectl set env deployment/shop MODE=live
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
        command: [sh, -c, exec sleep 9999]
