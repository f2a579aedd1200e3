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

prints node-1,node-2 grep library/nginx:debian <(coxswain image list)

# Changing the ports keeps open connections.
exec 3<>/dev/tcp/127.0.0.1/8080
coxswain port add 8082:30080 8082:30080/udp
prints nginx get localhost:8082
refuses 'published twice' coxswain port add 8082:80
coxswain port remove 8082
[ -z "$(ss -Hlntu sport = :8082)" ]
printf 'GET / HTTP/1.0\r\n\r\n' >&3
prints nginx cat <&3
exec 3<&-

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

kubectl create secret generic db --from-literal=key=opensesame
kubectl exec two -- sh -c '{ cat /var/run/secrets/kubernetes.io/*/token; echo " opensesame leaked"; } >/proc/1/fd/1'
cat c/default/{admin.conf,pki/sa.key} >>c/default/log/kube-dns.log
eventually prints leaked kubectl logs two
coxswain logs --export export
prints '[REDACTED] [REDACTED] leaked' cat export/containers/node-2/default_two_*/c/0.log
[[ -s export/components/node-2.kubelet.log && $(jq length export/nodes.json) == 2 ]]
refuses '' grep -rF -e opensesame -e eyJhbG -e LS0tLS1 -e "$(sed -n 2p c/default/pki/sa.key)" export
refuses 'not an empty directory' coxswain logs --export export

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
# The host's route follows a Node that registers again and gets another pod CIDR.
cidr() { kubectl get node node-3 -o 'jsonpath={.spec.podCIDR}'; }
has_route() { [[ $(cidr) != "$1" && $(ip route show "$(cidr)") == *.13\ * ]]; }
former="$(cidr)" kubelet="$(pid node-3.kubelet)"
kubectl delete node node-3
printf '%s\n' 'apiVersion: v1' 'kind: Node' 'metadata: {name: other}' "spec: {podCIDR: $former}" | kubectl create -f -
kill "$kubelet"
eventually has_route "$former"
kubectl delete node other
coxswain node remove node-3
refuses NotFound kubectl get node node-3

mkdir data
prints 'cannot honor nodes[0].image' coxswain start --config - <<'END'
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
name: second
kubeadmConfigPatches: ['{kind: KubeletConfiguration, maxPods: 7}']
nodes:
- image: another
  labels: {tier: edge}
  extraMounts: [{hostPath: site, containerPath: /site}, {hostPath: data, containerPath: /var/local-path-provisioner}]
  kubeadmConfigPatches:
  - '{kind: InitConfiguration, nodeRegistration: {kubeletExtraArgs: {provider-id: own, no-such-flag: a}}}'
END
prints '7 edge own' kubectl --kubeconfig c/second/admin.conf get nodes -o 'jsonpath={..capacity.pods} {..tier} {..providerID}'
prints mine coxswain node exec --name second node-1 cat /site/file
refuses 'no cluster named third; pass --name with one of: default, second' coxswain status --name third
[ "$(coxswain list -o json | jq -c 'map([.name, .state])')" = '[["default","Running"],["second","Running"]]' ]
coxswain image load --name second "$shared/docker.tar"
(
    export KUBECONFIG=$work/c/second/admin.conf
    claim rows && pod writer node-1 'persistentVolumeClaim: {claimName: rows}'
    eventually kubectl exec writer -- sh -c 'echo rows >/v/table'
)
prints "$work/data/pvc-" coxswain volumes list --name second
mkdir c/second/volumes/pvc-of-another-node
refuses 'nothing was deleted' coxswain stop --name second --wipe
rmdir c/second/volumes/pvc-of-another-node
coxswain stop --name second --wipe
[[ ! -e c/second && $(cat data/pvc-*/table) == rows ]]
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
