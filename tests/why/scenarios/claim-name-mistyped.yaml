# ask: deployment/shop
# expect: order-data.{0,60}(not exist|not found|missing|no such|deleted)|no (pvc|persistentvolumeclaim).{0,20}order-data
# source: SREGym pvc_claim_mismatch (idea only)
# cause: The pod names a PVC that does not exist.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: orders-data}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 5Gi}
---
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
        volumeMounts:
        - {name: data, mountPath: /data}
      volumes:
      - name: data
        persistentVolumeClaim: {claimName: order-data}
