#!/usr/bin/env bash
# software: Weave Net 2.8.1, kubeadm hosts
# checks: Cross-node traffic, Services, an allow-DNS policy, a webhook with node-1 stopped
# needs: weave/manifest.yaml weave/root
# shellcheck source=tests/ecosystem/kubeadm_hosts.sh
. "$(dirname "$0")/../kubeadm_hosts.sh"
# shellcheck source=tests/ecosystem/cni.sh
. "$(dirname "$0")/../cni.sh"

create_cluster
install_cni weave /usr/bin/launch.sh
check_traffic
check_dns_policy
eventually on cp-1 kubeadm doctor
check_webhook_without_node_1
