#!/usr/bin/env bash
# A dual-stack cluster serves a pod over IPv6, on a host whose firewall drops IPv6 and whose new links have it disabled.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

field() { kubectl get "$1" web -o "jsonpath={$2}"; }

echo 1 >/proc/sys/net/ipv6/conf/default/disable_ipv6
ip6tables -P FORWARD DROP && ip6tables -P INPUT DROP
ip6tables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT
rules="$(ip6tables -S && ip6tables -t nat -S)"

registry 5001
coxswain up --dual-stack --nodes 2 --registry-mirror docker.io=http://localhost:5001
coxswain kubeconfig --merge
kubectl run web --image=nginx:debian --overrides='{"spec": {"nodeName": "node-2"}}' --command -- httpd -f -h /etc
kubectl expose pod web --port=80 --type=LoadBalancer --overrides='{"spec": {"ipFamilyPolicy": "RequireDualStack"}}'
kubectl wait pod/web --for=condition=Ready --timeout=90s
kubectl wait service/web --for='jsonpath={.status.loadBalancer.ingress}'

eventually prints web get "http://[$(field pod '.status.podIPs[1].ip')]/hostname"
eventually prints web get "http://[$(field pod '.status.hostIPs[1].ip')]:$(field service '.spec.ports[0].nodePort')/hostname"
eventually prints web get "http://[$(field service '.status.loadBalancer.ingress[1].ip')]/hostname"
eventually prints web coxswain node exec node-1 curl -fsm 3 "http://[$(field service '.spec.clusterIPs[1]')]/hostname"
kubectl delete service web --timeout=60s

coxswain down --wipe
[[ $(ip6tables -S && ip6tables -t nat -S) == "$rules" && $(ip -6 route) != *fd63* ]]
