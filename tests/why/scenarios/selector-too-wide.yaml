# ask: service/shop
# expect: indexer
# source: SREGym service_wrong_pod_selection_hotel_reservation (idea only)
# cause: The Service also selects another workload's pod, which listens elsewhere.
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 1
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop, tier: web}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, echo ok >/tmp/index.html; exec httpd -f -p 8080 -h /tmp]
        ports:
        - {containerPort: 8080}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: indexer}
spec:
  replicas: 1
  selector:
    matchLabels: {app: indexer}
  template:
    metadata:
      labels: {app: indexer, tier: web}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, echo ok >/tmp/index.html; exec httpd -f -p 8082 -h /tmp]
        ports:
        - {containerPort: 8082}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec:
  selector: {tier: web}
  ports:
  - {port: 80, targetPort: 8080}
