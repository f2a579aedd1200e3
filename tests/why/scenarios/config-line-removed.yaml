# ask: deployment/shop
# expect: settings.{0,120}(chang|updat|edit)|(chang|updat|edit).{0,120}settings
# source: SREGym configmap_drift (idea only)
# cause: An edit removed a line from the mounted ConfigMap.
# then: kubectl patch configmap settings -p '{"data": {"app.conf": "threads=4"}}'
# then: kubectl delete pods -l app=shop --wait=false
# undo: configmap/settings data.app.conf$
# needs: history
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {app.conf: 'threads=4

    store=ledger

    '}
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
        command: [sh, -c, 'grep -q ^store= /data/app.conf || { echo "panic: empty address"; exit 2; }; exec sleep
            9999']
        volumeMounts:
        - {name: data, mountPath: /data}
      volumes:
      - name: data
        configMap: {name: settings}
