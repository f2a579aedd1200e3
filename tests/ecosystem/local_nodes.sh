# shellcheck shell=bash
# A local cluster of node-1 and node-2 without kube-podnet. kubeadm_hosts.sh has the same functions.
# shellcheck source=tests/ecosystem/lib.sh
. "${checkout:?}/tests/ecosystem/lib.sh"

create_cluster() { start_cluster --nodes 2 --disable podnet; }
on() { coxswain node exec "$@"; }
load_archive() { coxswain image load -; }
stop_node() { coxswain node stop "$1" --grace-period 0; }
remove_cluster() { clean_up; }
