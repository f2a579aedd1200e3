#!/usr/bin/env bash
# `coxswain history` shows changes, and restores deleted objects after the whole cluster was restarted.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

coxswain up --control-plane-only
coxswain kubeconfig >"$KUBECONFIG"
# An earlier tenant of the namespace shop.
kubectl create namespace shop
kubectl create configmap earlier -n shop
kubectl delete namespace shop --wait=false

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
    coxswain history -o "$format"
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

# changes FLAG...: prints the timeline on one line.
changes() { coxswain history -o json "$@" | jq -r '[.changes[] | "\(.operation) \(.name) \(.user)"] + .warnings | "<\(join(", "))>"'; }
as_bob() { kubectl --as bob --as-group system:masters -n shop "$@"; }
admin="$(kubectl auth whoami -o 'jsonpath={..username}')"
prints "deployment.apps/web  updated by $admin (kubectl-set)
    spec.template.spec.containers[nginx].image: nginx:1 -> nginx:2" coxswain history --since 1h
prints "secret/token in default  deleted by $admin" coxswain history -A
prints "[\"$admin\"]" jq -c '[.changes[].user] | unique' <(coxswain history -o json)
prints 'by system:serviceaccount:kube-system:deployment-controller' coxswain history --controllers
refuses 'cannot be used with' coxswain history deploy/web --since 1m
refuses 'required' coxswain history --last
refuses 'at least 1s' coxswain history --since 0s
refuses 'greater than 0' kubectl get --raw '/apis/history.coxswain.io/v1/timeline?limit=-1'

eventually refuses "ago by $admin. To restore it with its data, run \`kubeadm restore-namespace shop\`" coxswain why -n shop
prints 'configmap/earlier created' coxswain restore-namespace shop --as copy --force
eventually kubectl create namespace shop
kubectl create rolebinding view -n shop --clusterrole=view --user=ann
refuses system:history-viewer changes -n shop --kubeconfig ann.conf
kubectl create rolebinding history -n shop --clusterrole=system:history-viewer --user=ann
# Without list, she may not learn the names of Secrets.
kubectl create role get -n shop --verb=get --resource=secrets
kubectl create rolebinding get -n shop --role=get --user=ann
as_bob create configmap mine --from-literal=level=info
as_bob patch configmap mine -p '{"data": {"level": "debug"}}'
revision="$(coxswain history -n shop -o json | jq -r '.changes[-1].resourceVersion')"
coxswain history cm/mine -n shop --before "$revision" | as_bob replace -f -
prints info as_bob get configmap mine -o 'jsonpath={.data.level}'
as_bob create secret generic login
for value in sesame00 sesame01; do as_bob patch secret login -p "{\"data\": {\"key\": \"$value\"}}"; done
coxswain history -n shop >shown
prints 'data.key: <redacted> -> <redacted, changed in' cat shown
refuses '' grep sesame shown
prints 'configmap/earlier  created' cat shown
prints '<Updated login bob, the timeline is longer than the limit' changes -n shop --limit 1

# A tenant sees no other namespace, no earlier namespace of the same name, and no kind that she cannot read.
mine='<Created mine bob, Updated mine bob, Updated mine bob>'
prints "$mine" changes -n shop --controllers --limit 3 --kubeconfig ann.conf
for scope in -A -ndefault -nmissing; do refuses forbidden changes "$scope" --kubeconfig ann.conf; done
kubectl create clusterrolebinding history --clusterrole=system:history-viewer --user=ann
for scope in -A -ndefault -nmissing; do prints '<>' changes "$scope" --controllers --limit 1 --kubeconfig ann.conf; done
prints "$mine" changes -n shop --controllers --kubeconfig ann.conf
eventually prints 'No changes in namespace shop in the last 1s' coxswain history -n shop --since 1s
