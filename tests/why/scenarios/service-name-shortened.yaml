# ask: deployment/shop
# expect: ledger-db|\bservice[ /"]+(\S+/)?ledger.{0,60}(not exist|not found|missing|no such|deleted)|no service.{0,30}ledger
# source: K8sQuest level-23-dns (idea only)
# cause: The client's host name is not the name of the Service.
apiVersion: apps/v1
kind: Deployment
metadata: {name: ledger-db}
spec:
  replicas: 1
  selector:
    matchLabels: {app: ledger-db}
  template:
    metadata:
      labels: {app: ledger-db}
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
metadata: {name: ledger-db}
spec:
  selector: {app: ledger-db}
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
        command: [sh, -c, 'while true; do timeout 4 wget -q -O /dev/null http://ledger || echo "request to http://ledger
            failed"; sleep 8; done']
