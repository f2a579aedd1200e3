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

# A reset to a snapshot closes watches, and resource versions keep rising.
coxswain snapshot save base --dir a
seen="$(create discarded)"
timeout 60 kubectl get --raw "/api/v1/configmaps?watch=1" >events &
eventually grep -q discarded events
coxswain snapshot reset base --dir a
wait $! || (($? != 124))
kubectl get configmap later
refuses NotFound kubectl get configmap discarded
(($(create after-reset) > seen))
prints '"code":410' watch "$seen"

# Bad input changes nothing.
refuses 'already exists' coxswain snapshot save base --dir a
refuses 'lowercase letters' coxswain snapshot delete ../store --dir a
refuses 'its snapshots are [base]' coxswain snapshot reset absent --dir a
cp -a a/cluster-snapshots/{base,bad} && rm -r a/cluster-snapshots/bad/store-2
refuses 'bad/store-2: No such file' coxswain snapshot reset bad --dir a
printf '{\n"nodes": []}' >a/cluster-snapshots/bad/snapshot.json
refuses 'bad/snapshot.json: invalid type: sequence, expected u8 at line 2' coxswain snapshot reset bad --dir a
coxswain snapshot delete bad --dir a
[[ $(coxswain snapshot list --dir a -o json | jq -r '.[].name') == base && $(stat -c %a a/cluster-snapshots) == 700 ]]
kubectl get configmap after-reset

# This is the state after a crash in the middle of a reset.
coxswain down --dir a
cp -a a/cluster-snapshots/{base,.resetting} && rm -r a/store
prints 'Finishing the interrupted reset' coxswain up --dir a
refuses NotFound kubectl get configmap after-reset
coxswain down --wipe --dir a
test ! -e a
