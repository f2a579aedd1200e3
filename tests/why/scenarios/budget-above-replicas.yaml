# ask: pdb/shop
# expect: minAvailable|(requires|needs).{0,20}\b2\b
# source: K8sQuest level-16-pdb (idea only)
# cause: The budget requires more pods than exist, so it blocks every drain.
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
  minAvailable: 2
  selector:
    matchLabels: {app: shop}
