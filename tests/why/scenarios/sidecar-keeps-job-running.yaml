# ask: cronjob/archive
# expect: shipper
# source: SREGym cronjob_sidecar_blocks_completion (idea only)
# cause: A regular container keeps running after the work is done.
apiVersion: batch/v1
kind: CronJob
metadata: {name: archive}
spec:
  schedule: '* * * * *'
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        metadata:
          labels: {app: archive}
        spec:
          terminationGracePeriodSeconds: 1
          containers:
          - name: main
            image: busybox:1.36
            command: [sh, -c, echo archived]
          - name: shipper
            image: busybox:1.36
            command: [sh, -c, exec sleep 9999]
          restartPolicy: Never
