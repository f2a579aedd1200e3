# ask: deployment/shop
# expect: liveness
# expect: (raise|increase).{0,20}(initialDelay|failureThreshold)|startup ?Probe|too (early|soon)|time to start
# source: SREGym liveness_probe_too_aggressive (idea only)
# cause: The liveness probe kills the container before it has started.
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
        command: [sh, -c, echo "warming the cache"; sleep 40; echo ok >/tmp/index.html; exec httpd -f -p 8080 -h
            /tmp]
        livenessProbe:
          httpGet: {port: 8080}
          periodSeconds: 5
          failureThreshold: 1
