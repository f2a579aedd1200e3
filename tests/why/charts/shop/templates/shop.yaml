apiVersion: v1
kind: ConfigMap
metadata: {name: settings}
data:
  app.conf: pool={{ .Values.pool }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
      annotations:
        checksum/config: {{ .Values.pool | toString | sha256sum }}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, '! grep -q =0 /data/app.conf || { echo "panic: divide by zero"; exit 2; }; exec sleep 9999']
        volumeMounts:
        - {name: data, mountPath: /data}
      volumes:
      - name: data
        configMap: {name: settings}
