# ask: job/report
# expect: parallelism
# source: devopsaitoolkit job-parallelism-stuck (idea only)
# cause: A Job with parallelism 0 starts no pod.
apiVersion: batch/v1
kind: Job
metadata: {name: report}
spec:
  parallelism: 0
  completions: 1
  template:
    metadata:
      labels: {app: report}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, 'true']
      restartPolicy: Never
