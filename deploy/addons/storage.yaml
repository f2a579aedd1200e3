# Volumes for claims that name no class: directories on the node that their first pod runs on.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: local
  annotations:
    storageclass.kubernetes.io/is-default-class: "true"
    local.coxswain.io/volume-type: local
provisioner: coxswain.io/local
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
parameters:
  path: "${VOLUMES}"
---
# Volumes whose size is enforced: preallocated files with an ext4 file system.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: local-limited
provisioner: coxswain.io/local-limited
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
parameters:
  path: "${VOLUMES}"
