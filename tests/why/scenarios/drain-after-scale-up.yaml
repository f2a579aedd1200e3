# ask: statefulset/db
# expect: cordoned
# source: invented
# cause: The only node that the database may use was drained. The earlier scale-up is not the cause.
# then: kubectl scale statefulset db --replicas=4 && kubectl rollout status statefulset/db --timeout=180s && sleep 10
# then: kubectl drain node-2 --pod-selector=app=db
# undo: node/node-2 spec.(unschedulable|taints)
# needs: history
# needs: nodes
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  clusterIP: None
  selector: {app: db}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 1
  serviceName: db
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db}
    spec:
      terminationGracePeriodSeconds: 1
      nodeSelector: {kubernetes.io/hostname: node-2}
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, exec sleep 9999]
