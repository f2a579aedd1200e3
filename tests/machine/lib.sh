# shellcheck shell=bash
# Sourced by the tests of release files on an emulated machine with one CPU. They build nothing of Coxswain.
# The machine's changes to its disk are discarded. COXSWAIN_MACHINE names a directory that keeps disks between runs.
set -euo pipefail
# shellcheck source=hack/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../../hack/lib.sh"
need_root
packages mmdebstrap=mmdebstrap mkfs.ext4=e2fsprogs nc.openbsd=netcat-openbsd ip=iproute2
need_kubectl
work="$(mktemp -d /var/tmp/coxswain-machine.XXXXXX)"
mkdir "$work/shared"
qemu=

clean_up() {
    local status=$?
    set +e
    [ "$status" = 0 ] || tail -n 10 "$work/console"
    # To inspect a failure, name an existing file in COXSWAIN_HOLD, and delete it afterwards.
    while [[ $status != 0 && -e ${COXSWAIN_HOLD:-} ]]; do sleep 1; done
    [ -z "$qemu" ] || { kill "$qemu" && wait "$qemu"; }
    rm -rf --one-file-system "$work"
    exit "$status"
}
trap clean_up EXIT

# need_disk ARCHITECTURE COMMAND...: sets $disk to the directory that the command fills, unless it has done so before.
need_disk() {
    disk="${COXSWAIN_MACHINE:-$work}/$1"
    [ ! -e "$disk" ] || return 0
    mkdir -p "$work/new" "${disk%/*}"
    timed "making the machine's disk" unshare --mount "${@:2}" "$work/new"
    mv "$work/new" "$disk"
}

# beside COMMAND...: runs the command in the machine's network, which has no route out.
beside() { nsenter --target "$qemu" --net "$@"; }

# guest SCRIPT: runs a bash script in the machine, for at most 400 seconds of its clock.
guest() {
    local answer
    answer="$(beside nc.openbsd -N -w 3600 172.31.0.14 2222 <<<"$1")" || return
    printf '%s' "${answer%$'\n'*}"
    [ "${answer##*$'\n'}" = 0 ]
}

# await COMMAND...: the command succeeds within ten minutes.
await() {
    local deadline=$((SECONDS + 600))
    while [ "$SECONDS" -lt "$deadline" ] && kill -0 "$qemu"; do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 3
    done
    "$@"
}

# boot CONSOLE QEMU...: starts the machine from $disk, with $work/shared at /mnt.
boot() {
    TMPDIR="$work" unshare --net "${@:2}" -accel tcg -m 4G -nodefaults -display none -serial "file:$work/console" \
        -kernel "$disk/vmlinuz" -initrd "$disk/initrd.img" -append "root=/dev/vda rw console=$1 net.ifnames=0 mitigations=off quiet" \
        -drive "file=$disk/disk,format=raw,if=virtio,snapshot=on" -device virtio-rng-pci \
        -netdev tap,id=net,ifname=emulated,script=no,downscript=no -device virtio-net-pci,netdev=net,romfile= \
        -virtfs "local,path=$work/shared,mount_tag=shared,security_model=none,readonly=on" &
    qemu=$!
    await beside ip link set emulated up
    beside ip address add 172.31.0.1/24 dev emulated
    await guest 'mount -t 9p -o ro,trans=virtio,msize=512000 shared /mnt'
    guest 'test -e /sys/fs/cgroup/cgroup.controllers'
}

kubectl() { beside env -u HTTPS_PROXY -u https_proxy kubectl --kubeconfig "$work/kubeconfig" --cache-dir "$work/cache" "$@"; }

# prints TEXT COMMAND...: the command succeeds, and its output contains the text.
prints() {
    local output
    if output="$("${@:2}" 2>&1)" && [[ $output == *"$1"* ]]; then return; fi
    printf '%s\n' "expected '${*:2}' to succeed and print '$1', but got:" "$output" >&2
    return 1
}

# deploy IMAGE: creates the Deployment and the Service `web`, with a memory limit of 64 MiB.
deploy() {
    kubectl create deployment web --image="$1" --replicas=0
    kubectl set resources deployment web --limits=memory=64Mi
    kubectl scale deployment web --replicas=1
    kubectl create service nodeport web --tcp=80 --node-port=30080
}

# An emulated CPU is too slow for short Leases.
export no_elections='--extra-arg kube-scheduler=--leader-elect=false --extra-arg kube-controller-manager=--leader-elect=false'
