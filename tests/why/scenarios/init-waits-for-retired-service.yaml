# ask: deployment/shop
# expect: \bservice[ /"]+(\S+/)?old-config.{0,60}(not exist|not found|missing|no such|deleted)|no service.{0,30}old-config
# source: SREGym init_container_dependency_hang (idea only)
# cause: The init container waits for a Service that does not exist.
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
      initContainers:
      - name: wait
        image: busybox:1.36
        command: [sh, -c, until nc -w 2 old-config 80; do echo waiting; sleep 8; done]
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, exec sleep 9999]
