#!/usr/bin/env bash
# software: Flannel 0.20.2, kubeadm hosts
# checks: Cross-node traffic, Services, DNS, `doctor`, a webhook with node-1 stopped
# needs: flannel/manifest.yaml flannel/root
# shellcheck source=tests/ecosystem/kubeadm_hosts.sh
. "$(dirname "$0")/../kubeadm_hosts.sh"
# shellcheck source=tests/ecosystem/cni.sh
. "$(dirname "$0")/../cni.sh"

create_cluster
install_cni flannel
check_traffic
check_webhook_without_node_1

# doctor finds what stops the plugin, and an upgrade repairs it.
on node-2 sh -ec 'sysctl -w net.ipv4.ip_forward=0; cp /mnt/shared/containerd.toml /etc/containerd/config.toml
    systemctl restart containerd'
refuses 'net.ipv4.ip_forward must be 1' on node-2 kubeadm doctor
eventually refuses 'needs flannel, which the runtime does not find' on node-2 kubeadm doctor
on node-2 kubeadm upgrade node
eventually on node-2 kubeadm doctor
on node-2 kubeadm reset --force
on node-2 cmp /mnt/shared/containerd.toml /etc/containerd/config.toml
