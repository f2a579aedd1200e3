# ask: service/shop
# expect: UDP
# source: devopsaitoolkit service-nodeport-unreachable (idea only)
# cause: The Service forwards UDP to a TCP server.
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
        command: [sh, -c, echo ok >/tmp/index.html; exec httpd -f -p 8080 -h /tmp]
        ports:
        - {containerPort: 8080}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  selector: {app: shop}
  ports:
  - {port: 80, targetPort: 8080, protocol: UDP}
  type: NodePort
