# ask: deployment/shop
# expect: \b7070\b|no port 7007|not (have|expose).{0,15}7007
# source: SREGym incorrect_port_assignment (idea only)
# cause: A variable names a port that the Service does not have.
apiVersion: apps/v1
kind: Deployment
metadata: {name: stock}
spec:
  replicas: 1
  selector:
    matchLabels: {app: stock}
  template:
    metadata:
      labels: {app: stock}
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
metadata: {name: stock}
spec:
  selector: {app: stock}
  ports:
  - {port: 7070, targetPort: 8080}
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
        command: [sh, -c, 'while true; do timeout 4 wget -q -O /dev/null http://$STOCK_ADDR || echo "request to
            http://$STOCK_ADDR failed"; sleep 8; done']
        env:
        - {name: STOCK_ADDR, value: 'stock:7007'}
