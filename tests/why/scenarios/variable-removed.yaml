# ask: deployment/shop
# expect: BASKET_MODE
# source: SREGym missing_env_variable (idea only)
# cause: A rollout removed a required variable.
# then: kubectl set env deployment/shop BASKET_MODE-
# needs: history
# undo: deployment/shop .*env\[BASKET_MODE\]
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 1
  selector:
    matchLabels: {app: shop}
  strategy: {type: Recreate}
  template:
    metadata:
      labels: {app: shop}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, 'env | grep -q ^BASKET_ || { echo "TypeError: value is undefined"; exit 1; }; exec
            sleep 9999']
        env:
        - {name: BASKET_MODE, value: shared}
