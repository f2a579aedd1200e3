# ask: deployment/shop
# expect: htpd
# expect: (not exist|not found|missing|no such|deleted)
# source: K8sQuest level-1-pods (idea only)
# cause: The image has no such program.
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
        command: [htpd, -f]
