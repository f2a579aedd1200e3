# ask: deployment/shop
# expect: internal ?Traffic ?Policy
# source: SREGym internal_traffic_policy_local (idea only)
# cause: The Service routes only within a node, and has no pod on the client's.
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
      nodeSelector: {kubernetes.io/hostname: node-1}
---
apiVersion: v1
kind: Service
metadata: {name: stock}
spec:
  selector: {app: stock}
  ports:
  - {port: 80, targetPort: 8080}
  internalTrafficPolicy: Local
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
        command: [sh, -c, while true; do timeout 4 wget -q -O /dev/null $STOCK_URL || echo "request to $STOCK_URL
            failed"; sleep 8; done]
        env:
        - {name: STOCK_URL, value: 'http://stock'}
      nodeSelector: {kubernetes.io/hostname: node-2}
