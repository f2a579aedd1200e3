# ask: statefulset/queue
# expect: headless|clusterIP
# source: K8sQuest level-30-headless (idea only)
# cause: The StatefulSet's Service is not headless, so its name does not list the members.
apiVersion: v1
kind: Service
metadata: {name: queue}
spec:
  selector: {app: queue}
  ports:
  - {port: 80, targetPort: 8080}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: queue}
spec:
  replicas: 1
  selector:
    matchLabels: {app: queue}
  serviceName: queue
  template:
    metadata:
      labels: {app: queue}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, 'httpd -p 8080; while sleep 8; do nslookup -type=a queue.$NS.svc.cluster.local | grep
            -qw $(hostname -i) || echo "peer discovery failed: this member is not listed"; done']
        env:
        - name: NS
          valueFrom:
            fieldRef: {fieldPath: metadata.namespace}
