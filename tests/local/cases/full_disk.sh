#!/usr/bin/env bash
# The store and the other volumes can still be written after a disk has filled up.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

mkdir store && mount -t tmpfs -o size=250m store store
start_store() {
    "$shared/lib/coxswain/kube-store" --data-dir store --snapshot-count 10 2>>store.log &
    store=$!
    eventually etcdctl get ready
}
fill_store() { refuses 'No space left' dd if=/dev/zero of=store/filler bs=1M count=250 oflag=append conv=notrunc; }
start_store
eventually test -e store/member/checkpoint/3.reserve
head -c 1000000 /dev/urandom >value
fill_store
for key in {1..35}; do
    etcdctl put "$key" <value >/dev/null
done
kill -KILL "$store" && { wait "$store" 2>/dev/null || true; }
fill_store && start_store
etcdctl get 35 --print-value-only | cmp -n 1000000 - value

# Once its reserve is used up, the store serves reads and refuses writes until there is room, also after a restart.
for key in {36..150}; do
    etcdctl put "$key" <value >/dev/null 2>&1 || break
done
for _ in before after; do
    refuses "no space left on the store's disk" etcdctl put more 1
    prints 'DISK FULL' curl --silent localhost:2379/health
    etcdctl get $((key - 1)) --print-value-only | cmp -n 1000000 - value
    kill -KILL "$store" && { wait "$store" 2>/dev/null || true; }
    start_store
done
rm store/filler
etcdctl put more <value
kill "$store" && wait "$store" && umount store

# The volumes have a disk of their own, for which the kubelet reports no DiskPressure.
export KUBECONFIG="$work/c/default/admin.conf"
mkdir volumes && mount -t tmpfs -o size=320m volumes volumes
field() { kubectl get "$1" -o "jsonpath={$2}"; }
write() { kubectl exec "$1" -- dd if=/dev/zero "of=/v/$2" bs=1M "${@:3}"; }
coxswain up --nodes 1 --mount "$work/volumes:/small"
coxswain image load "$shared/docker.tar"
kubectl create -f - <<END
{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: coxswain.io/local, parameters: {path: /small},
 metadata: {name: small}, volumeBindingMode: WaitForFirstConsumer}
END
declare -A requests=([db]=1Mi [logs]=1Mi [big]=100Gi [older]=100Mi [newer]=100Mi)
for name in db logs big older newer; do
    kubectl create -f - <<<"{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $name},
        spec: {storageClassName: small, accessModes: [ReadWriteOnce], resources: {requests: {storage: ${requests[$name]}}}}}"
    pod "$name" node-1 "persistentVolumeClaim: {claimName: $name}"
done
kubectl wait pods --all --for=condition=Ready --timeout=90s

# Deleted volumes count as free, and only the oldest makes way for a writer, which keeps running.
for name in older newer; do
    write "$name" rows count=100 && volume="$(field "pvc/$name" .spec.volumeName)"
    kubectl delete "pod/$name" "pvc/$name" && kubectl wait --for=delete "pv/$volume" --timeout=90s
done
has_room() { field node/node-1 '.metadata.annotations.local\.coxswain\.io/room' | jq -e '.directories["/small"] > 270e6'; }
eventually has_room
prints default/older coxswain volumes list
write big blob count=80
eventually prints 'deleted PVC default/older was purged' kubectl get events -A --field-selector reason=DeletedVolumePurged
kubectl exec big -- rm /v/blob
prints "Purged $volume of PVC default/newer" coxswain volumes purge --all --force
[[ -z $(ls -A volumes/.deleted) ]]
data="$work/volumes/$(field pvc/logs .spec.volumeName)"
[[ -d $data ]]

# Both are over their requests, and only the one that is further over is stopped.
write db rows count=10
refuses '' write logs log count=320
eventually prints 'PVC default/logs uses' field pod/logs .status.message
eventually write db more count=2
pod again node-1 'persistentVolumeClaim: {claimName: logs}'
eventually prints "raise the PVC's request" kubectl events --for pod/again
(($(stat -c %s "$data/log") > 250 << 20))
rm "$data/log"
kubectl wait pod/again --for=condition=Ready --timeout=90s
[[ $(field pod/db .status.phase) == Running && $(field pod/big .status.phase) == Running ]]

# A request that is larger than the disk does not let a volume fill it.
data="$work/volumes/$(field pvc/big .spec.volumeName)"
refuses '' write big blob count=320
eventually prints 'PVC default/big uses' field pod/big .status.message
eventually write db last count=1
pod successor node-1 'persistentVolumeClaim: {claimName: big}'
eventually prints 'kept growing' kubectl events --for pod/successor
(($(stat -c %s "$data/blob") > 250 << 20))
[[ $(field pod/db .status.phase) == Running && $(field pod/again .status.phase) == Running ]]
