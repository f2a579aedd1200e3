#!/usr/bin/env bash
# Stopping runs hooks and waits for containers, volumes outlive their node, and other users cannot reach them.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

pid() { coxswain status -o json | jq -e --arg name "$1" '.components[] | select(.name == $name).pid'; }
started() { [ "$(grep -c started out/order)" = 6 ]; }
stopped_in_order() {
    [ "$(grep -v started out/order | xargs)" = 'hook main second first critical' ] || fail "$(cat out/order)"
    [[ -e out/http && -e out/tcp ]] && rm out/*
}

# container NAME ON_SIGTERM [FIELDS] [SETUP]
container() {
    echo "{name: $1, image: 'nginx:debian', volumeMounts: [{name: v, mountPath: /v}], command: [sh, -c,
        'trap \"$2; exit\" TERM; ${4:-} echo started >>/v/order; sleep 1000 & wait'], ${3:-}}"
}
# run NAME FIELDS
run() {
    kubectl apply -f - <<END
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec: {nodeName: node-2, volumes: [{name: v, hostPath: {path: /mnt/out}}], $2}
END
}

mkdir out
coxswain up --nodes 2 --mount out:/mnt/out --no-restart
coxswain kubeconfig --merge
coxswain image load "$shared/docker.tar"
# The exec hook of one pod waits for the hooks of another, so the pods must stop in parallel.
hook='until [ -e /v/http -a -e /v/tcp ]; do sleep 0.1; done; echo hook >>/v/order'
run db "initContainers: [$(container first 'echo first >>/v/order' 'restartPolicy: Always'),
    $(container second 'sleep 0.2; echo second >>/v/order' 'restartPolicy: Always, lifecycle: {preStop: {sleep: {seconds: 1}}}')],
    containers: [$(container main 'sleep 1; echo main >>/v/order' "lifecycle: {preStop: {exec: {command: [sh, -c, '$hook']}}}")]"
run web "containers: [
    $(container http 'grep -q /drain /log && touch /v/http' \
    'ports: [{name: web, containerPort: 80}], lifecycle: {preStop: {httpGet: {port: web, path: /drain}}}' \
    'httpd -f -vv 2>/log & until netstat -ltn | grep -q :80; do sleep 0.1; done;'),
    $(container tcp 'until [ -e /v/tcp ] && grep -q hook /v/order; do sleep 0.1; done' 'lifecycle: {preStop: {tcpSocket: {port: 81}}}' \
    'nc -l -p 81 -e touch /v/tcp & until netstat -ltn | grep -q :81; do sleep 0.1; done;')]"
run dns "priorityClassName: system-cluster-critical, containers: [$(container c 'echo critical >>/v/order')]"
eventually started

kill -KILL "$(pid kube-apiserver)" "$(pid node-2.kubelet)" "$(pid node-2.containerd)"
prints 'ok   stop the pods' coxswain down
stopped_in_order

mv c/default/store store
refuses 'is missing or empty' coxswain up
mv store c/default/store

# Earlier releases left these directories open.
chmod 755 c/default/{volumes,nodes,log,images,store}
coxswain up
for dir in volumes nodes log images store; do
    refuses 'Permission denied' setpriv --reuid 65534 --regid 65534 --clear-groups ls c/default/$dir/.
done
eventually started
kubectl wait pods --all --for=condition=Ready --timeout=90s
prints 'ok   stop the pods' coxswain node stop node-2
stopped_in_order
prints 'False False False' kubectl get pods -o 'jsonpath={..conditions[?(@.type=="Ready")].status}'

kubectl delete pods --all --force
coxswain node start node-2
run stubborn "containers: [$(container c 'sleep 1000' "lifecycle: {preStop: {exec: {command: ['false']}}}")]"
kubectl apply -f - <<'END'
apiVersion: v1
kind: PersistentVolume
metadata: {name: on-node}
spec: {capacity: {storage: 1Mi}, accessModes: [ReadWriteOnce], hostPath: {path: /srv/pv}}
END
coxswain node exec node-2 sh -c 'mkdir -p /srv/pv && echo kept >/srv/pv/file'
eventually grep -q started out/order
refuses 'invalid value' coxswain node remove node-2 --grace-period soon
coxswain node remove node-2 --grace-period 1 -o json >result 2>output
prints 'WARN stop the pods' cat output
prints 'the preStop hook of container c in pod default/stubborn' jq '.warnings[0]' result
prints 'default/stubborn was killed; its grace period was 1 s' jq '.warnings[1]' result
prints kept cat c/default/nodes/node-2.removed-*/root/srv/pv/file

# The rollback of `node add` keeps files that it did not create.
mkdir c/default/nodes/node-2 && echo kept >c/default/nodes/node-2/kubelet
refuses 'failed to create' coxswain node add
prints kept cat c/default/nodes/node-2/kubelet
