#!/usr/bin/env bash
# Makes the disk of a machine: Debian 12 from its packages, and ours with what that depends on.
#   disk.sh PACKAGE DIR    PACKAGE may be empty
# Leaves disk, vmlinuz and initrd.img in DIR.
set -euo pipefail
package="${1:+$(realpath "$1")}" dir="$2" root="$2/root"

mirror="$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -m1 '/debian/$')"
# SELinux is inactive unless a case boots the machine with it.
mmdebstrap --quiet --variant=apt --hook-dir=/usr/share/mmdebstrap/hooks/file-mirror-automount \
    --include="linux-image-amd64,systemd-sysv,udev,dbus,kmod,apparmor,procps,nfs-kernel-server,docker.io,systemd-resolved,busybox-static" \
    ${package:+"--include=$package" "--include=tcpdump,selinux-policy-default,policycoreutils,e2fsprogs,postgresql-15"} \
    bookworm "$root" "deb $mirror bookworm main"
cd "$root"
cp "$(realpath "$(command -v kubectl)")" usr/local/bin/kubectl
echo node-1 >etc/hostname
printf '127.0.0.1 localhost node-1 node-2\n' >etc/hosts
rm -f etc/resolv.conf && : >etc/resolv.conf
[ -z "$package" ] || cp "$dir"/coxswain-*.tar.gz* root
# Only the local-cluster case starts these.
chroot . systemctl --quiet disable docker.service docker.socket
chroot . systemctl --quiet mask systemd-resolved postgresql
cat >etc/systemd/network/eth0.network <<'END'
[Match]
Name=eth0
[Network]
Address=172.31.0.14/24
Gateway=172.31.0.1
END
# A second machine boots from a copy of this disk.
sed '/^Name=/a KernelCommandLine=systemd.hostname=node-2
s/0.14/0.15/' etc/systemd/network/eth0.network >etc/systemd/network/0-node-2.network

# The test's way in: a script is read from a connection, and its exit code is the last line of the answer.
cat >etc/systemd/system/script.socket <<'END'
[Socket]
ListenStream=2222
Accept=yes
[Install]
WantedBy=multi-user.target
END
cat >etc/systemd/system/script@.service <<'END'
[Service]
Environment=KUBECONFIG=/etc/kubernetes/admin.conf HOME=/root
StandardInput=socket
ExecStart=-/bin/bash -c 'timeout 400 bash -euo pipefail -c "$$(cat)" 2>&1; printf "\\n%%s" $$?'
END
chroot . systemctl --quiet enable systemd-networkd script.socket

[ -z "$package" ] || unshare --mount --root=. --mount-proc setfiles -F /etc/selinux/default/contexts/files/file_contexts /

cp -L vmlinuz initrd.img "$dir"
cd "$dir"
mkfs.ext4 -q -d "$root" disk 8G >/dev/null
rm -rf --one-file-system "$root"
