# ask: deployment/shop
# expect: too many open files|file descriptor|ulimit
# source: SREGym file_descriptor_exhaustion (idea only)
# cause: The running process has no file descriptors left.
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
        command: [sh, -c, while true; do echo "accepting a batch"; (ulimit -n 4; paste /etc/passwd /etc/group /etc/hosts);
            sleep 8; done]
