# ask: deployment/shop
# expect: STOCK_HOST
# expect: twice|duplicate|more than once|overrid|shadow|2 times|hides
# source: SREGym env_variable_shadowing (idea only)
# cause: The second definition of a variable overrides the right one.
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
        command: [sh, -c, 'while true; do timeout 4 wget -q -O /dev/null http://$STOCK_HOST || echo "request to
            http://$STOCK_HOST failed"; sleep 8; done']
        env:
        - {name: STOCK_HOST, value: stock}
        - {name: MODE, value: live}
        - {name: STOCK_HOST, value: localhost}
