#!/usr/bin/env bash
# A cluster directory of format version 1 resumes with its objects and with the data of every kind of volume.
#
# If COXSWAIN_OLD_BIN names the directory of the programs that hack/up builds in release 0.1.0, they write the directory.
# Otherwise the current programs write it, and its record is reduced to the fields of version 1.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

export KUBECONFIG="$work/old/admin.conf"
mkdir host-data
if [ -n "${COXSWAIN_OLD_BIN:-}" ]; then
    "$COXSWAIN_OLD_BIN/xtask" up --root "$checkout" --dir old --nodes 2
else
    coxswain up --dir old --nodes 2 --kubernetes-version 1.36 --mount "$work/host-data"
fi
ctr -a old/nodes/node-2/containerd/containerd.sock -n k8s.io images import "$shared/docker.tar"
kubectl create secret generic kept --from-literal=a=b
claim data && pod claimed node-2 'persistentVolumeClaim: {claimName: data}'
pod host node-2 "hostPath: {path: $work/host-data}"
pod scratch node-2 'emptyDir: {}'
kubectl wait pods --all --for=condition=Ready --timeout=90s
for name in claimed host scratch; do kubectl exec $name -- sh -c "echo from-$name >/v/file"; done
objects() { kubectl get -A all,secrets,configmaps,pv,pvc,nodes,clusterroles -o 'jsonpath={.items[*].metadata.uid}'; }
before="$(objects)"

if [ -n "${COXSWAIN_OLD_BIN:-}" ]; then
    prints 'running an earlier release' coxswain up --dir old
fi
coxswain down --dir old
jq '{index, nodes, store, ip_forward}' old/cluster.json >record && mv record old/cluster.json
prints "$work/host-data stays mounted" coxswain up --dir old
[[ $(objects) == "$before" && $(jq .version old/cluster.json) == 2 ]]
prints v1.36.0 kubectl get --raw /version
for name in claimed host scratch; do eventually prints from-$name kubectl exec $name -- cat /v/file; done
kubectl delete pods --all --timeout=90s
coxswain down --wipe --dir old
[[ -e host-data/file && -z $(ls -A old) ]]
