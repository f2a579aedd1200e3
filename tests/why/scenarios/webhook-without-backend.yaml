# ask: deployment/shop
# expect: webhook
# expect: \bservice[ /"]+(\S+/)?inspector.{0,60}(not exist|not found|missing|no such|deleted)|no service.{0,30}inspector
# source: SREGym admission_webhook_outage (idea only)
# cause: A fail-closed webhook calls a Service that does not exist.
# then: kubectl delete pods -l app=shop --wait=false
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: guard}
webhooks:
- name: guard.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  objectSelector:
    matchLabels: {guarded: 'yes'}
  clientConfig:
    service: {namespace: default, name: inspector}
  rules:
  - apiGroups: ['']
    apiVersions: [v1]
    operations: [CREATE]
    resources: [pods]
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
      labels: {app: shop, guarded: 'yes'}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, exec sleep 9999]
