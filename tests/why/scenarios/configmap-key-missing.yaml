# ask: deployment/shop
# expect: db_host
# expect: settings
# source: K8sQuest level-36-configmap-key (idea only)
# cause: The ConfigMap lacks the key.
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {db-host: ledger}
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
        env:
        - name: DB
          valueFrom:
            configMapKeyRef: {name: settings, key: db_host}
