#!/usr/bin/env bash
# Limited volumes enforce their size, directories that outgrow their request are reported, and volumes can be moved.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

cluster="$work/c/default"
export KUBECONFIG="$cluster/admin.conf"
field() { kubectl get "$1" -o "jsonpath={$2}"; }
pv() { field "pvc/$1" .spec.volumeName; }
events() { kubectl get events --field-selector "involvedObject.name=$1"; }
inside() { kubectl exec "$1" -- sh -c "$2"; }
metrics() { kubectl get --raw "/api/v1/nodes/$(field "pod/$1" .spec.nodeName)/proxy/metrics"; }
is_on() { [[ $(field "pod/$1" .spec.nodeName) == "$2" ]] && inside "$1" true; }
has_volumes() { [[ $(find "$cluster/volumes" -maxdepth 1 -name 'pvc-*' | wc -l) == "$1" ]]; }
delete_old_copies() {
    kubectl get pv -o json | jq -r '.items[] | select(.status.phase == "Released").metadata.name' |
        xargs -I@ kubectl patch pv @ -p '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}'
}
# expire PV...: skips the minute that the cluster waits for a silent command.
expire() {
    kubectl wait "${@/#/pv/}" '--for=jsonpath={.metadata.annotations.local\.coxswain\.io/move-deadline}'
    kubectl annotate pv "$@" --overwrite local.coxswain.io/move-deadline=2000-01-01T00:00:00Z
}

# stateful NAME CLASS SIZE VOLUME...: a StatefulSet whose pod has each volume at /VOLUME.
stateful() {
    local mounts='' claims='' name
    for name in "${@:4}"; do
        mounts+="{name: $name, mountPath: /$name},"
        claims+="{metadata: {name: $name}, spec: {storageClassName: $2, accessModes: [ReadWriteOnce], resources: {requests: {storage: $3}}}},"
    done
    kubectl apply -f - <<END
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: $1}
spec: {selector: {matchLabels: {app: $1}}, volumeClaimTemplates: [$claims], template: {metadata: {labels: {app: $1}},
  spec: {terminationGracePeriodSeconds: 0, containers: [{name: c, image: 'nginx:debian', volumeMounts: [$mounts]}]}}}
END
}

# describe DIRECTORY: everything that a move must keep.
describe() (
    cd "$1"
    find . \( -type d -printf '%p %U %G %m %T@\n' \) -o -printf '%p %y %U %G %m %n %s %T@ %l\n' | sort
    find . -type f -print0 | sort -z | xargs -0 sha256sum
    find . -print0 | sort -z | xargs -0 getfattr -h -d -m -
)

coxswain up --nodes 2
coxswain image load "$shared/docker.tar"
kubectl cordon node-2
stateful db local 1Mi data wal
stateful small local-limited 32Mi v
stateful huge local-limited 1Pi v
eventually is_on db-0 node-1 && eventually is_on small-0 node-1
kubectl uncordon node-2

# A full volume fails only its own writes, and no node is asked for more than it has.
[[ -z $(inside small-0 'ls -A /v') ]]
refuses 'No space left' inside small-0 'dd if=/dev/zero of=/v/fill bs=1M count=40'
metrics small-0 | grep -E '^kubelet_volume_stats_capacity_bytes.*"v-small-0".* 2[0-9]{7}(\.0)?$'
inside small-0 'rm /v/fill && echo rows >/v/table'
eventually prints 'node node-1 has room for only' events v-huge-0
prints 'enough free storage' field pod/huge-0 .status.conditions
kubectl delete statefulset huge && kubectl delete pvc v-huge-0
kubectl patch pvc v-small-0 -p '{"spec": {"resources": {"requests": {"storage": "1Pi"}}}}'
kubectl wait pvc/v-small-0 --for=condition=FileSystemResizePending
kubectl annotate pod small-0 look=now
eventually prints 'has room for only' field pvc/v-small-0 .status.conditions
[[ $(field pvc/v-small-0 .status.capacity.storage) == 32Mi ]]
kubectl annotate storageclass local-limited storageclass.kubernetes.io/is-default-class=true
claim unnamed && [[ $(field pvc/unnamed .spec.storageClassName) == local-limited ]]

data="$cluster/volumes/$(pv data-db-0)"
head -c 20M /dev/urandom >"$data/rows"
mkdir -m 2750 "$data/dir" && chown 999:998 "$data/dir" && setfacl -d -m u:5:rx "$data/dir"
printf x >"$data/dir/#odd"$'\n'name && ln "$data/rows" "$data/dir/link" && ln -s /etc/passwd "$data/symlink"
truncate -s 200M "$data/sparse" && echo end >>"$data/sparse" && chmod 4755 "$data/sparse"
mkfifo "$data/fifo" && setfattr -n user.note -v kept "$data/rows"
inside db-0 'echo log >/wal/log'
before="$(describe "$data")"
eventually prints 'more than its request of 1Mi' events data-db-0
refuses VolumeOverRequest coxswain why statefulset/db
# The kubelet may have measured the volume while its files were being written.
has_all_bytes() { metrics db-0 | grep -E '^kubelet_local_volume_used_bytes.*"data-db-0".* 2[0-9]{7}$'; }
eventually has_all_bytes

# A refused move changes nothing.
uid="$(field pod/db-0 .metadata.uid)"
refuses 'pass --to-node' coxswain volumes move default/data-db-0
refuses 'does not exist' coxswain volumes move default/absent --to-node node-2
refuses 'pass a larger --size' coxswain volumes move default/data-db-0 --to-class local-limited
kubectl taint node node-2 reserved=yes:NoSchedule
refuses 'would not fit' coxswain volumes move default/data-db-0 --to-node node-2
kubectl taint node node-2 reserved-
kubectl create pdb db --selector app=db --min-available 1
refuses 'cannot evict' coxswain volumes move default/data-db-0 --to-node node-2
kubectl delete pdb db
kubectl create quota low --hard requests.storage=1Mi
eventually refuses 'ResourceQuota low' coxswain volumes move default/data-db-0 --to-node node-2 --dry-run
kubectl delete quota low
touch "$data"/dir/{1..2100}
refuses 'files, but its new volume' coxswain volumes move default/data-db-0 --to-class local-limited --size 32Mi
rm "$data"/dir/{1..2100} && before="$(describe "$data")"
# A kubelet serves only volumes that are being moved.
refuses conflict kubectl create --raw "/api/v1/nodes/node-1/proxy/localVolumes/$(pv wal-db-0)/prepare" -f /dev/null
[[ $(field pod/db-0 .metadata.uid) == "$uid" ]]

# The pod's other volume follows, and the old copies are kept.
kubectl label pvc data-db-0 tier=gold
old="$(pv data-db-0)"
prints 'Moved PVC default/wal-db-0' coxswain volumes move default/data-db-0 --to-node node-2 --to-class local-limited --size 64Mi
eventually is_on db-0 node-2
[[ $(field pvc/data-db-0 '.metadata.labels.tier}{.spec.storageClassName}{.status.capacity.storage') == goldlocal-limited64Mi ]]
[[ $(field "pv/$old" '.status.phase}{.spec.persistentVolumeReclaimPolicy') == ReleasedRetain && -s $data/rows ]]
[[ $(field "pv/$(pv data-db-0)" .spec.persistentVolumeReclaimPolicy) == Delete ]]
prints log inside db-0 'cat /wal/log'

# The old PV is as in an earlier backup. Its node still knows of the move.
kubectl patch pv "$old" -p '{"metadata": {"annotations": {"local.coxswain.io/move": null}}, "spec": {"claimRef": {"name": "stale", "uid": null}}}'
claim stale && pod stale node-1 'persistentVolumeClaim: {claimName: stale}'
eventually prints "volumes adopt $(pv data-db-0)" events stale
prints Stale coxswain volumes list
kubectl annotate pv "$old" "local.coxswain.io/use-stale-copy=$(pv data-db-0)" && kubectl annotate pod stale look=now
eventually inside stale 'test -s /v/rows'
kubectl delete pod/stale pvc/stale && kubectl wait "pv/$old" '--for=jsonpath={.status.phase}=Released'
delete_old_copies

# The command dies during the pause. The cluster lets the pod start again.
FAILPOINTS='volume-move-evict=return' refuses 'Stopping pod' coxswain volumes move default/data-db-0 --to-class local
eventually refuses 'is being moved' coxswain why pod/db-0
refuses 'already moving' coxswain volumes move default/data-db-0 --to-node node-1
expire "$(pv data-db-0)"
eventually is_on db-0 node-2
coxswain volumes move default/data-db-0 --abort

# The command dies while there is no PVC, and a GitOps tool recreates it with the former class.
kubectl patch pvc v-small-0 -p '{"spec": {"resources": {"requests": {"storage": "48Mi"}}}}'
FAILPOINTS='volume-move-Delete=return' refuses 'replacing the PVC' coxswain volumes move default/v-small-0 --to-class local
refuses NotFound kubectl get pvc v-small-0
prints Incoming coxswain volumes list
claim v-small-0
eventually prints Bound field pvc/v-small-0 .status.phase
refuses 'without --abort' coxswain volumes move default/v-small-0 --abort
coxswain volumes move default/v-small-0 --delete-source
eventually prints rows inside small-0 'cat /v/table'
[[ $(field pvc/v-small-0 .spec.storageClassName) == local ]]

# The volumes of a stopped workload stay together too.
kubectl scale statefulset db --replicas 0 && kubectl wait --for=delete pod/db-0
prints 'Would move PVC default/wal-db-0' coxswain volumes move default/data-db-0 --to-node node-1 --dry-run
coxswain volumes move --from-node node-2 --to-node node-1 --to-class local --delete-source
kubectl scale statefulset db --replicas 1
eventually is_on db-0 node-1
data="$cluster/volumes/$(pv data-db-0)"
after="$(describe "$data")"
diff <(echo "$before") <(echo "$after")
(($(du -sm "$data" | cut -f1) < 25))

# The command dies after it has decided for the first of two copies. The cluster finishes both moves.
FAILPOINTS='volume-move-commit=return' refuses 'last changes' coxswain volumes move default/data-db-0 --to-node node-2
expire "$(pv data-db-0)" "$(pv wal-db-0)"
eventually is_on db-0 node-2
prints log inside db-0 'cat /wal/log'
eventually prints VolumeMoveFinished events data-db-0 && eventually prints VolumeMoveFinished events wal-db-0
[[ $(field pvc/data-db-0 .metadata.labels.tier)$(field "pv/$(pv wal-db-0)" .spec.persistentVolumeReclaimPolicy) == goldDelete ]]
delete_old_copies

# A PVC is deleted while its move is interrupted. The copy is all that is left.
FAILPOINTS='volume-move-copy=return' refuses copying coxswain volumes move default/v-small-0 --to-node node-2
old="$(pv v-small-0)"
kubectl delete statefulset small && kubectl delete pvc v-small-0 && kubectl wait --for=delete "pv/$old" --timeout=90s
prints 'Kept the copy' coxswain volumes move default/v-small-0 --abort
eventually prints Orphaned coxswain volumes list
copy="$(coxswain volumes list | awk '$2 == "Orphaned" { print $1 }')"
prints rows cat "$cluster/volumes/$copy/table"
coxswain volumes remove --force "$copy"
eventually has_volumes 2
# Of the deleted volumes, the sources of moves are marked, and the partial copies of aborted moves are not kept.
prints DeletedOldCopy coxswain volumes list
jq -se 'all(.replaces == null or (.claimUid as $uid | .path | endswith($uid) | not))' "$cluster"/volumes/.deleted/*/record
refuses 'PVC default/data-db-0' coxswain node remove node-2
kubectl get node node-2
prints 'PVC default/data-db-0' coxswain node remove node-2 --abandon-volumes
