#!/usr/bin/env bash
# Times `coxswain snapshot reset` on a control plane with 300 CRDs, in $ROUNDS rounds. `hack/bench reset` runs this.
# software: The CRDs of cert-manager 1.21.1, in 100 API groups
# checks: Every CRD is served when a reset returns
# needs: charts/cert-manager
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"

helm template "$addons/charts/cert-manager" --set crds.enabled=true --show-only 'templates/crd-*' >crds.yaml
for copy in {1..50}; do sed "s/cert-manager\.io/copy$copy.example.com/g" crds.yaml; done >all.yaml

install_crds() {
    coxswain up --control-plane-only
    coxswain kubeconfig >"$KUBECONFIG"
    kubectl create --validate=false -f all.yaml >/dev/null
}

timed install install_crds
coxswain snapshot save base
for _ in $(seq "${ROUNDS:-1}"); do
    kubectl create configmap later
    timed reset coxswain snapshot reset base
    [ "$(kubectl api-resources -o name | grep -c 'example\.com$')" = 300 ]
    refuses NotFound kubectl get configmap later
done
note "install $(median install) s, reset $(median reset) s"
