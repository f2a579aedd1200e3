#!/usr/bin/env bash
# Default-class volumes are deleted only on the order of their own PV, and orphans can be adopted or removed.
# Deleted volumes of both classes are kept until they are adopted or purged.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

cluster="$work/c/default"
export KUBECONFIG="$cluster/admin.conf"
use() { pod "$1" node-1 "persistentVolumeClaim: {claimName: $1}"; }
pv() { kubectl get pvc "$1" -o 'jsonpath={.spec.volumeName}'; }
policy() { kubectl patch pv "$1" -p "{\"spec\": {\"persistentVolumeReclaimPolicy\": \"$2\"}}"; }
has_rows() { eventually prints "rows of $1" kubectl exec "$1" -- cat /v/table; }
listed() { coxswain volumes list | grep -E "^$1 +$2"; }
events() { kubectl get events -A --field-selector "reason=$1"; }

coxswain up
coxswain image load "$shared/docker.tar"
coxswain down && cp -a "$cluster/store" backup && coxswain up
# Older clusters have hostPath PVs.
kubectl get storageclass local -o json |
    jq '.metadata = {name: "older", annotations: {"local.coxswain.io/volume-type": "hostPath"}}' | kubectl create -f -
kubectl create -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: vanished}
spec: {storageClassName: older, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: limited}
spec: {storageClassName: local-limited, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
END
names=(newer retained deleted exported vanished limited purged reloaded remounted brief)
for name in "${names[@]}"; do claim "$name" && use "$name"; done
kubectl wait pods --all --for=condition=Ready --timeout=120s
for name in "${names[@]}"; do kubectl exec "$name" -- sh -c "echo rows of $name >/v/table"; done
newer="$(pv newer)" retained="$(pv retained)" deleted="$(pv deleted)" exported="$(pv exported)" vanished="$(pv vanished)"
limited="$(pv limited)" purged="$(pv purged)" reloaded="$(pv reloaded)" remounted="$(pv remounted)" brief="$(pv brief)"

# Backup agents need a local PV, at exactly one path that is named after it.
prints "$newer" kubectl get pv "$newer" -o 'jsonpath={.spec.local.path}'
[[ $(coxswain node exec node-1 -- sh -c "cat /var/lib/kubelet/pods/*/volumes/*/$newer/table") == 'rows of newer' ]]
prints "$vanished" kubectl get pv "$vanished" -o 'jsonpath={.spec.hostPath.path}'
prints "local-volume/$vanished" coxswain node exec node-1 -- cat /proc/self/mountinfo
refuses 'not orphaned' coxswain volumes remove --force "$newer"

kubectl wait pv --all '--for=jsonpath={.metadata.annotations.local\.coxswain\.io/created}=true' --timeout=60s
kubectl get pv "$exported" -o json >pv.json && kubectl get pvc exported -o json >pvc.json
kubectl get "pv/$reloaded" pvc/reloaded "pv/$remounted" pvc/remounted -o json >reloaded.json
kubectl delete pod retained deleted exported vanished limited purged reloaded remounted brief
mv "$cluster/volumes/$vanished" unmounted && use vanished
policy "$retained" Retain && policy "$exported" Retain
kubectl delete pvc retained deleted exported limited purged reloaded remounted
kubectl delete pv "$retained" "$deleted" "$exported" --timeout=90s
kubectl wait --for=delete "pv/$limited" "pv/$purged" "pv/$reloaded" "pv/$remounted" --timeout=90s
[[ ! -e $cluster/volumes/$deleted && ! -e $cluster/volumes/$limited ]]
prints 'deleting volume directory' coxswain logs node-1.kubelet
listed "$deleted" 'Deleted +default/deleted +node-1 .* (24h|23h..m)$'
eventually prints 'kubelet_deleted_local_volumes 5' kubectl get --raw /api/v1/nodes/node-1/proxy/metrics
refuses --all coxswain volumes purge --force
refuses 'nothing was purged' coxswain volumes purge "$purged"
refuses 'no deleted volume' coxswain volumes purge --force "$newer"
coxswain volumes purge --force "$purged"
[[ ! -e $cluster/volumes/.deleted/$purged ]]
refuses 'no volume' coxswain volumes adopt "$purged"

# A restore brings a volume back through the kubelet, and can repeat that until a pod has mounted it.
route=/api/v1/nodes/node-1/proxy/localVolumes
for _ in first again; do
    prints '"claim":"default/reloaded"' kubectl get --raw "$route"
    kubectl create --raw "$route/$reloaded/undelete" -f /dev/null
done
refuses '' kubectl create --raw "$route/$purged/undelete" -f /dev/null
# A volume also returns when a pod mounts its restored PV.
kubectl create -f reloaded.json
use reloaded && use remounted
kubectl annotate node node-1 local.coxswain.io/keep-deleted=1s

# A PV with the policy Delete is restored before its PVC.
kubectl create -f pv.json
kubectl wait "pv/$exported" '--for=jsonpath={.status.phase}=Available' --timeout=60s
kubectl create -f pvc.json && use exported

eventually prints "$vanished is missing" events FailedMount
[[ ! -e $cluster/volumes/$vanished ]]
prints Missing coxswain volumes list
mv unmounted "$cluster/volumes/$vanished"
has_rows exported
has_rows vanished
eventually prints "$retained" events VolumeOrphaned
[[ -s $cluster/volumes/$retained/table ]]
has_rows reloaded
has_rows remounted
refuses '' grep -F default/reloaded <(kubectl get --raw "$route")
kubectl delete pvc brief && kubectl wait --for=delete "pv/$brief" --timeout=90s

# The store goes back to before any of these volumes.
coxswain down && rm -r "$cluster/store" && mv backup "$cluster/store" && coxswain up
eventually prints "$newer" events VolumeOrphaned
prints "$newer of PVC default/newer" coxswain logs node-1.kubelet
coxswain volumes adopt "$newer" | kubectl apply -f -
refuses 'volumes purge' coxswain volumes remove --force "$deleted"
coxswain volumes adopt "$deleted" | kubectl apply -f -
coxswain volumes adopt "$limited" | kubectl apply -f -
use newer && use deleted && use limited
has_rows newer
has_rows deleted
has_rows limited
eventually test ! -e "$cluster/volumes/.deleted/$brief"
prints 'no deleted volumes' coxswain volumes purge --all
[[ ! -e $cluster/volumes/$brief ]]
refuses 'exists with another volume' coxswain volumes adopt "$retained" --claim default/newer
refuses 'nothing was deleted' coxswain volumes remove "$retained"
refuses 'no volume' coxswain volumes remove --force ../store
coxswain volumes remove --force "$retained"
[[ ! -e $cluster/volumes/$retained && -s $cluster/volumes/$exported/table ]]

# A deleted PVC is restored from the object history, on its Released PV.
kubectl delete pod/newer pvc/newer
refuses 'coxswain restore-namespace default --pvc newer' coxswain why pvc/newer
refuses 'nothing was restored' coxswain restore-namespace default --pvc newer
prints "volume $newer" coxswain restore-namespace default --pvc newer --force
use newer
has_rows newer
