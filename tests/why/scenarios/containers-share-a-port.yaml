# ask: deployment/shop
# expect: already in use|same port|both.{0,40}8080
# source: SREGym sidecar_port_conflict (idea only)
# cause: Two containers of a pod bind the same port.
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
      - name: proxy
        image: busybox:1.36
        command: [sh, -c, sleep 3; echo ok >/tmp/index.html; exec httpd -f -p 8080 -h /tmp]
