#!/usr/bin/env bash
# A reset brings back the pods, volumes, images and nodes of a snapshot, and leaves mounted host directories alone.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

mkdir host
coxswain up --mount "$work/host:/mnt/host"
coxswain kubeconfig --merge
coxswain image load "$shared/docker.tar"
claim data
pod db node-1 'persistentVolumeClaim: {claimName: data}'
kubectl wait pod/db --for=condition=Ready --timeout=90s
kubectl exec db -- sh -c 'echo saved >/v/file && chown 7 /v/file'

# Neither command returns before the pod works again.
coxswain snapshot save base
kubectl exec db -- sh -c 'echo changed >/v/file && touch /v/new'
coxswain node exec node-1 touch /mnt/host/kept /mnt/discarded
coxswain node exec node-1 ctr -n k8s.io images rm docker.io/library/nginx:debian
kubectl delete pod db
coxswain node add
coxswain snapshot reset base
[[ $(kubectl exec db -- sh -c 'cat /v/* && stat -c %u /v/file' | xargs) == 'saved 7' ]]
[[ $(kubectl get nodes -o name) == node/node-1 && $(coxswain node exec node-1 ls /mnt) == host && -e host/kept ]]
prints nginx:debian coxswain image list
coxswain status
