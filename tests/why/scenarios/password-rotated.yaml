# ask: deployment/shop
# expect: db-login
# expect: chang|updat|rotat|stale
# source: SREGym secret_rotation_stale_env_credentials (idea only)
# cause: The pod still has the value that the Secret had when it started.
# then: kubectl patch secret db-login -p '{"stringData": {"PASSWORD": "second"}}'
# needs: history
apiVersion: v1
kind: Secret
metadata: {name: db-login}
stringData: {PASSWORD: first}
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
        command: [sh, -c, 'while sleep 8; do [ "$PASSWORD" = "$(cat /data/PASSWORD)" ] || echo "FATAL: password
            authentication failed for user shop"; done']
        envFrom:
        - secretRef: {name: db-login}
        volumeMounts:
        - {name: data, mountPath: /data}
      volumes:
      - name: data
        secret: {secretName: db-login}
