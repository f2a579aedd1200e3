#!/usr/bin/env bash
# The data that each release wrote opens in full: a local cluster with its kubelet's checkpoints, a store snapshot with
# object history, and a kubeadm backup. See ../released-data/README.md.
# shellcheck source=tests/local/released-data/lib.sh
. "$(dirname "$0")/../released-data/lib.sh"
programs="$shared/lib/coxswain"

# has_values FILE COMMAND...: the command prints JSON with every value that the file has. It may have new fields.
has_values() {
    "${@:2}" >found.json
    jq --raw-output --slurpfile found found.json 'tostream | select(length == 2) as [$path, $value]
        | ($found[0] | getpath($path)) as $now | select($now != $value and ($value != {} or $now == null))
        | "\($path | join(".")): \($value | tojson) became \($now | tojson)"' "$1" >differences
    [ ! -s differences ] || fail "values of $1 were lost:" "$(head -n 20 differences)"
}

has_objects() { has_values "$fixed/objects.json" list_objects "$(<"$fixed/resources.txt")"; }

# `up` renews expired certificates, but leaves CAs, which last ten years, to the administrator.
extend_expired_cas() {
    local ca
    for ca in "$cluster"/pki/{ca,front-proxy-ca,etcd/ca}; do
        openssl verify -CAfile "$ca.crt" "$ca.crt" && openssl x509 -in "$ca.crt" -noout -checkend 3600 && continue
        openssl x509 -in "$ca.crt" -signkey "$ca.key" -days 3650 -out extended.crt
        mv extended.crt "$ca.crt"
    done
}

# prepare_checkpoints: lists the kubelet's checkpoints with their inodes, and resets their access times.
prepare_checkpoints() {
    # Devices are allocated again after a reboot, so the checkpoints get the ID of the current boot.
    find "$node/kubelet/pods" -path '*/plugins/*.json' \
        -exec sed -i "s/$(<"$fixed/boot-id.txt")/$(</proc/sys/kernel/random/boot_id)/" {} + -exec touch -a -d @0 {} +
    find "$node"/kubelet/pods/*/plugins/{cpus,memory,devices} -name '*.json' -printf '%i %p\n' >assignments
}

has_read_checkpoints() {
    local unread
    # The kubelet reads a resize only for a container that the runtime has, and the archive has no containers.
    unread="$(find "$node/kubelet/pods" -path '*/plugins/*.json' ! -path '*/resized/*' ! -newerat @1)" || return
    [ -z "$unread" ] || fail 'the kubelet did not read these checkpoints:' "$unread"
}

has_loaded_checkpoints() {
    # With a node name, the scheduler does not check that the ReadWriteOncePod volume is free.
    pod second node-1 'persistentVolumeClaim: {claimName: data-database-0}' 'nodeName: node-1'
    eventually prints 'already in use by another pod' kubectl get events --field-selector involvedObject.name=second
    eventually has_read_checkpoints
    sed -n '/failed to read checkpoint/p' "$cluster/log/node-1.kubelet.log" >warnings
    [ ! -s warnings ] || fail "$(<warnings)"
    # An assignment that is made again replaces its file.
    find "$node"/kubelet/pods/*/plugins/{cpus,memory,devices} -name '*.json' -printf '%i %p\n' | diff assignments -
    eventually prints '<0>' kubectl get node node-1 -o 'jsonpath=<{.status.capacity.example\.com/dongle}>'
    [[ $(<"$node/root/srv/once") == ran ]] || fail 'a finished static pod ran again'
    # The pod that had this volume and this claim was deleted while the node was stopped.
    eventually prints disk-7 grep NodeUnstageVolume volumes.log
    prints disk-7 grep NodeUnpublishVolume volumes.log
    eventually prints "$(jq -r '.["ResourceClaim default/gpu"].metadata.uid' "$fixed/objects.json")" \
        grep NodeUnprepareResources claims.log
}

# Without its pull record, the private image would count as preloaded, and any pod could use it.
has_loaded_pull_record() {
    local run=(kubectl run --image=localhost:5001/private:1 --image-pull-policy=Never)
    coxswain image load --dir "$cluster" --tag localhost:5001/private:1 "$fixed/private-image.tar"
    "${run[@]}" with-secret --overrides='{"spec": {"imagePullSecrets": [{"name": "registry"}]}}'
    "${run[@]}" without-secret
    eventually prints Pulled kubectl get events --field-selector involvedObject.name=with-secret
    eventually prints ErrImageNeverPull kubectl get pod without-secret
}

# Records in provisioned/ are migrated, and the kubelet still deletes a volume's directory with its PVC.
has_loaded_volume_records() {
    local volume
    volume="$(kubectl get pvc data -o 'jsonpath={.spec.volumeName}')"
    [[ -e $cluster/volumes/$volume/file && -e $node/kubelet/local-volumes/$volume && ! -e $node/kubelet/provisioned/$volume ]]
    kubectl delete pod/files pvc/data --timeout=90s
    eventually test ! -e "$cluster/volumes/$volume"
}

open_cluster() {
    local keys
    keys="$(cat "$cluster"/pki/{ca,front-proxy-ca,etcd/ca,sa}.key)"
    extend_expired_cas
    prepare_checkpoints
    # `coxswain image load` needs a running cluster, whose pods would first back off without their image.
    install -D "$shared/docker.tar" "$cluster/images/loaded/1-nginx.tar"
    # No device plugin runs, so a pod can get its device only from a checkpoint.
    start_plugins claims volumes
    coxswain up --dir "$cluster"
    [[ $(cat "$cluster"/pki/{ca,front-proxy-ca,etcd/ca,sa}.key) == "$keys" ]]
    prints "\"v$version.0" kubectl get --raw /version
    has_objects
    prints yes kubectl auth can-i get configmap/settings --as system:serviceaccount:default:reader
    refuses 'already allocated' kubectl create service nodeport second --tcp=80 --node-port=30080
    eventually observe_pods
    observe_pods | diff "$fixed/pods.txt" -
    eventually prints 'Welcome to nginx' get 172.30.63.11:30080
    has_loaded_checkpoints
    has_loaded_pull_record
    has_loaded_volume_records
    stop_plugins
}

# History expires after 30 days at most, so this API server's clock is set back to when the snapshot was taken.
open_snapshot() {
    local -x KUBECONFIG="$work/snapshot.conf"
    local daemons=() pki="$cluster/pki"
    "$programs/kube-store" --data-dir "$fixed/restored" restore "$fixed/snapshot.db"
    "$programs/kube-store" --data-dir "$fixed/restored" 2>snapshot-store.log &
    daemons+=($!)
    echo token,admin,1,system:masters >tokens.csv
    LD_PRELOAD="$(faketime -m now printenv LD_PRELOAD)" FAKETIME_DONT_FAKE_MONOTONIC=1 \
    FAKETIME="$(printf %+d $(($(<"$fixed/time.txt") - $(date +%s))))" "$programs/kube-apiserver" \
        --emulated-version "$version" --etcd-servers http://localhost:2379 --bind-address 127.0.0.1 --advertise-address 172.30.63.1 \
        --client-ca-file "$pki/ca.crt" --token-auth-file tokens.csv --service-cluster-ip-range 10.96.0.0/12 \
        --tls-cert-file "$pki/apiserver.crt" --tls-private-key-file "$pki/apiserver.key" \
        --service-account-issuer https://example.com --service-account-key-file "$pki/sa.pub" \
        --service-account-signing-key-file "$pki/sa.key" 2>snapshot-apiserver.log &
    daemons+=($!)
    echo '{current-context: c, contexts: [{name: c, context: {cluster: c, user: u}}], users: [{name: u, user: {token: token}}],
        clusters: [{name: c, cluster: {server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true}}]}' >"$KUBECONFIG"
    eventually kubectl get --raw /readyz || fail "$(tail snapshot-*.log)"
    has_objects
    has_values "$fixed/history.json" list_history
    kill -KILL "${daemons[@]}"
    wait "${daemons[@]}" 2>/dev/null || true
}

for archive in "$checkout"/tests/local/released-data/*.tar.xz; do
    echo "opening ${archive##*/}"
    tar -xJ --numeric-owner -f "$archive" -C "$fixed"
    version="$(jq -r 'if .version < 5 then "1.36" else "1.37" end' "$cluster/cluster.json")"
    prints "its $(<"$fixed/kubeadm-secrets.txt") Secrets decrypt" "$programs/kubeadm" scheduled-backups verify "$fixed/kubeadm-backup.tar"
    open_snapshot
    open_cluster
    coxswain down --wipe --dir "$cluster"
    find "$fixed" -mindepth 1 -delete
done
