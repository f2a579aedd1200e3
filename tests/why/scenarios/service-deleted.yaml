# ask: deployment/shop
# expect: \bservice[ /"]+(\S+/)?stock.{0,60}(not exist|not found|missing|no such|deleted)|no service.{0,30}stock
# source: SREGym missing_service (idea only)
# cause: The Service that the client calls was deleted.
# then: kubectl delete service stock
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
  - {port: 80, targetPort: 8080}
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
        command: [sh, -c, while true; do timeout 4 wget -q -O /dev/null $STOCK_URL && echo ok || echo "request to
            $STOCK_URL failed"; sleep 8; done]
        env:
        - {name: STOCK_URL, value: 'http://stock'}
