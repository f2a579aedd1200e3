#!/usr/bin/env bash
# The directory of a stopped cluster includes a snapshot of its outside Lease store.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

url=http://127.0.0.1:12379
store=("$shared/lib/coxswain/kube-store" "--listen-client-urls=$url" "--advertise-client-urls=$url")
start_store() {
    "${store[@]}" --data-dir "$1" 2>>store.log &
    pid=$!
    eventually get "$url/health"
}
stop_store() { kill "$pid" && wait "$pid"; }

start_store first
coxswain up --dir a --control-plane-only \
    --extra-arg "kube-apiserver=--etcd-servers-overrides=coordination.k8s.io/leases#$url"
coxswain kubeconfig --dir a >"$KUBECONFIG"
kubectl create -f - <<<'{"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "kept"}}'
prints 'Saved the Lease store' coxswain down --dir a

# Neither an unreachable store nor an empty one replaces the snapshot.
stop_store
prints 'not a complete backup' coxswain down --dir a
start_store empty
prints 'does not hold the Leases' coxswain down --dir a
stop_store

"${store[@]}" --data-dir restored restore a/lease-store-snapshot.db --bump-revision 1000000000 --mark-compacted
start_store restored
coxswain up --dir a
kubectl get lease kept
coxswain down --wipe --dir a
test ! -e a
