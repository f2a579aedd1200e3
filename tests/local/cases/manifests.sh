#!/usr/bin/env bash
# A directory of manifests is kept applied, and pruning loses no data.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

map() { printf -- '---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s, namespace: app}\n' "$@"; }
maps() { kubectl get configmaps -n app -o name | grep -v kube-root | xargs echo maps: | sed 's|configmap/||g; s/$/./'; }

coxswain up --control-plane-only --dir c
coxswain kubeconfig --dir c >"$KUBECONFIG"
kubectl create secret generic earlier --from-literal password=only-copy
mkdir c/apply && cd c/apply
logged() { grep -F "$1" ../log/supervisor.log; }

# The first file needs the second.
{ map one two three && echo '---' && echo '{apiVersion: example.org/v1, kind: Thing, metadata: {name: kept}}'; } >a.yaml
sed 's/$/\r/' >b.yaml <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: things.example.org}
spec:
  group: example.org
  names: {kind: Thing, plural: things}
  scope: Namespaced
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
{apiVersion: v1, kind: Namespace, metadata: {name: app}}
---
{apiVersion: v1, kind: Secret, metadata: {name: earlier, labels: {team: a}}}
END
eventually kubectl get --raw /apis/example.org/v1/namespaces/default/things/kept
eventually prints 'maps: one three two.' maps
uid="$(kubectl get configmap -n app two -o 'jsonpath={.metadata.uid}')"

# An object that moves into a broken file is not pruned, and neither is anything else.
{ map two && echo 'data: ['; } >c.yaml
map one >a.yaml
eventually logged 'c.yaml on control-plane:'
prints 'maps: one three two.' maps

# Neither of two different copies applies.
{ map two one && echo 'data: {second: copy}'; } >c.yaml
eventually logged 'ConfigMap one: it is also in a.yaml, line 2'
refuses second kubectl get configmap -n app one -o 'jsonpath={.data.second}' --allow-missing-template-keys=false

map two >c.yaml
rm b.yaml
kubectl annotate things.example.org kept coxswain.io/prune=true
eventually logged '/namespaces/app is no longer in b.yaml, but was kept'
logged '/secrets/earlier is no longer in b.yaml, but was kept'
logged 'deleted /api/v1/namespaces/app/configmaps/three'
prints 'maps: one two.' maps
prints "$uid" kubectl get configmap -n app two -o yaml
prints 'No resources found' kubectl get things.example.org
kubectl get crd things.example.org

# Neither an empty directory nor an empty file prunes.
rm a.yaml c.yaml && sleep 20 && : >empty.yaml
eventually logged 'empty.yaml on control-plane: it has no objects'
prints 'maps: one two.' maps
