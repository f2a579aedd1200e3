# shellcheck shell=bash
# Sourced by the cases that run Prometheus against a cluster.
# shellcheck source=tests/local/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

prometheus_api=http://127.0.0.1:9090/api/v1

has_series() { get "$prometheus_api/query" --data-urlencode "query=$1" | jq -e '.data.result != []'; }

# start_monitored_cluster: one node with a pod, a PVC and an encrypted Secret, and a Prometheus that scrapes every daemon.
start_monitored_cluster() {
    local host=172.30.62.1 node=172.30.62.11 tls
    cat >encryption.yaml <<END
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources: [{resources: [secrets], providers: [{secretbox: {keys: [{name: k, secret: $(head -c 32 /dev/urandom | base64)}]}}]}]
END
    coxswain up --node-subnet 172.30.62.0/24 --extra-arg "kube-apiserver=--encryption-provider-config=$work/encryption.yaml"
    coxswain kubeconfig >"$KUBECONFIG"
    coxswain image load "$shared/docker.tar"
    claim data
    pod database node-1 'persistentVolumeClaim: {claimName: data}'
    kubectl create secret generic password
    kubectl create clusterrolebinding prometheus --clusterrole=system:monitoring --serviceaccount=default:default
    kubectl create token default >bearer
    kubectl wait pod/database --for=condition=Ready --timeout=3m
    tls="scheme: https, bearer_token_file: bearer, tls_config: {ca_file: $COXSWAIN_HOME/default/pki/ca.crt}"
    cat >prometheus.yaml <<END
global: {scrape_interval: 5s}
rule_files: [$checkout/deploy/prometheus/alerts.yaml]
scrape_configs:
# On a busy host, an unoptimized API server takes seconds to answer.
- {job_name: kube-apiserver, scrape_interval: 15s, scrape_timeout: 15s, static_configs: [{targets: ['$host:6443']}], $tls}
- {job_name: kube-controller-manager, static_configs: [{targets: ['$host:10257']}], $tls}
- {job_name: kube-scheduler, static_configs: [{targets: ['$host:10259']}], $tls}
- {job_name: kube-store, static_configs: [{targets: ['$host:2381']}]}
- {job_name: kube-dns, static_configs: [{targets: ['$host:9153']}]}
- {job_name: kube-proxy, static_configs: [{targets: ['$node:10249']}]}
- {job_name: kube-podnet, static_configs: [{targets: ['$node:10244']}]}
- {job_name: kubelet, static_configs: [{targets: ['$node:10250']}], $tls}
- {job_name: cadvisor, metrics_path: /metrics/cadvisor, static_configs: [{targets: ['$node:10250']}], $tls}
- {job_name: resource, metrics_path: /metrics/resource, static_configs: [{targets: ['$node:10250']}], $tls}
END
    /opt/coxswain-prometheus/usr/bin/prometheus --config.file=prometheus.yaml --web.listen-address=127.0.0.1:9090 \
        --storage.tsdb.path="$(mktemp -d "$work/samples.XXXX")" --log.level=warn &
    eventually has_series "sum(max_over_time(up[5m])) == $(grep -c job_name prometheus.yaml)" ||
        fail "$(get "$prometheus_api/targets" | jq -c '.data.activeTargets[] | [.scrapeUrl, .lastError]')"
}
