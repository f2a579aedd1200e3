# ask: deployment/shop
# expect: budget
# expect: memory
# source: SREGym namespace_memory_limit (idea only)
# cause: A new quota rejects pods without a memory limit.
# then: kubectl delete pods -l app=shop --wait=false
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
        command: [sh, -c, exec sleep 9999]
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: budget}
spec:
  hard: {limits.memory: 1Gi}
