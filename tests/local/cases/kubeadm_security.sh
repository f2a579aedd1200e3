#!/usr/bin/env bash
# A cluster with --kubeadm-security encrypts Secrets, writes an audit log, and never replaces its key.
# shellcheck source=tests/local/lib.sh
. "$(dirname "$0")/../lib.sh"

key='a b/kubeadm-security/encryption.yaml'
on_cluster() { coxswain "$@" --dir 'a b'; }
anonymous() { curl --silent --insecure -o /dev/null -w '%{http_code}' "$(on_cluster status -o json | jq -r .server)$1"; }

on_cluster up --control-plane-only --kubeadm-security
on_cluster kubeconfig >"$KUBECONFIG"
kubectl create secret generic db --from-literal=password=open-sesame
kubectl create configmap db --from-literal=greeting=not-confidential
eventually prints create jq 'select(.objectRef | .resource == "secrets" and .name == "db").verb' 'a b/log/audit/audit.log'
[[ $(anonymous /readyz) == 200 && $(anonymous /version) == 401 && $(stat -c %a "$key") == 600 ]]

on_cluster logs --export exported
[[ -e exported/components/kube-apiserver.log && -z $(find exported -name 'audit*') ]]
refuses '' grep -rqF -- "$(sed -n 's/^ *secret: //p' "$key")" exported

# The ConfigMap shows that the search finds plain values. Objects may be stored as JSON, with Secrets in base64.
on_cluster down
grep -rqF not-confidential 'a b/store'
refuses '' grep -rqF -e open-sesame -e "$(printf open-sesame | base64)" 'a b'

refuses 'cannot change --kubeadm-security' on_cluster up --kubeadm-security=false
refuses 'would replace the key' on_cluster up --extra-arg kube-apiserver=--encryption-provider-config=/dev/null
mv "$key" saved.yaml
refuses 'a new key would not decrypt' on_cluster up
test ! -e "$key"
sed "s|secret: .*|secret: $(head -c 32 /dev/zero | base64)|" saved.yaml >"$key"
prints 'cannot read its Secrets' on_cluster up
on_cluster down
mv saved.yaml "$key"
echo '# edited' >>'a b/kubeadm-security/audit.yaml'

# A file replaces the saved settings, but not this one.
echo 'extraArgs: {kube-apiserver: [--anonymous-auth=true]}' | on_cluster up --config -
on_cluster kubeconfig >"$KUBECONFIG"
prints open-sesame kubectl get secret db -o 'go-template={{.data.password | base64decode}}'
[[ $(anonymous /version) == 200 ]]
prints '# edited' cat 'a b/kubeadm-security/audit.yaml'
prints '"kubeadmSecurity": true' on_cluster status -o json
prints 'created with --kubeadm-security' on_cluster status
on_cluster down --wipe
test ! -e 'a b'
