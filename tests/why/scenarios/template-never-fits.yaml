# ask: cronjob/report
# expect: 900Gi
# source: an earlier false all-clear
# cause: No node has the memory that the next run will request.
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: 0 3 * * *
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers:
          - name: main
            image: busybox:1.36
            command: ['true']
            resources:
              requests: {memory: 900Gi}
