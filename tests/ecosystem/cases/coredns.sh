#!/usr/bin/env bash
# CoreDNS pods replace kube-dns: from Kubernetes' manifest by themselves, and from the chart after --disable.
# software: CoreDNS 1.8.4
# checks: Its manifest and chart replace the built-in DNS
# needs: bin/coredns charts/coredns coredns.yaml.sed
# That manifest is in cluster/addons/dns/coredns of Kubernetes.
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"
start_cluster

# coredns_serves NAME: a pod reaches a new Service of that name, and CoreDNS has answered the query.
coredns_serves() {
    kubectl expose pod web --port=80 --name="$1"
    eventually refuses NotFound kubectl -n kube-system get endpointslice kube-dns
    eventually prints nginx kubectl exec web -- timeout 5 wget -qO- "http://$1.default"
    eventually has_counted_queries
}
has_counted_queries() {
    local address
    address="$(kubectl -n kube-system get pods -l k8s-app -o 'jsonpath={.items[0].status.podIP}')"
    get "$address:9153/metrics" | grep 'coredns_dns_responses_total.*NOERROR'
}

kubectl run web --image=nginx:debian
sed 's/.DNS_DOMAIN/cluster.local/; s/.DNS_SERVER_IP/10.96.0.10/; s/.DNS_MEMORY_LIMIT/170Mi/' \
    "$addons/coredns.yaml.sed" >coredns.yaml
load_program coredns <coredns.yaml
kubectl apply --dry-run=server -f coredns.yaml
kubectl apply --server-side -f coredns.yaml
coredns_serves first
finds_no_problem
coxswain down && coxswain up --disable dns
coredns_serves second

kubectl delete -f coredns.yaml
install_chart coredns --namespace kube-system --set service.clusterIP=10.96.0.10
coredns_serves third
finds_no_problem
# The chart's Service has another name. It keeps the address even if the built-in is enabled again.
coxswain down && coxswain up --disable
coredns_serves fourth
