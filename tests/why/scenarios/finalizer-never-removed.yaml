# ask: configmap/settings
# expect: example.com/archive
# source: SREGym finalizer_deadlock_controller (idea only)
# cause: No controller removes the finalizer.
# then: kubectl delete configmap settings --wait=false
apiVersion: v1
kind: ConfigMap
metadata:
  name: settings
  finalizers: [example.com/archive]
