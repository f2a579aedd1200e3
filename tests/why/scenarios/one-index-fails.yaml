# ask: job/report
# expect: part-1
# source: devopsaitoolkit job-indexed-failed (idea only)
# cause: One index has no input file.
apiVersion: batch/v1
kind: Job
metadata: {name: report}
spec:
  completionMode: Indexed
  completions: 2
  backoffLimitPerIndex: 0
  template:
    metadata:
      labels: {app: report}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: busybox:1.36
        command: [sh, -c, touch /tmp/part-0; cat /tmp/part-$JOB_COMPLETION_INDEX]
      restartPolicy: Never
