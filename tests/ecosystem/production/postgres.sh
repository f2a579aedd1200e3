# shellcheck shell=bash
# CloudNativePG runs PostgreSQL with a synchronous standby, on volumes of the default class.

rows=0

install_postgres() {
    load_postgres_images
    deploy_postgres_operator
    create_database
}

load_postgres_images() {
    local program
    add_program cloudnative-pg "/operator/manager_$(dpkg --print-architecture)"
    ln -s "operator/manager_$(dpkg --print-architecture)" root/manager
    finish_image "$(manifest_images cloudnative-pg)" 65532 /manager
    add_package postgresql
    mkdir -p root/usr/local/bin
    for program in root/usr/lib/postgresql/15/bin/*; do ln -s "${program#root}" root/usr/local/bin; done
    user_name=postgres finish_image coxswain.test/postgresql:15 26
}

deploy_postgres_operator() {
    # There is no registry to pull from.
    sed 's/imagePullPolicy: Always/imagePullPolicy: IfNotPresent/' "${addons:?}/cloudnative-pg/manifest.yaml" |
        kubectl apply --server-side -f -
}

create_database() {
    cat >database.yaml <<END
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: db}
spec:
  instances: 2
  imageName: coxswain.test/postgresql:15
  storage: {size: 1Gi}
  affinity: {podAntiAffinityType: ${database_anti_affinity:-required}}
  postgresql: {synchronous: {method: any, number: 1}}
END
    patiently kubectl apply -f database.yaml
    patiently database_is_healthy
    sql 'CREATE TABLE numbers (n integer PRIMARY KEY)'
}

primary() { kubectl get clusters.postgresql.cnpg.io db -o 'jsonpath={.status.currentPrimary}'; }

# sql STATEMENT: runs it as the application's user, through the Service of the primary.
sql() {
    kubectl exec "$(primary)" -c postgres -- timeout 60 psql --no-align --tuples-only --command "$1" \
        "$(kubectl get secret db-app -o 'jsonpath={.data.uri}' | base64 -d)"
}

database_is_healthy() {
    prints '2 Cluster in healthy state' kubectl get clusters.postgresql.cnpg.io db -o 'jsonpath={.status.readyInstances} {.status.phase}' &&
        prints quorum kubectl exec "$(primary)" -c postgres -- psql --command 'SELECT sync_state FROM pg_stat_replication'
}

has_every_row() { [ "$(sql 'SELECT count(*) FROM numbers')" = "$rows" ] || fail "expected $rows rows"; }
primary_is_not() { [[ $(primary) == db-* && $(primary) != "$1" ]]; }

add_rows() {
    patiently database_is_healthy
    patiently has_every_row
    sql "INSERT INTO numbers SELECT generate_series($rows + 1, $rows + 1000)"
    rows=$((rows + 1000))
}

check_failover() {
    local old
    add_rows
    old="$(primary)"
    kubectl delete pod "$old" --grace-period=1
    patiently primary_is_not "$old"
    patiently has_every_row
    patiently database_is_healthy
}
