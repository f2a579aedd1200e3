# ask: deployment/shop
# expect: fsGroup|runAsUser|(user|uid) 1500
# source: K8sQuest level-38-volume-permissions (idea only)
# cause: The container's user may not write to the volume.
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
      - name: prepare
        image: busybox:1.36
        command: [sh, -c, mkdir -p -m 770 /data/db; chgrp 5 /data/db]
        volumeMounts:
        - {name: data, mountPath: /data}
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, touch /data/db/lock && exec sleep 9999]
        volumeMounts:
        - {name: data, mountPath: /data}
        securityContext: {runAsUser: 1500}
      volumes:
      - name: data
        emptyDir: {}
