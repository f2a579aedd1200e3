#!/usr/bin/env bash
# Stands in for Calico's CNI plugin: routed veths, addresses outside the Node's podCIDR, and the same API requests.
set -euo pipefail
node="$(cat /var/lib/calico/nodename)"
result="$(jq --arg block "10.189.20${node#node-}.0/26" \
    '.ipam = {type: "host-local", subnet: $block, routes: [{dst: "0.0.0.0/0"}]}' | /opt/cni/bin/ptp)"

argument() { tr ';' '\n' <<<"$CNI_ARGS" | sed -n "s/^K8S_POD_$1=//p"; }
request() {
    curl -sSf --max-time 20 --cacert /var/run/calico/ca.crt -H "Authorization: Bearer $token" \
        "$(cat /var/run/calico/server)/api/v1/namespaces/$1" "${@:2}"
}

if [ "$CNI_COMMAND" = ADD ]; then
    token="$(cat /var/run/calico/token)"
    token="$(request kube-system/serviceaccounts/calico-cni-plugin/token \
        --json '{"spec": {"audiences": [], "expirationSeconds": 86400}}' | jq -er '.status | select(.expirationTimestamp).token')"
    jq --arg uid "$(argument UID)" '{metadata: {$uid, annotations: {"cni.projectcalico.org/podIP": .ips[0].address}}}' <<<"$result" |
        request "$(argument NAMESPACE)/pods/$(argument NAME)/status" -X PATCH -d @- -o /dev/null \
            -H 'Content-Type: application/strategic-merge-patch+json'
fi
echo "$result"
