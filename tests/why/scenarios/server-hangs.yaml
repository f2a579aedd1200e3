# ask: service/shop
# expect: not answer
# source: an earlier false all-clear
# cause: The server accepts connections, but never responds.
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
        command:
        - sh
        - -c
        - |
          httpd -f -p 8080 & sleep 5; kill -STOP $!; exec sleep 9999
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  selector: {app: shop}
  ports:
  - {name: 80-8080, port: 80, targetPort: 8080}
