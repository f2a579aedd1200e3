#!/usr/bin/env bash
# Calico's unchanged manifest, with the scripts in ../calico in place of its programs.
# software: Calico 3.32.1 (manifest only; its programs were not run)
# checks: Stand-in scripts check its host paths, mounts, sysctls, RBAC and API requests
# needs: calico/calico.yaml
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"
start_cluster --nodes 2 --disable podnet --node-subnet 172.30.189.0/24 --pod-subnet 10.189.0.0/16
manifest="$addons/calico/calico.yaml"

image() { sed -n "/image: .*\/$1:/s/.* //p" "$manifest" | sort -u; }
for program in opt/cni/bin/{calico-ipam,install} bin/calico-node usr/bin/{kube-controllers,check-status}; do
    install -D "$checkout/tests/ecosystem/calico/containers.sh" "root/$program"
done
install "$checkout/tests/ecosystem/calico/plugin.sh" root/plugin
load_image "$(image cni)" root
load_image "$(image node)" root /bin/calico-node
image_user=999 load_image "$(image kube-controllers)" root /usr/bin/kube-controllers
kubectl apply -f "$manifest"

for n in 1 2; do
    # What BIRD and Felix set up: routes to other nodes' blocks, IP sets, a source check and outgoing NAT.
    coxswain node exec "node-$n" sh -ec "
        ip route add 10.189.20$((3 - n)).0/26 via 172.30.189.1$((3 - n)) proto bird
        ip route add blackhole 10.189.20$n.0/26 metric 1 proto bird
        ip link add vxlan.calico up type vxlan id 4096 dstport 4789
        ipset create pools hash:net
        ipset add pools 10.189.0.0/16
        iptables -t raw -A PREROUTING -i veth+ -m rpfilter --invert --validmark -j DROP
        iptables -t nat -A POSTROUTING -m set --match-set pools src -m set ! --match-set pools dst -j MASQUERADE"
    kubectl run "web-$n" --image=nginx:debian --port=80 --overrides="{\"spec\": {\"nodeName\": \"node-$n\"}}" --expose
done
kubectl -n kube-system rollout status daemonset/calico-node deployment/calico-kube-controllers --timeout=3m ||
    fail "$(kubectl -n kube-system get pods,events)" "$(coxswain node exec node-1 sh -c 'tail /var/log/containers/*')"
eventually prints nginx kubectl exec web-1 -- timeout 3 wget -q -O - http://web-2
eventually prints nginx kubectl get --raw /api/v1/namespaces/default/pods/web-2/proxy/ --request-timeout=5s
prints 'cni.projectcalico.org/podIP: 10.189.202.' kubectl get pod web-2 -o yaml
finds_no_problem

as() { kubectl --as "system:serviceaccount:kube-system:calico-$1" "${@:2}"; }
prints $' podSubnet: 10.189.0.0/16\n' as node -n kube-system get configmap kubeadm-config -o yaml

# calico-node stores its addresses in annotations, through the status subresource. The kubelet must keep its condition.
annotate() {
    as node get node node-1 -o json | jq '.metadata.annotations["projectcalico.org/IPv4Address"] = "172.30.189.11/24"' |
        as node replace --raw /api/v1/nodes/node-1/status -f -
}
network_unavailable() {
    kubectl patch node node-1 --subresource status \
        -p "{\"status\": {\"conditions\": [{\"type\": \"NetworkUnavailable\", \"status\": \"$1\"}]}}"
}
is_untainted() { [ -z "$(kubectl get node node-1 -o 'jsonpath={.spec.taints}')" ]; }
eventually annotate
as node auth can-i patch nodes --subresource status
network_unavailable True
eventually prints network-unavailable kubectl get node node-1 -o 'jsonpath={.spec.taints}'
network_unavailable False
eventually is_untainted
prints IPv4Address kubectl get node node-1 -o yaml

# IPAM blocks have nulls in a list, and rely on optimistic concurrency for updates and deletes.
blocks=/apis/crd.projectcalico.org/v1/ipamblocks
as cni-plugin create --raw "$blocks" -f - >block.json <<'END'
{"apiVersion": "crd.projectcalico.org/v1", "kind": "IPAMBlock", "metadata": {"name": "b"},
 "spec": {"cidr": "10.189.201.0/31", "allocations": [null, 0], "unallocated": [0], "attributes": [{"handle_id": "h"}],
  "strictAffinity": false, "sequenceNumber": 1798844400123456789}}
END
prints '"allocations":[null,0]' cat block.json
prints 1798844400123456789 cat block.json
sed 's/\[null,0\]/[0,0]/' block.json | as cni-plugin replace --raw "$blocks/b" -f -
refuses Conflict as cni-plugin replace --raw "$blocks/b" -f block.json
jq '{preconditions: .metadata | {uid, resourceVersion}}' block.json >delete.json
refuses Conflict as cni-plugin delete --raw "$blocks/b" -f delete.json
as node create -f - <<'END'
apiVersion: crd.projectcalico.org/v1
kind: IPPool
metadata: {name: default-ipv4-ippool}
spec: {cidr: 10.189.0.0/16, blockSize: 26, ipipMode: Always, vxlanMode: Never, natOutgoing: true, nodeSelector: all(), allowedUses: [Workload, Tunnel]}
---
{apiVersion: crd.projectcalico.org/v1, kind: FelixConfiguration, metadata: {name: default}, spec: {reportingInterval: 0s, logSeverityScreen: Info}}
---
{apiVersion: crd.projectcalico.org/v1, kind: ClusterInformation, metadata: {name: default}, spec: {datastoreReady: true}}
END

# Felix lists and watches each of these.
for resource in api/v1/{pods,nodes,namespaces,serviceaccounts,services} apis/discovery.k8s.io/v1/endpointslices \
    apis/crd.projectcalico.org/v1/{ippools,ipamblocks,felixconfigurations,clusterinformations}; do
    prints '"ADDED"' as node get --raw "/$resource?watch=true&allowWatchBookmarks=true&timeoutSeconds=2"
done
