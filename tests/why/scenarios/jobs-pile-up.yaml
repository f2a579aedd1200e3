# ask: cronjob/report
# expect: concurrencyPolicy|overlap|pil(e|ing)
# source: devopsaitoolkit cronjob-jobs-piling-up (idea only)
# cause: Runs outlast the interval, and may overlap.
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: '* * * * *'
  jobTemplate:
    spec:
      template:
        metadata:
          labels: {app: report}
        spec:
          terminationGracePeriodSeconds: 1
          containers:
          - name: main
            image: busybox:1.36
            command: [sh, -c, exec sleep 9999]
          restartPolicy: Never
