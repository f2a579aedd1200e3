#!/usr/bin/env bash
# Runs the shell blocks of docs/migration.md as they are written.
# software: Upstream's kubeadm, kubelet and control plane 1.34.3, etcd 3.5.16
# checks: The [migration](migration.md) and back, then the store's; no pod restarts, no object is lost
# needs: bin/kubeadm bin/kubelet bin/kube-apiserver bin/kube-controller-manager bin/kube-scheduler bin/kube-proxy
# needs: bin/etcd bin/etcdctl bin/etcdutl
# images: kube-apiserver kube-controller-manager kube-scheduler kube-proxy kube-store
# shellcheck source=tests/ecosystem/upstream_kubeadm.sh
. "$(dirname "$0")/../upstream_kubeadm.sh"

save_logs() {
    local status=$? host
    set +e
    trap - ERR
    for host in "${hosts[@]}"; do on "$host" sh -c 'tail -n 200 /var/log/containers/*'; done >"$logs/migration.pods.log" 2>&1
    return "$status"
}
trap 'save_logs; remove_cluster' EXIT

blocks() { awk -v heading="## $1" '/^## / { found = $0 == heading } /^```/ { code = !code; next } found && code' "$checkout/docs/migration.md"; }

# prepared HOST SCRIPT: runs the script in the shell that the manual prepares.
prepared() {
    on "$1" RELEASE=/mnt/shared/bin REPOSITORY=localhost/coxswain TAG=test "NODE=$1" OLD_REPOSITORY=upstream.test \
        "OLD_TAG=$upstream_version" timeout 900 bash -ec "$(blocks Prepare); ${2:?the manual has no such section}"
}
manual() { prepared "$1" "$(blocks "$2")"; }

# Mirror pods and kube-proxy's pods are replaced, and Events and CSRs expire.
objects() {
    local kinds
    kinds="$(kubectl api-resources --verbs=list,watch -o name | grep -vE '^(events|pods$|certificatesigning)' | paste -sd ,)"
    kubectl get "$kinds" -A -o json | jq -r '.items[] | [.kind, .metadata["namespace", "name", "uid"]] | @tsv' | sort
}
containers() {
    kubectl get pods -o json | jq -r '.items[] | [.metadata["name", "uid", "deletionTimestamp"], .status.containerStatuses[]["containerID", "restartCount"]] | @tsv'
    kubectl get replicasets,controllerrevisions -o name
    kubectl get secret/word widget/one -o 'jsonpath={.items[*].data}'
}
record() {
    objects >objects.txt
    containers >containers.txt
}
unchanged() {
    containers | diff containers.txt -
    objects | comm -23 objects.txt - | diff /dev/null -
}

# workloads NAME: starts a Deployment, a StatefulSet and a DaemonSet.
workloads() {
    kubectl create deployment "$1" --image=nginx:debian --port=80 --dry-run=client -o json -- sh -c 'echo started; exec nginx' |
        jq 'del(.status, .spec["strategy", "replicas"]) | .kind = ("Deployment", "StatefulSet", "DaemonSet") |
            .spec.selector.matchLabels.kind = .kind | .spec.template.metadata.labels.kind = .kind' | kubectl apply -f -
    rolled_out "$1"
}
rolled_out() { for kind in deployment statefulset daemonset; do kubectl rollout status "$kind/$1" --timeout=5m; done; }

answers() {
    local address port
    port="$(kubectl get service "$1" -o 'jsonpath={..nodePort}')"
    for address in 172.31.0.{11,12}; do eventually prints nginx get "http://$address:$port"; done
}

# works NAME: the controllers, the scheduler and kube-proxy serve a new NodePort. Nothing in `default` changes.
works() {
    kubectl -n kube-public create deployment "$1" --image=nginx:debian
    kubectl -n kube-public rollout status "deployment/$1" --timeout=5m
    kubectl -n kube-public delete "deployment/$1" --cascade=foreground --timeout=5m
    kubectl expose deployment web --type=NodePort --name="$1"
    for service in $(kubectl get services -l app=web -o 'jsonpath={..metadata.name}'); do answers "$service"; done
    prints started kubectl logs deployment/web
    prints nginx kubectl exec web-0 -- timeout 9 wget -qO- "$(kubectl get service "$1" -o 'jsonpath={..clusterIP}')"
}

start_workload() {
    kubectl create secret generic word --from-literal WORD=sesame
    kubectl create -f - <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.coxswain.test}
spec: {group: coxswain.test, scope: Namespaced, names: {kind: Widget, plural: widgets}, versions: [{name: v1, served: true,
  storage: true, schema: {openAPIV3Schema: {type: object, properties: {data: {type: string}}}}}]}
END
    workloads web
    workloads rolled
    kubectl create -f - <<<'{"apiVersion": "coxswain.test/v1", "kind": "Widget", "metadata": {"name": "one"}, "data": "a"}'
    works before
    record
}

approve() {
    kubectl get csr --field-selector spec.signerName=kubernetes.io/kubelet-serving -o json |
        jq -er --arg user "system:node:$1" '.items[] | select(.spec.username == $user) | .metadata.name' | xargs kubectl certificate approve
}

prepare() {
    local archive host
    for archive in "$shared"/images/*.tar; do import_image cp-1 <"$archive"; done
    cat "$shared"/images/kube-proxy-*.tar | import_image node-1
    refuses 'Node node-1: the kubelet has no trusted serving certificate' manual cp-1 Check
    for host in "${hosts[@]}"; do
        manual "$host" 'Kubelet certificates'
        eventually approve "$host"
    done
    eventually prints 'Blockers: 0' manual cp-1 Check
}

switch_over() {
    manual cp-1 'Control plane'
    prints +coxswain kubectl get --raw /version
    works switched
    unchanged
    on node-1 iptables-nft-save | refuses '' grep KUBE-SERVICES
    kubectl set env {deployment,statefulset,daemonset}/rolled --from secret/word
    rolled_out rolled
    prints WORD=sesame kubectl exec rolled-0 -- env
    eventually refuses '' sh -c 'kubectl get pods -o yaml | grep deletionTimestamp'
    kubectl -n kube-system logs -l 'tier=control-plane' --prefix --tail=-1 >"$logs/migration.switched.log"
    refuses '' grep -iE '^.pod/kube-(controller|scheduler).*forbidden' "$logs/migration.switched.log"
    record
}

switch_back() {
    manual cp-1 'Switch back'
    prints "\"$upstream_version\"" kubectl get --raw /version
    works back
    unchanged
    record
}

store_is_ready() { prints "$1 true" kubectl -n kube-system get pod etcd-cp-1 -o 'jsonpath={.spec..image} {..ready}'; }

# move_store SCRIPT IMAGE NAME
move_store() {
    prepared cp-1 "$1"
    eventually store_is_ready "$2" || eventually store_is_ready "$2"
    works "$3"
    unchanged
    record
}

replace_etcd() {
    local ours=localhost/coxswain/kube-store:test theirs=upstream.test/etcd:3.6.5-0
    move_store "$(blocks 'Replace etcd')" "$ours" store
    refuses 'contains etcd data' on cp-1 ctr --namespace k8s.io run --rm \
        --mount type=bind,src=/var/lib/etcd,dst=/data,options=rbind "$ours" refused etcd --data-dir=/data \
        --{listen,advertise}-client-urls=http://127.0.0.1:2379 --{listen,initial-advertise}-peer-urls=http://127.0.0.1:2380
    move_store "$(blocks 'Replace etcd' | sed "s|\"[$]RELEASE/kube-store\"|etcdutl snapshot restore|; s|restore /root|/root|
        s|/var/lib/kube-store|/var/lib/moved|; s|/var/lib/etcd|/var/lib/kube-store|; s|[$]REPOSITORY/kube-store:[$]TAG|$theirs|")" "$theirs" etcd
}

for step in create_upstream_cluster start_workload prepare switch_over switch_back replace_etcd; do
    echo "== $step, after $SECONDS s"
    "$step"
done
note "$(wc -l <objects.txt) objects"
