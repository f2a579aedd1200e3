# shellcheck shell=bash
# The kubeadm hosts for the files in this directory. Each of those installs one product and checks what it does.
# shellcheck source=tests/ecosystem/kubeadm_hosts.sh
. "${checkout:?}/tests/ecosystem/kubeadm_hosts.sh"
# shellcheck source=tests/ecosystem/cni.sh
. "$checkout/tests/ecosystem/cni.sh"
# shellcheck source=tests/ecosystem/production/helpers.sh
. "$checkout/tests/ecosystem/production/helpers.sh"

# The address at which hosts and pods reach the servers that a case starts.
export outside=172.31.0.1
# Stops those servers, before remove_cluster exits.
servers=()
stop_servers() {
    local status=$?
    [ "${#servers[@]}" = 0 ] || kill "${servers[@]}"
    return "$status"
}
trap 'save_pod_logs; stop_servers; remove_cluster' EXIT

step() { echo "=== $* (after $SECONDS s)"; }
