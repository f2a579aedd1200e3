#!/usr/bin/env bash
# MetalLB's unchanged manifest takes over from the built-in load balancer: first with no pool, then with one too small.
# software: MetalLB 0.15 (OpenShift's fork)
# checks: Takes over from the built-in load balancer without flapping; layer 2 traffic
# needs: metallb/controller metallb/speaker metallb/metallb-native.yaml
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"
start_cluster --node-subnet 172.30.187.0/24 --pod-subnet 10.187.0.0/16
manifest="$addons/metallb/metallb-native.yaml"

address() { kubectl get service "$1" -o 'jsonpath={.status.loadBalancer.ingress[0].ip}'; }
serves() { [[ $(address "$1") == "$2"* ]] && prints nginx get "http://$(address "$1")"; }
expose() { kubectl expose deployment web --type=LoadBalancer --name "$1"; }
is_pending() { [ -z "$(kubectl get service "$1" -o 'jsonpath={.status.loadBalancer.ingress}{.metadata.finalizers}')" ]; }
versions() { kubectl get services -o 'jsonpath={.items[*].metadata.resourceVersion}'; }
has_yielded() { prints "service/$1" kubectl get events --field-selector reason=LoadBalancerYielded && is_pending "$1"; }
stays_unchanged() {
    local before
    before="$(versions)"
    sleep 15
    [ "$(versions)" = "$before" ] || fail "Services are still being updated: [$before], then [$(versions)]"
}
pool() {
    kubectl apply -n metallb-system -f - <<END
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: pool}
spec: {addresses: [$1]}
---
{apiVersion: metallb.io/v1beta1, kind: L2Advertisement, metadata: {name: pool}}
END
}

kubectl create deployment web --image=nginx:debian --port=80
expose first
eventually serves first 172.30.187.2

for program in controller speaker; do
    install -D "$addons/metallb/$program" "$program/$program"
    load_image "$(sed -n "/image: .*$program/s/.* //p" "$manifest")" "$program" "/$program"
done
kubectl apply -f "$manifest"
kubectl -n metallb-system rollout status deployment/controller daemonset/speaker --timeout=5m
eventually has_yielded first
stays_unchanged

eventually pool 172.30.187.150/32
eventually serves first 172.30.187.150
expose second
eventually has_yielded second
stays_unchanged
note "no Service update in 15 s while its pool is exhausted"

pool 172.30.187.150/31
eventually serves second 172.30.187.151
finds_no_problem
kubectl delete service second --timeout=60s

# After MetalLB is gone, a Service that it left without an address can return to the built-in load balancer.
kubectl -n metallb-system delete ipaddresspool pool
eventually is_pending first
kubectl delete -f "$manifest" --ignore-not-found
kubectl annotate service first coxswain.io/load-balancer-assignments-
eventually serves first 172.30.187.2
