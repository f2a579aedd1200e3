#!/usr/bin/env bash
# Fills a local cluster with a release's programs. Saves its directory, a store snapshot and what they must contain.
# shellcheck source=tests/local/released-data/lib.sh
. "$(dirname "$0")/lib.sh"
data="${data:?}"

# The cluster records the host's name, its resolver, its proxy and the path of the programs.
hostname example
for file in hosts resolv.conf; do touch "$file" && mount --bind "$file" "/etc/$file"; done
mount --mkdir --bind "$shared/lib/coxswain" "$fixed/bin"
PATH="$fixed/bin:$PATH"
# `up` skips the indexes whose bridges exist. Other clusters are unlikely to have the last one.
for index in {0..62}; do ip link add "cox$index" type bridge; done

# up RESERVED_CPUS
up() {
    local flag flags=()
    for flag in cpu-manager-policy=static "reserved-cpus=$1" memory-manager-policy=Static reserved-memory=0:memory=100Mi; do
        flags+=(--extra-arg "kubelet=--$flag")
    done
    coxswain up --dir "$cluster" --no-restart --insecure-registry localhost:5001 "${flags[@]}"
    start_plugins plain-devices claims volumes
    for kind in claims volumes; do eventually grep -q Registered "$kind.log"; done
    eventually prints 2 kubectl get node node-1 -o 'jsonpath={.status.allocatable.example\.com/dongle}'
}

# stop_unit SIGNAL UNIT
stop_unit() {
    local pid
    pid="$(awk '{ print $1; exit }' "$cluster/run/$2.pid")"
    kill "-$1" "$pid"
    eventually test ! -e "/proc/$pid/exe"
}

# run_pod NAME CONTAINER_FIELDS [POD_FIELDS]
run_pod() {
    kubectl create -f - <<END
{apiVersion: v1, kind: Pod, metadata: {name: $1, labels: {released: 'true'}},
  spec: {terminationGracePeriodSeconds: 0, containers: [{name: c, image: 'nginx:debian', $2}], ${3:-}}}
END
    kubectl wait "pod/$1" --for=condition=Ready --timeout=90s
}

# An image without files. Its ID, which names its pull record, does not depend on this machine.
private_image() {
    local layer config manifest
    mkdir -p private/blobs/sha256
    blob() {
        cat >blob && set -- "$1" "$(sha256sum blob | cut -c -64)" "$(stat -c %s blob)" && mv blob "private/blobs/sha256/$2"
        echo "{\"mediaType\": \"application/vnd.oci.image.$1\", \"digest\": \"sha256:$2\", \"size\": $3}"
    }
    layer="$(head -c 1024 /dev/zero | blob layer.v1.tar)"
    config="$(jq '{os: "linux", architecture: "amd64", config: {Cmd: ["/none"]}, rootfs: {type: "layers", diff_ids: [.digest]}}' \
        <<<"$layer" | blob config.v1+json)"
    manifest="$(echo "{\"schemaVersion\": 2, \"config\": $config, \"layers\": [$layer]}" | blob manifest.v1+json)"
    echo "{\"schemaVersion\": 2, \"manifests\": [$manifest]}" >private/index.json
    echo '{"imageLayoutVersion": "1.0.0"}' >private/oci-layout
    tar -cf "$data/private-image.tar" --numeric-owner -C private blobs index.json oci-layout
}

# The pod `pinned` gets CPU 0 and the device a. A kubelet without its checkpoints would choose others: CPU 0 is
# reserved from the second start on, and the plugin prefers b.
up "1-$(($(nproc --all) - 1))"
coxswain image load --dir "$cluster" "$shared/docker.tar"
kubectl apply -f "$checkout/tests/local/released-data/objects.yaml"
run_pod first 'resources: {limits: {example.com/dongle: 1}}'
run_pod pinned 'resources: {limits: {example.com/dongle: 1, cpu: 1, memory: 64Mi}}'
kubectl delete pod first

# Only its checkpoint says that a static pod has finished.
cat >"$node/manifests/once.yaml" <<'END'
{apiVersion: v1, kind: Pod, metadata: {name: once}, spec: {restartPolicy: Never, volumes: [{name: v, hostPath: {path: /srv}}],
  containers: [{name: c, image: 'nginx:debian', command: [sh, -c, 'echo ran >>/v/once'], volumeMounts: [{name: v, mountPath: /v}]}]}}
END

private_image
python3 -B "$checkout/tests/local/registry.py" private 5001 me:secret 2>registry.log &
kubectl create secret docker-registry registry --docker-server=localhost:5001 --docker-username=me --docker-password=secret
kubectl run private --image=localhost:5001/private:1 --overrides='{"spec": {"imagePullSecrets": [{"name": "registry"}]}}'
eventually prints Pulled kubectl get events --field-selector involvedObject.name=private
kubectl delete pod private

kubectl wait pod/files pod/database-0 --for=condition=Ready --timeout=90s
kubectl exec database-0 -- sh -c 'echo rows >/v/table'
# shellcheck disable=SC2016 # The pod's shell expands these.
kubectl exec files -- sh -ec 'cd /v; for dir in claim part static scratch; do head -c 300 /dev/urandom >$dir/file; done
    chown 1000:2000 claim/file; chmod 640 claim/file'
kubectl patch pod files --subresource resize -p '{"spec": {"containers": [{"name": "c", "resources": {"requests": {"memory": "48Mi"}}}]}}'
kubectl wait pod/files '--for=jsonpath={.status.containerStatuses[0].resources.requests.memory}=48Mi' --timeout=90s
kubectl wait job/finished --for=condition=Complete --timeout=90s
eventually prints Succeeded kubectl get pod once-node-1 -o 'jsonpath={.status.phase}'

# Stopping writes the store's checkpoint. The changes after it will be only in the write-ahead log.
coxswain down --dir "$cluster"
stop_plugins
up 0

kubectl create -f - <<'END'
{apiVersion: example.com/v1, kind: Widget, metadata: {name: first, labels: {released: 'true'}},
  spec: {ratio: 0.25, empty: {}, list: [1, two, {three: true}]}}
END
kubectl patch widget first --type merge -p '{"spec": {"size": 2}}'
kubectl patch secret password -p '{"stringData": {"added": "later"}}'
kubectl label configmap settings changed=once
kubectl create configmap deleted --from-literal=a=b
kubectl delete configmap deleted
eventually kubectl exec files -- test -e /v/secret/added
eventually observe_pods
observe_pods >"$data/pods.txt"
prints $'Cpus_allowed_list:\t0\ndevice a' cat "$data/pods.txt"

# This pod is deleted while the node is stopped, so only checkpoints say what the drivers must release.
kubectl create -f - <<'END'
{apiVersion: resource.k8s.io/v1, kind: ResourceSlice, metadata: {name: gpus}, spec: {driver: gpu.example.com, nodeName: node-1,
  pool: {name: node-1, generation: 1, resourceSliceCount: 1}, devices: [{name: gpu-0}]}}
END
run_pod orphan 'volumeMounts: [{name: v, mountPath: /v}], resources: {claims: [{name: gpu}]}' \
    'volumes: [{name: v, persistentVolumeClaim: {claimName: csi}}], resourceClaims: [{name: gpu, resourceClaimName: gpu}]'
coxswain node stop --dir "$cluster" node-1
stop_plugins
kubectl delete pod orphan --force

# Daemons replace the objects of these resources on their own.
kubectl api-resources --verbs=list,create -o name | grep -vE '^(events|leases|endpoints|endpointslices|resourceslices)\b' |
    paste -sd , >"$data/resources.txt"
list_objects "$(<"$data/resources.txt")" >"$data/objects.json"
list_history >"$data/history.json"
jq --exit-status 'map(length >= 2) == [true, true, true, true]' "$data/history.json"
date +%s >"$data/time.txt"
cat /proc/sys/kernel/random/boot_id >"$data/boot-id.txt"
ETCDCTL_API=3 etcdctl --endpoints https://172.30.63.1:2379 --cacert "$cluster/pki/etcd/ca.crt" \
    --cert "$cluster/pki/apiserver-etcd-client.crt" --key "$cluster/pki/apiserver-etcd-client.key" snapshot save "$data/snapshot.db"

# As `down` does, but the store gets no chance to write another checkpoint.
stop_unit TERM kube-controller-manager
stop_unit TERM kube-scheduler
stop_unit TERM kube-apiserver
stop_unit KILL kube-store
coxswain down --dir "$cluster"
# Images, containerd's data and logs are left out.
tar -c -C "$fixed" --warning=no-file-ignored --exclude=cluster/{images,log,nodes/node-1/{containerd/{root,state},last-loaded-image,overlays}} cluster |
    tar -x -C "$data"
