# ask: deployment/shop
# expect: readOnlyRootFilesystem
# source: invented
# cause: The container was hardened, and the program writes to its root filesystem.
# then: kubectl patch deployment shop -p '{"spec": {"template": {"spec": {"containers": [{"name": "main", "securityContext": {"readOnlyRootFilesystem": true}}]}}}}'
# lead: Mount an emptyDir
# undo: none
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
        command: [sh, -c, 'touch /started && exec sleep 9999']
