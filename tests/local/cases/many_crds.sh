#!/usr/bin/env bash
# Controllers keep working when they watch more kinds than one HTTP/2 connection has streams.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

coxswain up --control-plane-only
coxswain kubeconfig >"$KUBECONFIG"
for n in {100..359}; do
    jq -n --arg n "$n" '{apiVersion: "apiextensions.k8s.io/v1", kind: "CustomResourceDefinition",
        metadata: {name: "k\($n)s.example.com"},
        spec: {group: "example.com", scope: "Namespaced", names: {kind: "K\($n)", plural: "k\($n)s"},
            versions: [{name: "v1", served: true, storage: true, schema: {openAPIV3Schema: {type: "object"}}}]}}'
done | kubectl create --validate=false -f - >/dev/null

uid="$(kubectl create configmap owner -o 'jsonpath={.metadata.uid}')"
jq -n --arg uid "$uid" '{apiVersion: "example.com/v1", kind: "K359",
    metadata: {name: "owned", ownerReferences: [{apiVersion: "v1", kind: "ConfigMap", name: "owner", uid: $uid}]}}' >owned.json
eventually kubectl create --validate=false -f owned.json
kubectl delete configmap owner
eventually prints 'No resources found' kubectl get k359s
kubectl create deployment web --image=nginx
eventually prints Pending kubectl get pods
