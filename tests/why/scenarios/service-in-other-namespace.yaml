# ask: deployment/shop
# expect: warehouse
# source: K8sQuest level-27-crossnamespace (idea only)
# cause: A short name does not reach a Service in another namespace.
apiVersion: v1
kind: Namespace
metadata: {name: warehouse}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: parcels, namespace: warehouse}
spec:
  replicas: 1
  selector:
    matchLabels: {app: parcels}
  template:
    metadata:
      labels: {app: parcels}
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
metadata: {name: parcels, namespace: warehouse}
spec:
  selector: {app: parcels}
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
        command: [sh, -c, while true; do timeout 4 wget -q -O /dev/null $PARCELS_URL || echo "request to $PARCELS_URL
            failed"; sleep 8; done]
        env:
        - {name: PARCELS_URL, value: 'http://parcels'}
