# ask: statefulset/queue
# expect: OrderedReady|podManagementPolicy|Parallel
# source: devopsaitoolkit statefulset-stuck-on-ordinal (idea only)
# cause: The first pod waits for a peer that OrderedReady starts only after it.
apiVersion: v1
kind: Service
metadata: {name: queue}
spec:
  selector: {app: queue}
  ports:
  - {port: 80, targetPort: 8080}
  clusterIP: None
  publishNotReadyAddresses: true
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: queue}
spec:
  replicas: 2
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
        command: [sh, -c, httpd -p 7000; until nc -w 2 queue-1.queue 7000; do echo "waiting for a quorum"; sleep
            8; done; echo ok >/tmp/index.html; exec httpd -f -p 8080 -h /tmp]
        readinessProbe:
          tcpSocket: {port: 8080}
