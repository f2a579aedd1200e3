# ask: deployment/shop
# expect: settings.{0,80}deleted|deleted.{0,80}settings
# source: SREGym missing_configmap (idea only)
# cause: The ConfigMap was deleted.
# then: kubectl delete configmap settings
# then: kubectl delete pods -l app=shop --wait=false
# needs: history
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {MODE: live}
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
        envFrom:
        - configMapRef: {name: settings}
