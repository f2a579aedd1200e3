# ask: deployment/shop
# expect: /srv/conf
# source: K8sQuest level-32-volume-mount (idea only)
# cause: The file is mounted in another directory than the program reads.
apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data: {shop.ini: threads=4}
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
        command: [sh, -c, cat /etc/shop/shop.ini && exec sleep 9999]
        volumeMounts:
        - {name: data, mountPath: /srv/conf}
      volumes:
      - name: data
        configMap: {name: settings}
