# hack/package supplies the files and the coxswain_* macros.

# The programs are already stripped, and stripping again would corrupt those that BOLT has rewritten.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: coxswain
Version: %{coxswain_version}
Release: 1
Summary: Kubernetes implementation in Rust
License: Apache-2.0
AutoReqProv: no
Requires: glibc >= %{coxswain_glibc}, libgcc, systemd, iproute, iptables, nftables
Requires: (containerd >= 1.6 or containerd.io >= 1.6 or cri-o)
# RHEL 10 has no package of the CNI plugins. kubeadm checks that they are installed.
Recommends: containernetworking-plugins, kmod, ca-certificates, e2fsprogs, rsync, restic
Suggests: nfs-utils
Conflicts: kubeadm, kubelet

%description
Contains all control-plane and node components, their systemd units, and
kubeadm. No service starts until you run "kubeadm init" or "kubeadm join".
A new package version takes effect when you run "kubeadm upgrade apply".

%install
mkdir -p '%{buildroot}'
cp -al '%{coxswain_tree}/usr' '%{buildroot}'
cp -al '%{coxswain_tree}/lib/systemd' '%{buildroot}/usr/lib'

%post
%include %{coxswain_tree}/DEBIAN/postinst

%preun
# The argument is the number of versions that remain installed.
[ "$1" != 0 ] || set -- remove
%include %{coxswain_tree}/DEBIAN/prerm

%files
%defattr(-, root, root)
/usr/bin/*
/usr/lib/coxswain
/usr/lib/modules-load.d/coxswain.conf
/usr/lib/systemd/system/*
/usr/share/coxswain
/usr/share/doc/coxswain
