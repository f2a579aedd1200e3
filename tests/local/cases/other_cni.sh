#!/usr/bin/env bash
# Another CNI plugin gets DNS pods, routes to any pod network, the load balancer, a cgroup namespace, and nodes without kube-proxy.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

coxswain up --disable podnet,metrics
coxswain kubeconfig --merge
prints :/node-daemons coxswain node exec node-1 cat /proc/self/cgroup
[ "$(coxswain node exec node-1 readlink /proc/self/ns/cgroup)" != "$(readlink /proc/self/ns/cgroup)" ]
coxswain node exec node-1 tee /etc/cni/net.d/other.conflist <<'END'
{"cniVersion": "1.0.0", "name": "other", "plugins": [{"type": "bridge", "bridge": "other0", "isDefaultGateway": true,
  "ipam": {"type": "host-local", "subnet": "10.32.0.0/24"}}]}
END
kubectl -n kube-system rollout status daemonset coxswain-dns --timeout=90s
eventually refuses NotFound kubectl -n kube-system get endpointslice kube-dns
eventually prints ok kubectl get --raw /api/v1/namespaces/kube-system/services/kube-dns:metrics/proxy/readyz

# DNS answers the node, and the first query of a pod outside the pod CIDRs. This host is only a neighbor.
coxswain image load "$shared/docker.tar"
lookup=(nslookup -type=A kubernetes.default.svc.cluster.local)
dns_pod="$(kubectl -n kube-system get pods -l k8s-app=kube-dns -o 'jsonpath={.items[0].status.podIP}')"
for name in first second; do
    kubectl run "$name" --image=nginx:debian --restart=Never --command -- timeout 2 "${lookup[@]}" "$dns_pod"
    kubectl wait "pod/$name" --for=jsonpath='{.status.containerStatuses[0].state.terminated}' --timeout=90s
    prints 10.96.0.1 kubectl logs "$name"
done
eventually prints 10.96.0.1 coxswain node exec node-1 "$COXSWAIN_BUSYBOX" "${lookup[@]}" 10.96.0.10
prints ok get "http://$dns_pod:9153/readyz"
refuses '' timeout 3 "$COXSWAIN_BUSYBOX" "${lookup[@]}" "$dns_pod"

kubectl -n kube-system apply -f - <<'END'
{apiVersion: v1, kind: Service, metadata: {name: public},
  spec: {type: LoadBalancer, selector: {k8s-app: kube-dns}, ports: [{port: 80, targetPort: 9153}]}}
END
address='jsonpath={.status.loadBalancer.ingress[0].ip}'
kubectl -n kube-system wait service public "--for=$address" --timeout=90s
eventually prints ok get "http://$(kubectl -n kube-system get service public -o "$address")/readyz"
[ "$(coxswain node exec node-1 ls /etc/cni/net.d)" = other.conflist ]
kubectl -n kube-system delete service public

refuses 'running with other settings' coxswain up --disable podnet,metrics,proxy
coxswain down --grace-period 0 && coxswain up --disable podnet,metrics,proxy --dns-pods=false
coxswain up
[[ $(coxswain status) != *kube-proxy* ]]
refuses NotFound kubectl -n kube-system get daemonset coxswain-dns
only_host_endpoints() { [ "$(kubectl -n kube-system get endpointslices -o 'jsonpath={.items[*].metadata.name}')" = kube-dns ]; }
eventually only_host_endpoints
