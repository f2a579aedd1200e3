#!/usr/bin/env bash
# Prometheus's chart scrapes every daemon with its ServiceAccount token, and stores the samples on a PVC.
# software: Prometheus 2.34.0
# checks: Its chart scrapes every daemon
# needs: bin/prometheus charts/prometheus
# shellcheck source=tests/ecosystem/lib.sh
. "$(dirname "$0")/../lib.sh"
start_cluster --node-subnet 172.30.62.0/24 --pod-subnet 10.62.0.0/16

host=172.30.62.1 node=172.30.62.11 account=/var/run/secrets/kubernetes.io/serviceaccount
tls="scheme: https, bearer_token_file: $account/token, tls_config: {ca_file: $account/ca.crt}"
cat >values.yaml <<END
alertmanager: {enabled: false}
kube-state-metrics: {enabled: false}
prometheus-node-exporter: {enabled: false}
prometheus-pushgateway: {enabled: false}
configmapReload: {prometheus: {enabled: false}}
server: {global: {scrape_interval: 5s, scrape_timeout: 5s}, readinessProbeInitialDelay: 1}
# Prometheus 2.34 cannot read v1 EndpointSlices, through which the chart finds the API server and kube-dns.
extraScrapeConfigs: |
  - {job_name: kube-apiserver, static_configs: [{targets: ['kubernetes.default.svc:443']}], $tls}
  - {job_name: kube-controller-manager, static_configs: [{targets: ['$host:10257']}], $tls}
  - {job_name: kube-scheduler, static_configs: [{targets: ['$host:10259']}], $tls}
  - {job_name: kube-metrics, static_configs: [{targets: ['kube-metrics.kube-system.svc:443']}], $tls}
  - {job_name: kube-store, static_configs: [{targets: ['$host:2381']}]}
  - {job_name: kube-dns, static_configs: [{targets: ['kube-dns.kube-system.svc:9153']}]}
  - {job_name: kube-proxy, static_configs: [{targets: ['$node:10249']}]}
  - {job_name: kube-podnet, static_configs: [{targets: ['$node:10244']}]}
  - {job_name: kubelet-probes, metrics_path: /metrics/probes, kubernetes_sd_configs: [{role: node}], $tls}
  - {job_name: kubelet-resource, metrics_path: /metrics/resource, kubernetes_sd_configs: [{role: node}], $tls}
END
install_chart prometheus --values values.yaml
api="$(kubectl get pods -o 'jsonpath={.items[0].status.podIP}'):9090/api/v1"

has_series() { get "$api/query" --data-urlencode "query=$1" | jq -e '.data.result != []' || fail "no result for $1"; }
all_targets_are_up() {
    get "$api/targets" | jq -e '.data.activeTargets | map(select(.health != "up") | {scrapeUrl, lastError}) | ., . == []'
}

eventually has_series 'count(up) >= 13'
eventually all_targets_are_up
finds_no_problem v1beta1.EndpointSlice
for query in \
    'rate(apiserver_request_total{job="kube-apiserver"}[1m]) > 0' \
    'workqueue_adds_total{job="kube-controller-manager"} > 0' \
    'scheduler_schedule_attempts_total{result="scheduled"} > 0' \
    'process_resident_memory_bytes{job="kube-metrics"} > 0' \
    'etcd_server_has_leader == 1' \
    'coredns_dns_requests_total > 0' \
    'histogram_quantile(0.99, kubeproxy_sync_proxy_rules_duration_seconds_bucket) > 0' \
    'kubepodnet_policy_sync_errors_total == 0' \
    'kubelet_running_pods == 1' \
    'prober_probe_total{result="successful"} > 0' \
    'container_memory_working_set_bytes{job="kubernetes-nodes-cadvisor", container="prometheus-server"} > 0'; do
    eventually has_series "$query"
done
