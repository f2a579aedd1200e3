#!/usr/bin/env bash
# software: Weave Net 2.8.1, local nodes
# checks: Cross-node traffic, Services, an allow-DNS policy, a webhook with node-1 stopped
# needs: weave/manifest.yaml weave/root
# shellcheck source=tests/ecosystem/local_nodes.sh
. "$(dirname "$0")/../local_nodes.sh"
# shellcheck source=tests/ecosystem/cni.sh
. "$(dirname "$0")/../cni.sh"

create_cluster
install_cni weave /usr/bin/launch.sh
check_traffic
check_dns_policy
check_webhook_without_node_1
