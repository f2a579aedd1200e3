#!/usr/bin/env bash
# Times `coxswain snapshot reset` beside installing again, in $ROUNDS rounds. `hack/bench reset` runs this.
# software: cert-manager 1.21.1, CloudNativePG 1.30.0
# checks: Both work after a reset, and the database has the snapshot's rows
# needs: charts/cert-manager bin/cert-manager-controller bin/cert-manager-webhook bin/cert-manager-cainjector
# needs: bin/cert-manager-startupapicheck cloudnative-pg/manifest.yaml bin/cloudnative-pg debian/postgresql
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"
for file in helpers cert_manager postgres; do
    # shellcheck source=/dev/null
    . "$checkout/tests/ecosystem/production/$file.sh"
done
export database_anti_affinity=preferred

# The images are built once, outside the timed part.
load_archive() { cat >"$(mktemp archive.XXXXXX)"; }
load_cert_manager_images
load_postgres_images

install_operators() {
    coxswain down --wipe
    coxswain up
    coxswain kubeconfig >"$KUBECONFIG"
    coxswain image load archive.*
    deploy_postgres_operator
    deploy_cert_manager
    kubectl -n cnpg-system rollout status deployment/cnpg-controller-manager --timeout=10m
}

install_database() {
    install_operators
    create_ca
    create_database
}

# A reset only warns about pods that are not Ready.
reset_to_ready_pods() { coxswain snapshot reset base -o json | jq -e '.warnings == []'; }

for stack in operators database; do
    for _ in $(seq "${ROUNDS:-1}"); do
        timed "install-$stack" "install_$stack"
        if [ "$stack" = database ]; then add_rows; fi
        coxswain snapshot save base
        if [ "$stack" = database ]; then patiently sql 'TRUNCATE numbers'; fi
        timed "reset-$stack" reset_to_ready_pods
        all_pods_are_ready
    done
    note "$stack: install $(median "install-$stack") s, reset $(median "reset-$stack") s"
done
patiently has_every_row
check_certificate after-reset
