#!/usr/bin/env bash
# software: Flannel 0.20.2, local nodes
# checks: Cross-node traffic, Services, DNS, a webhook with node-1 stopped
# needs: flannel/manifest.yaml flannel/root
# shellcheck source=tests/ecosystem/local_nodes.sh
. "$(dirname "$0")/../local_nodes.sh"
# shellcheck source=tests/ecosystem/cni.sh
. "$(dirname "$0")/../cni.sh"

create_cluster
install_cni flannel
check_traffic
check_webhook_without_node_1
