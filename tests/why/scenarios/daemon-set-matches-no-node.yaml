# ask: daemonset/agent
# expect: os.{1,4}Linux
# source: devopsaitoolkit daemonset-nodeselector-no-match (idea only)
# cause: The label value differs in case.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  selector:
    matchLabels: {app: agent}
  template:
    metadata:
      labels: {app: agent}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, exec sleep 9999]
      nodeSelector: {kubernetes.io/os: Linux}
