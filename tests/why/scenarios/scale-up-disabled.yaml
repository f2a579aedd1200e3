# ask: hpa/shop
# expect: selectPolicy|behavior|disabled
# source: devopsaitoolkit hpa-not-scaling-up (idea only)
# cause: The autoscaler's behavior forbids scaling up.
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
        command: [sh, -c, 'while true; do :; done']
        resources:
          requests: {cpu: 5m}
          limits: {cpu: 20m}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: shop}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: shop}
  maxReplicas: 3
  behavior:
    scaleUp: {selectPolicy: Disabled}
