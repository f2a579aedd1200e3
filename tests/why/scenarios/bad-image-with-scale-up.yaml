# ask: deployment/shop
# expect: busybox:1.63
# source: invented
# cause: One write set a wrong image, added replicas and set a variable. Only the image explains the failure.
# then: kubectl patch deployment shop -p '{"spec": {"replicas": 2, "template": {"spec": {"containers": [{"name": "main", "image": "busybox:1.63", "env": [{"name": "MODE", "value": "live"}]}]}}}}'
# then: kubectl set env deployment/shop REGION=north
# undo: deployment/shop .*image$
# needs: history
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
