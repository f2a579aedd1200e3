# ask: pdb/shop
# expect: several PDBs|overlap
# source: an earlier false all-clear
# cause: A pod with two budgets cannot be evicted.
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
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: shop}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: shop}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: team}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: shop}
