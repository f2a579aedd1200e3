# ask: deployment/shop
# expect: pod.?security
# expect: restricted
# source: SREGym psa_restricted_blocks_recreation (idea only)
# cause: The namespace now enforces the restricted profile.
# then: kubectl label namespace "$NAMESPACE" pod-security.kubernetes.io/enforce=restricted
# then: kubectl delete pods -l app=shop --wait=false
# lead: Change the pod template
# undo: none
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
