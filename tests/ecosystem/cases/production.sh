#!/usr/bin/env bash
# One cluster runs the products in ../production together. $addons/previous has the programs and units of release 0.2.0.
# software: Calico 3.32.1, cert-manager 1.21.1, CloudNativePG 1.30.0, Flux 2.9, kube-prometheus-stack 88.5.3, Kyverno 1.19.0, Velero 1.18.2
# checks: Each does its job after an upgrade, a power cycle of all hosts, and a restore from an older backup
# needs: previous/bin previous/systemd calico/manifest.yaml calico/cni calico/node calico/kube-controllers
# needs: charts/cert-manager bin/cert-manager-controller bin/cert-manager-webhook bin/cert-manager-cainjector
# needs: bin/cert-manager-startupapicheck charts/kyverno bin/kyverno bin/kyverno-init
# needs: flux bin/source-controller bin/kustomize-controller bin/helm-controller
# needs: cloudnative-pg/manifest.yaml bin/cloudnative-pg debian/postgresql
# needs: charts/kube-prometheus-stack bin/prometheus-operator bin/prometheus-config-reloader bin/kube-state-metrics
# needs: debian/prometheus debian/prometheus-alertmanager debian/prometheus-node-exporter
# needs: bin/velero bin/velero-restore-helper bin/velero-plugin-for-aws bin/minio
# shellcheck source=tests/ecosystem/production/common.sh
. "$(dirname "$0")/../production/common.sh"
for product in calico cert_manager flux kyverno monitoring postgres velero; do
    # shellcheck source=/dev/null
    . "$checkout/tests/ecosystem/production/$product.sh"
done

# check_products NAME: the name must be new to the cluster.
check_products() {
    step "checks: $1"
    patiently all_pods_are_ready
    check_network_policy
    check_admission
    check_certificate "$1"
    check_commit "$1"
}

# Suspicions are allowed, because programs log errors and restart during the steps of this case.
why_finds_nothing() {
    local report
    report="$(coxswain why -A -o json)" || true
    jq -en 'input | .findings + .unchecked | ., . == []' <<<"$report"
}

step 'the previous release'
boot_hosts "$addons"/previous/{bin,systemd}
init_cluster --skip-phases addon/kube-podnet
install_calico
install_cert_manager
install_kyverno
install_monitoring
install_flux
install_postgres
start_minio
load_velero_images
install_velero
check_products installed
add_rows
back_up_files

step upgrade
share_release
for host in "${hosts[@]}"; do
    install_release "$host" 2
    on "$host" kubeadm upgrade apply
done
on cp-1 kubeadm config print current | sed '/^kind: ClusterConfiguration/a monitoring: true' >shared/monitoring.yaml
on cp-1 kubeadm upgrade apply --config /mnt/shared/monitoring.yaml
for host in node-1 node-2; do on "$host" kubeadm upgrade apply; done
# The previous release denied the operator's access reviews, so it started without its controllers.
kubectl -n monitoring rollout restart deployment monitoring-kube-prometheus-operator
check_products upgraded
check_monitoring 3
patiently why_finds_nothing
coxswain why -A || true
check_failover

step 'a node joins and leaves'
boot node-3 172.31.0.14 2
hosts=(node-3)
load_base_images
load_cni_images calico
load_node_exporter_image
image_hosts=node-3 load_velero_images
hosts=(cp-1 node-1 node-2)
join_host node-3
check_monitoring 4
kubectl drain node-3 --ignore-daemonsets --timeout=10m
on node-3 kubeadm reset --force
kubectl delete node node-3 --ignore-not-found
stop_node node-3
patiently all_pods_are_ready

step 'power cycle'
# From here on, the API server really is slow or failing for a while.
true_alerts+='|KubeAPIErrorBudgetBurn'
on cp-1 kubeadm backup /root/cluster.tar
add_rows
power_cycle
check_products rebooted
add_rows
check_monitoring 3

step restore
on cp-1 kubeadm reset --force
on cp-1 kubeadm restore /root/cluster.tar
refuses NotFound kubectl get certificate rebooted
check_addresses
check_products restored
check_failover
check_restore_to_other_node restored
check_monitoring 3
for host in "${hosts[@]}"; do patiently on "$host" kubeadm doctor; done
patiently why_finds_nothing
coxswain why -A || true
