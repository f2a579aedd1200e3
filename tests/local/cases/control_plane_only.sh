#!/usr/bin/env bash
# A user without root, a home directory or any program on PATH runs control planes in parallel.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

nobody() { setpriv --reuid 65534 --regid 65534 --clear-groups env -i "$shared/bin/coxswain" "$@"; }

mkdir own && chown 65534 own
refuses 'use sudo, or pass --control-plane-only' nobody up --dir own/a
nobody up --control-plane-only --dir own/b &
nobody up --control-plane-only --dir own/a -o json >status.json
wait $!
nobody kubeconfig --dir own/a >"$KUBECONFIG"
kubectl create deployment web --image=nginx --replicas=3
eventually prints 'Pending Pending Pending' kubectl get pods -o 'jsonpath={..phase}'
kubectl delete deployment web
eventually prints 'No resources found' kubectl get pods

printf 'apiVersion: v1\nkind: ConfigMap\nmetadata: {name: pasted}\ndata:\n\xc2\xa0\xc2\xa0a: b\n' >pasted.yaml
refuses 'non-breaking space, U+00A0' kubectl apply -f pasted.yaml

nobody up --dir own/a --hollow-nodes 2
kubectl create namespace test
kubectl create deployment web --image=nginx --replicas=3 -n test
kubectl rollout status deployment web -n test --timeout=90s
refuses 'belongs to user ID 65534' coxswain down --dir own/a

# Stopping a copy leaves the original running.
cp -a own/a own/copy && nobody down --wipe --dir own/copy
nobody status --dir own/a

# The cluster moves to another port if its own was taken in the meantime.
nobody down --dir own/a
registry "$(jq -r '.server | split(":")[2]' status.json)"
nobody up --dir own/a
nobody kubeconfig --dir own/a >"$KUBECONFIG"
kubectl delete namespace test --timeout=90s

# A test framework may delete its temporary directory without stopping the cluster.
rm -r own/b
eventually refuses '' pgrep -f "$work/own/b"
