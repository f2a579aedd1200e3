# shellcheck shell=bash
# A kubeadm cluster without kube-podnet, on systemd hosts that tests/hosts/host runs. Like Debian's, they do not
# forward packets, and their containerd searches only the packaged CNI plugins.
# shellcheck source=tests/ecosystem/lib.sh
. "${checkout:?}/tests/ecosystem/lib.sh"

hosts=(cp-1 node-1 node-2)
host_command=("$checkout/tests/hosts/host" "$work")

# on HOST COMMAND...
on() { "${host_command[@]}" run "$1" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin "${@:2}"; }

# power_on HOST ADDRESS: do not call this in a subshell, because a host is killed when the shell that started it exits.
power_on() {
    "${host_command[@]}" power-on "$1" "$2" &
    "${host_command[@]}" wait "$1" $!
}

# install_release HOST VERSION: puts shared/bin and shared/systemd where the package has them.
install_release() {
    on "$1" sh -ec "mkdir -p /usr/lib/coxswain; cd /usr/lib/coxswain; echo $2 >version
        ln -sf /mnt/shared/bin/kube* /mnt/shared/bin/pause .
        cp --remove-destination /mnt/shared/bin/kubeadm .; ln -sf ../lib/coxswain/kubeadm /usr/bin
        cp /mnt/shared/systemd/* /lib/systemd/system; systemctl daemon-reload"
}

# share_release [PROGRAMS UNITS]: chooses the release that hosts install. The default is the one under test.
share_release() {
    rm -rf shared/{bin,systemd}
    cp -al "${1:-$ours}" shared/bin 2>/dev/null || cp -aT "${1:-$ours}" shared/bin
    cp -r "${2:-$checkout/deploy/systemd}" shared/systemd
}

# boot HOST ADDRESS [VERSION]
boot() {
    power_on "$1" "$2"
    install_release "$1" "${3:-1}"
}

load_base_images() {
    image_archive coxswain.test/pause:3.10 pause /pause | load_archive
    load_archive <"$shared/docker.tar"
}

# boot_hosts [PROGRAMS UNITS]
# shellcheck disable=SC2120 # The arguments are optional.
boot_hosts() {
    local index
    "${host_command[@]}" init "${COXSWAIN_CNI_DIR:-/usr/lib/cni}" --no-forwarding --timeout 90 >/dev/null
    mkdir pause
    share_release "$@"
    # The hosts share this machine's swap and disk.
    echo '{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, failSwapOn: false,
        imageGCHighThresholdPercent: 100, evictionHard: {memory.available: 100Mi}}' >shared/kubeadm.yaml
    for index in "${!hosts[@]}"; do boot "${hosts[index]}" "172.31.0.$((11 + index))"; done
    cp "$ours/pause" pause
    load_base_images
}

join_host() { on "$1" sh -c "$(on cp-1 kubeadm token create --print-join-command)"; }

# init_cluster [FLAG...]
init_cluster() {
    local host
    on cp-1 kubeadm init --config /mnt/shared/kubeadm.yaml "$@"
    for host in "${hosts[@]:1}"; do join_host "$host"; done
    on cp-1 cat /etc/kubernetes/admin.conf >"$KUBECONFIG"
}

create_cluster() {
    boot_hosts
    init_cluster --skip-phases addon/kube-podnet
}

load_archive() {
    local host
    cat >shared/image.tar
    for host in "${hosts[@]}"; do on "$host" ctr --namespace k8s.io images import /mnt/shared/image.tar; done
}

stop_node() { "${host_command[@]}" power-off "$1"; }

# Cuts the power of all hosts, without a shutdown, and starts them again.
power_cycle() {
    local host index
    for host in "${hosts[@]}"; do stop_node "$host"; done
    for index in "${!hosts[@]}"; do power_on "${hosts[index]}" "172.31.0.$((11 + index))"; done
}

remove_cluster() {
    local status=$?
    if [ -d "$work/.hosts" ]; then
        "${host_command[@]}" journals "$logs/$(basename "$0" .sh)."
        "${host_command[@]}" remove || status=$?
    fi
    rm -rf --one-file-system "$work"
    exit "$status"
}
