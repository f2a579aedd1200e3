# ask: deployment/shop
# expect: liveness
# expect: 404|/alive
# source: K8sQuest level-12-liveness (idea only)
# cause: The liveness probe requests a path that does not exist.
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
        livenessProbe:
          httpGet: {port: 8080, path: /alive}
          periodSeconds: 8
