#!/usr/bin/env bash
# After a restore, a watch from a revision that was lost must relist, however much the cluster has written since.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

export KUBECONFIG="$work/a/admin.conf"
create() { kubectl create configmap "$1" -o 'jsonpath={.metadata.resourceVersion}'; }
watch() { kubectl get --raw "/api/v1/configmaps?watch=1&timeoutSeconds=1&resourceVersion=$1"; }

coxswain up --dir a --control-plane-only --store 3
create kept
coxswain down --dir a
cp -aT a backup
coxswain up --dir a
seen="$(create lost)"
coxswain down --wipe --dir a
cp -aT backup a
coxswain up --dir a
kubectl get configmap kept
refuses NotFound kubectl get configmap lost
restored="$(create restored)"
((restored > seen))
prints '"code":410' watch "$seen"

# Only a stopped cluster can have been restored, so a store that restarts under its API server keeps its history.
kill "$(coxswain status --dir a -o json | jq -e '.components[] | select(.name == "kube-store").pid')"
eventually prints 'kube-store exited and was restarted' coxswain logs supervisor --dir a
(($(create later) < restored + 1000))
prints '"name":"later"' watch "$restored"
