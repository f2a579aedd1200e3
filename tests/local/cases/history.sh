#!/usr/bin/env bash
# `coxswain history` shows changes, and restores deleted objects after the whole cluster was restarted.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

coxswain up --control-plane-only
coxswain kubeconfig >"$KUBECONFIG"
kubectl create deployment web --image=nginx:1
kubectl set image deployment/web nginx=nginx:2
prints 'updated by kubectl-set' coxswain history deploy/web
prints $'-      - image: nginx:1\n+      - image: nginx:2' coxswain history deploy/web
prints 'kind: ObjectHistory' coxswain history deploy web -o yaml
first="$(coxswain history deploy/web -o json | jq -r '.versions[0].resourceVersion')"
coxswain history deploy/web --revision "$first" | kubectl apply -f -
prints nginx:1 kubectl get deployment web -o 'jsonpath={..image}'

# Values that YAML or a terminal could misread.
kubectl create configmap text
kubectl patch configmap text -p '{"data": {"a": "\u001b[2J\u009b\r\n", "b": "\tx\ny ", "no": "on", "d": "0o17", "e": "1e3"}}'
kubectl create configmap crlf --from-literal=file=$'a\r\nb\r\n'
kubectl patch configmap crlf -p '{"data": {"file": "a\r\nc\r\n"}}'
prints $'\n-    b\\r\n+    c\\r\n' coxswain history cm/crlf
kubectl create configmap bidi
kubectl patch configmap bidi -p '{"data": {"a": "x\u202ey"}}'
for format in text json yaml; do
    for name in text bidi; do coxswain history "cm/$name" -o "$format"; done
done >shown
refuses '' env LC_ALL=C grep '[^ -~]' shown
data="$(kubectl get configmap text bidi -o 'jsonpath={..data}')"

kubectl expose deployment web --port=80
kubectl create job once --image=nginx
kubectl create secret generic token --from-literal=key=value
objects=(deploy/web svc/web job/once cm/text cm/bidi)
kubectl delete "${objects[@]}" secret/token
coxswain down
coxswain up
for object in "${objects[@]}"; do
    coxswain history "$object" --last >manifest.yaml
    prints created kubectl apply -f manifest.yaml
done
prints "$data" kubectl get configmap text bidi -o 'jsonpath={..data}'

prints 'recreated by kubectl-client-side-apply' coxswain history cm/text
prints deleted coxswain history secret/token
refuses 'does not keep Secret values' coxswain history secret/token --last
kubectl config view --raw -o json | jq '.users[0].user.as = "ann"' >ann.conf
refuses system:history-viewer coxswain history deploy/web --kubeconfig ann.conf
refuses 'no such revision' coxswain history deploy/web --revision 1
refuses 'was not found, and has no history from the last 1h' coxswain history deploy/other
refuses 'no history is kept for leases' coxswain history lease/any
# The API server responds with 404 here, as upstream's does for every resource.
refuses "needs Coxswain's kube-apiserver" coxswain history componentstatus/scheduler
