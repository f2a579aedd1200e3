# ask: hpa/shop
# expect: (missing|no|without|lacks).{0,20}(request for cpu|cpu request|requests\.cpu)|not request cpu|requests no cpu
# source: SREGym hpa_missing_effective_cpu_request (idea only)
# cause: CPU utilization needs a CPU request.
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
apiVersion: autoscaling/v1
kind: HorizontalPodAutoscaler
metadata: {name: shop}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: shop}
  maxReplicas: 3
  targetCPUUtilizationPercentage: 60
