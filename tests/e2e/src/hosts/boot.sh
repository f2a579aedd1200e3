#!/usr/bin/env bash
# Boots a host: a writable layer over DIR/NAME/lower or this machine's files, and systemd as PID 1 of new namespaces.
#   boot.sh DIR NAME CGROUP NETNS
# It ends with that process, and takes its mounts along.
set -euo pipefail
dir="$1" name="$2" cgroup="$3" netns="$4"

if [ $$ != 1 ]; then
    for hierarchy in $(awk '$3 ~ /^cgroup2?$/ { print $2 }' /proc/mounts); do
        mkdir -p "$hierarchy/$cgroup"
        for file in cpuset.cpus cpuset.mems; do
            [ ! -e "$hierarchy/$cgroup/$file" ] || cat "$hierarchy/$file" >"$hierarchy/$cgroup/$file" || true
        done
        echo $$ >"$hierarchy/$cgroup/cgroup.procs"
    done
    exec setpriv --pdeathsig KILL nsenter "--net=/run/netns/$netns" \
        unshare --mount --pid --uts --ipc --cgroup --fork --kill-child bash "$0" "$@" 2>"$dir/$name.log"
fi

hierarchies="$(awk '$3 ~ /^cgroup2?$/ { print $2, $3, $4 }' /proc/mounts)"
root="$dir/$name/root" lower="$(readlink "$dir/$name/lower" || echo /)"
mkdir -p "$dir/$name"/{root,upper,work,containerd}
# A host has nothing of what a power cut would lose here, so it need not wait for the disk.
rm -rf "$dir/$name/work/work"
mount -t overlay host -o "lowerdir=$lower,upperdir=$dir/$name/upper,workdir=$dir/$name/work,volatile" "$root"
cd "$root"
mkdir -p var/lib/containerd mnt/shared
mount --bind "$dir/$name/containerd" var/lib/containerd
mount --bind "$dir/shared" mnt/shared
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t tmpfs tmpfs sys/fs/cgroup
while read -r point type options; do
    mkdir -p ".$point"
    mount -t "$type" -o "$options" "$type" ".$point"
done <<<"$hierarchies"
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty; do cp -a "/dev/$device" dev/; done
# For limited volumes. In a container, systemd leaves this machine's loop devices alone.
mknod -m 600 dev/loop-control c 10 237
for number in {0..63}; do mknod -m 600 "dev/loop$number" b 7 "$number"; done
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx

if [ ! -e etc/booted ]; then
    # Nothing starts that this machine starts, and nothing that would set up the kernel which all share.
    rm -rf {etc,lib}/systemd/system/*.wants etc/{fstab,machine-id,resolv.conf,kubernetes,cni} opt/coxswain var/log/journal
    mkdir -p etc/systemd/system/multi-user.target.wants etc/containerd
    ln -s /lib/systemd/system/systemd-journald.service etc/systemd/system/multi-user.target.wants/
    if [ "$lower" = / ]; then
        ln -s /lib/systemd/system/containerd.service etc/systemd/system/multi-user.target.wants/
        cp "$dir/shared/containerd.toml" etc/containerd/config.toml
    fi
    echo "$name" >etc/hostname
    tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
    touch etc/booted etc/resolv.conf
fi
pivot_root . tmp
umount -l tmp
mount --make-rshared /
# In a container, systemd's arguments stand for the kernel's. Versions 256 and 257 need this one to accept cgroups v1.
exec env -i container=coxswain /lib/systemd/systemd --unit=multi-user.target SYSTEMD_CGROUP_ENABLE_LEGACY_FORCE=1
