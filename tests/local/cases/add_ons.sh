#!/usr/bin/env bash
# The built-ins yield to add-ons, by themselves or through --disable, and stay replaced after a restart.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

chart="$checkout/tests/local/replacements"
metrics_backend() { kubectl get apiservice v1beta1.metrics.k8s.io -o 'jsonpath={.spec.service.name}'; }
is_replaced() {
    prints other-metrics metrics_backend && refuses NotFound kubectl -n kube-system get endpointslice kube-dns &&
        [ "$(kubectl get storageclass | grep -o '.* (default)')" = 'other (default)' ]
}

coxswain up --pod-subnet 10.62.0.0/16
coxswain kubeconfig --merge
coxswain image load "$shared/docker.tar"
prints $'  podSubnet: 10.62.0.0/16\n' kubectl -n kube-system get configmap kubeadm-config -o yaml

# A token can scrape kube-metrics if RBAC allows it, but never reaches the metrics API that way.
token="$(kubectl create token default)" server="$(coxswain status -o json | jq -r .server)"
scrape() { get --cacert c/default/pki/ca.crt --header "Authorization: Bearer $token" "${server%:*}:4443$1"; }
refuses 403 scrape /metrics
kubectl create clusterrolebinding scraper --clusterrole=cluster-admin --serviceaccount=default:default
eventually prints process_ scrape /metrics
refuses 401 scrape /apis/metrics.k8s.io/v1beta1/nodes

kubectl create service loadbalancer taken --tcp=80
kubectl patch service taken --subresource=status -p '{"status": {"loadBalancer": {"ingress": [{"hostname": "lb.test"}]}}}'
kubectl apply --dry-run=server -f "$chart/templates"
prints kube-metrics metrics_backend
kubectl get apiservice v1.metrics.k8s.io
kubectl apply --server-side -f "$chart/templates"
eventually prints 'is-default-class: "false"' kubectl get storageclass local -o yaml
kubectl -n kube-system get endpointslice kube-dns
kubectl -n kube-system run other-dns --image=nginx:debian
eventually is_replaced
eventually refuses NotFound kubectl get apiservice v1.metrics.k8s.io
kubectl delete storageclass local

coxswain down && coxswain up
is_replaced
refuses NotFound kubectl get storageclass local
prints lb.test kubectl get service taken

# Once the add-ons are gone, the next start restores the built-ins.
kubectl delete -f "$chart/templates"
kubectl create service loadbalancer pooled --tcp=80
eventually prints load-balancer-cleanup kubectl get service pooled -o yaml
coxswain down && coxswain up --disable load-balancer
kubectl delete service pooled --timeout=60s
kubectl create service loadbalancer waiting --tcp=80
prints kube-metrics metrics_backend
kubectl -n kube-system get endpointslice kube-dns

coxswain down && coxswain up --disable dns,metrics,podnet,load-balancer
helm install other "$chart"
is_replaced
prints '<pending>' kubectl get service waiting
[ -z "$(coxswain node exec node-1 ls /etc/cni/net.d)" ]
coxswain node exec node-1 tee /etc/cni/net.d/99-other.conflist <<'END'
{"cniVersion": "1.0.0", "name": "other", "plugins": [{"type": "bridge", "bridge": "other0", "isDefaultGateway": true,
  "ipam": {"type": "host-local", "subnet": "10.62.99.0/24"}}]}
END
eventually prints 10.62.99. kubectl -n kube-system get pod other-dns -o wide
eventually prints nginx kubectl get --raw /api/v1/namespaces/kube-system/pods/other-dns/proxy/
