#!/bin/sh
# Stands in for each program in Calico's images, and fails if the node lacks something that the program relies on.
set -eux
export PATH=/bin

on_node() { nsenter -m/nodeproc/1/ns/mnt /usr/bin/nsenter --target 1 --cgroup "$@"; }

case "${0##*/} ${1:-}" in
    'calico-ipam -upgrade') test -w /var/lib/cni/networks ;;
    'install ')
        cp /plugin /host/opt/cni/bin/calico
        echo "$CNI_NETWORK_CONFIG" | sed "s/__KUBERNETES_NODE_NAME__/$KUBERNETES_NODE_NAME/; s/__CNI_MTU__/$CNI_MTU/" \
            >"/host/etc/cni/net.d/$CNI_CONF_NAME"
        ;;
    'calico-node -init')
        # PID 1 must be the node's, not that of the machine that runs it.
        test "$(cat /nodeproc/1/root/etc/hostname)" = "$(hostname)"
        grep ' /sys/fs/bpf bpf ' /proc/mounts || mount -t bpf bpf /sys/fs/bpf
        mkdir -p /var/run/calico/cgroup
        on_node /bin/mount -t cgroup2 none /run/calico/cgroup
        ;;
    'calico-node ')
        grep ' /sys/fs/bpf bpf ' /proc/mounts
        test -e /var/run/calico/cgroup/cgroup.procs
        test -f /run/xtables.lock
        test "$(hostname)" = "$NODENAME"
        echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/netfilter/nf_conntrack_acct
        cp /var/run/secrets/kubernetes.io/serviceaccount/token /var/run/secrets/kubernetes.io/serviceaccount/ca.crt /var/run/calico
        echo "https://$KUBERNETES_SERVICE_HOST:$KUBERNETES_SERVICE_PORT" >/var/run/calico/server
        echo "$NODENAME" >/var/lib/calico/nodename
        exec sleep infinity
        ;;
    'calico-node -shutdown') ;;
    'calico-node '*) test -s /var/lib/calico/nodename ;;
    'kube-controllers ') exec sleep infinity ;;
    'check-status '*) nc -w 3 "$KUBERNETES_SERVICE_HOST" "$KUBERNETES_SERVICE_PORT" </dev/null ;;
    *) exit 2 ;;
esac
