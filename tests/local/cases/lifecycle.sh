#!/usr/bin/env bash
# Two nodes run nginx behind a host port, through crashes, node changes, a restart and a wipe.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

pid() { coxswain status -o json | jq -e --arg name "$1" '.components[] | select(.name == $name).pid'; }
both_nodes_serve() { prints nginx get localhost:8080 && prints nginx get localhost:8081; }

# A host with Docker, ufw and systemd-resolved, and without the checkout.
iptables -P FORWARD DROP && iptables -P INPUT DROP
iptables -A INPUT -i lo -j ACCEPT && iptables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT
echo 'nameserver 127.0.0.53' >resolv.conf && mount --bind resolv.conf /etc/resolv.conf
mount -t tmpfs absent "$checkout"
rules="$(iptables -S)"

mkdir site && echo mine >site/file
coxswain up --nodes 2 --port 8080:30080 --port 8081:30080@node-2 --mount site:/mnt/rw --mount site:/mnt/ro:ro \
    --extra-arg kubelet=--max-pods=42
install -o 65534 /dev/null "$KUBECONFIG"
coxswain kubeconfig --merge
prints 65534 stat -c %u "$KUBECONFIG"
prints '42 42' kubectl get nodes -o 'jsonpath={..capacity.pods}'
head -c 100000 "$shared/docker.tar" >cut.tar
refuses 'corrupt or incomplete' coxswain image load cut.tar
refuses 'not a valid tar' coxswain image load /bin/sh
prints library/nginx:debian coxswain image load "$shared/docker.tar"
tar -C "$shared/oci" -cz . | prints library/renamed:1 coxswain image load --tag renamed:1 -
kubectl create deployment web --image=nginx:debian --replicas=2
kubectl create service nodeport web --tcp=80 --node-port=30080
# Each port now answers only if its own node has a replica.
kubectl patch service web -p '{"spec": {"externalTrafficPolicy": "Local"}}'
eventually both_nodes_serve

# Nodes have the standard paths, and see neither each other nor the host.
pod one node-1 'hostPath: {path: /}' 'hostPID: true, dnsPolicy: Default'
claim data && pod two node-2 'persistentVolumeClaim: {claimName: data}'
kubectl wait pod/one pod/two --for=condition=Ready --timeout=90s
kubectl exec one -- ls -d /v/{var/lib/kubelet/pods,var/log/pods,run/containerd/containerd.sock,opt/cni/bin/bridge} \
    /v/etc/cni/net.d/10-coxswain.conflist
kubectl exec one -- touch /v/{tmp,run,usr,opt/cni/bin}/from-node-1 /v/mnt/rw/written
for dir in /tmp /run /usr /opt/cni/bin; do coxswain node exec node-2 test ! -e $dir/from-node-1; done
[[ -e site/written && ! -e /tmp/from-node-1 && ! -e /usr/from-node-1 && ! -e $COXSWAIN_CNI_DIR/from-node-1 ]]
refuses Read-only kubectl exec one -- touch /v/mnt/ro/x
refuses Read-only kubectl exec one -- touch /v/etc/passwd
[ "$(kubectl exec one -- pidof kubelet kube-apiserver | wc -w)" = 1 ]
prints node-2 coxswain node exec node-2 uname -n
prints 10.96.0.1 kubectl exec one -- nslookup -type=A kubernetes.default.svc.cluster.local
kubectl exec two -- sh -c 'echo kept >/v/file'

victims=("$(pid kube-scheduler)" "$(pid node-1.kubelet)" "$(pid node-2.init)")
kill -KILL "${victims[@]}"
eventually prints 'node-2.kubelet exited and was restarted' coxswain logs supervisor
eventually coxswain status
eventually both_nodes_serve

prints 'node/node-3 added' coxswain node add
kubectl run three --image=renamed:1 --overrides='{"spec": {"nodeName": "node-3"}}'
kubectl wait pod/three --for=condition=Ready --timeout=90s
coxswain node stop node-3
prints 'node-3   Stopped' coxswain status
coxswain node start node-3
eventually kubectl exec three -- true
coxswain node remove node-3
refuses NotFound kubectl get node node-3

coxswain up --name second
[ "$(coxswain list -o json | jq -c 'map([.name, .state])')" = '[["default","Running"],["second","Running"]]' ]
coxswain down --name second --wipe
both_nodes_serve

refuses 'running with other settings' coxswain up --port 9090:30080
coxswain down
refuses Stopped coxswain status
refuses 'unexpected argument' coxswain up --extra-arg kube-apiserver=--no-such-flag
coxswain up
eventually both_nodes_serve
eventually prints kept kubectl exec two -- cat /v/file
coxswain node exec node-1 test -e /tmp/from-node-1

mkdir c/default/volumes/mounted && mount --bind site c/default/volumes/mounted
refuses 'is a mount point' coxswain down --wipe
umount c/default/volumes/mounted
coxswain down --wipe
[[ $(cat site/file) == mine && ! -e c/default && $(iptables -S) == "$rules" && -z $(ip link show type bridge) ]]
refuses '' pgrep -f "$work/c/"
refuses 'not set' kubectl config current-context
