# ask: deployment/shop
# expect: throttl|cpu limit|limits.cpu|cpu.{0,40}limit
# source: SREGym cpu_throttling (idea only)
# cause: The container is throttled at its CPU limit.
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
        command: [sh, -c, 'while true; do :; done']
        resources:
          limits: {cpu: 20m}
