#!/usr/bin/env bash
# Installs a package on one systemd host, and measures it idle and with the production stack. `hack/bench host` starts
# this in new network and mount namespaces.
#   run.sh PACKAGE SECONDS SETTLE_SECONDS [idle | stack]
package="$1" seconds="$2" settle="$3" only="${4:-}"
# Only results go to the standard output.
exec 3>&1 >&2
# shellcheck source=tests/ecosystem/production/common.sh
. "${checkout:?run this through hack/bench host}/tests/ecosystem/production/common.sh"
for product in cert_manager flux kyverno monitoring postgres velero; do
    # shellcheck source=/dev/null
    . "$checkout/tests/ecosystem/production/$product.sh"
done

host=node-1 hosts=(node-1) disk="$work/node-1"
export image_hosts=node-1 database_anti_affinity=preferred

# The parts of the stack, in the order of installation. The pod network stays kube-podnet, so Calico is not among them.
parts=(cert_manager kyverno monitoring flux postgres velero)
# The files that each part reads from $addons.
declare -A needs=(
    [cert_manager]="charts/cert-manager $(echo bin/cert-manager-{controller,webhook,cainjector,startupapicheck})"
    [kyverno]='charts/kyverno bin/kyverno bin/kyverno-init'
    [flux]="flux $(echo bin/{source,kustomize,helm}-controller)"
    [postgres]='cloudnative-pg/manifest.yaml bin/cloudnative-pg debian/postgresql'
    [velero]='bin/velero bin/velero-restore-helper bin/velero-plugin-for-aws bin/minio'
    [plain_prometheus]=bin/prometheus
    [crds]=crds
)
# The chart's webhook gets its certificate from cert-manager.
needs[monitoring]="${needs[cert_manager]} charts/kube-prometheus-stack bin/kube-state-metrics
    $(echo bin/prometheus-{operator,config-reloader} debian/prometheus{,-alertmanager,-node-exporter})"

# Unlike the disk of `host disk`, this one has a journal and barriers, like a default installation. It is initialized
# at once, because ext4 would otherwise do so during the measurement.
create_disk() {
    mkdir "$disk"
    truncate -s 30G disk.img
    mkfs.ext4 -q -b 4096 -E lazy_itable_init=0,lazy_journal_init=0 disk.img
    mount -o loop disk.img "$disk"
    rm disk.img
}

# A host's root file system ignores syncs, so /var is mounted directly from the disk. The journal is persistent, as on
# Debian and Ubuntu.
mount_var() {
    mkdir -p "$disk"/var/{lib/containerd,log/journal,cache}
    mkdir -m 1777 "$disk/var/tmp"
    ln -s /run "$disk/var/run"
    on "$host" sh -ec "mkdir /mnt/disk; mount $(findmnt -no SOURCE "$disk") /mnt/disk; mount --make-private /mnt/disk
        mount --bind /var/lib/containerd /mnt/disk/var/lib/containerd; mount --rbind /mnt/disk/var /var
        journalctl --flush"
}

create_node() {
    local flags=() copy="/mnt/shared/${package##*/}"
    cgroup="$("${host_command[@]}" init "${COXSWAIN_CNI_DIR:?}" --no-forwarding --timeout 90)$host"
    create_disk
    power_on "$host" 172.31.0.11
    cp "$package" "$checkout/deploy/install.sh" shared
    [ ! -e "$package.sha256" ] || cp "$package.sha256" shared
    case "$package" in
        *.deb) on "$host" dpkg --install "$copy" ;;
        *) on "$host" sh /mnt/shared/install.sh --prefix /usr --node "$copy" ;;
    esac
    mount_var
    # The host shares this machine's swap.
    if [ "$(wc -l </proc/swaps)" -gt 1 ]; then
        echo '{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, failSwapOn: false}' >shared/kubeadm.yaml
        flags=(--config /mnt/shared/kubeadm.yaml)
    fi
    on "$host" kubeadm init "${flags[@]}" >/dev/null
    on "$host" cat /etc/kubernetes/admin.conf >"$KUBECONFIG"
    kubectl wait node "$host" --for=condition=Ready --timeout=5m
}

# measure LOAD
measure() {
    step "$1: settling for $settle s, then measuring for $seconds s"
    # Backups run twice a day. One that fell into the window would be extrapolated to many more.
    on "$host" systemctl stop kube-backup.timer
    sleep "$settle"
    TMPDIR="$work" setpriv --pdeathsig TERM python3 -B "$checkout/tests/hosts/bench/measure.py" \
        "$1" "$seconds" "$cgroup" "$disk" "${host_command[@]}" run "$host" >&3
    "${host_command[@]}" journals "$logs/$1."
}

# is_available PART: reports the part as skipped if files are missing.
is_available() {
    local file missing=()
    for file in ${needs[$1]}; do [ -e "$addons/$file" ] || missing+=("$file"); done
    [ "${#missing[@]}" != 0 ] || return 0
    jq -cn --arg part "$1" --args '{load: "stack", skipped: $part, missing: $ARGS.positional}' "${missing[@]}" >&3
    return 1
}

expose_metrics() {
    on "$host" kubeadm config print current | sed '/^kind: ClusterConfiguration/a monitoring: true' >shared/monitoring.yaml
    on "$host" kubeadm upgrade apply --config /mnt/shared/monitoring.yaml
}

install_plain_prometheus() {
    program_image coxswain.test/prometheus:1 prometheus
    kubectl apply -f "$checkout/tests/hosts/bench/prometheus.yaml"
    kubectl rollout status deployment prometheus --timeout=10m
}

# Keeps the CRDs that another part has installed.
install_crds() {
    local file
    for file in "$addons"/crds/*.yaml; do kubectl get -f "$file" >/dev/null 2>&1 || kubectl create -f "$file"; done
}

install_stack() {
    local part
    kubectl taint node "$host" node-role.kubernetes.io/control-plane-
    load_archive <"$shared/docker.tar"
    for part in "${available[@]}"; do
        step "installing $part"
        case "$part" in
            monitoring) expose_metrics ;;
            velero)
                start_minio
                load_velero_images
                ;;
        esac
        "install_$part"
    done
    patiently all_pods_are_ready
    jq -cn --args '{load: "stack", installed: $ARGS.positional}' "${available[@]}" >&3
}

available=()
if [ "$only" != idle ]; then
    for part in "${parts[@]}"; do
        if is_available "$part"; then available+=("$part"); fi
    done
    # These two need no compiled programs, and stand in for missing parts.
    if [[ " ${available[*]} " != *' monitoring '* ]] && is_available plain_prometheus; then available+=(plain_prometheus); fi
    [ ! -d "$addons/crds" ] || available+=(crds)
    [[ $only != stack || ${#available[@]} != 0 ]] || fail 'no part of the stack is available: pass --programs DIR'
fi
step "installing ${package##*/}"
create_node
[ "$only" = stack ] || measure idle
if [ "${#available[@]}" != 0 ]; then
    install_stack
    measure stack
fi
