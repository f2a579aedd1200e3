# ask: daemonset/agent
# expect: OnDelete
# source: devopsaitoolkit daemonset-rollout-stuck (idea only)
# cause: With OnDelete, pods keep the old template.
# then: kubectl set env daemonset/agent MODE=live
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  selector:
    matchLabels: {app: agent}
  updateStrategy: {type: OnDelete}
  template:
    metadata:
      labels: {app: agent}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, exec sleep 9999]
      nodeSelector: {kubernetes.io/hostname: node-1}
