//! Preflight on a kernel that lacks features. Files in the host stand in for what such a kernel would show.

use super::founding::{CONFIGURATION, INIT};
use super::machines::Hosts;
use crate::cluster::contains;

/// Runs a command that sees a kernel without `cls_bpf` and the memory controller.
fn on_lacking_kernel(command: &str) -> String {
    format!(
        r##"unshare --mount bash -euc '
        for dir in /sys/module /sys/fs/cgroup /boot; do mount -t tmpfs none $dir; done
        [ ! -d /lib/modules ] || mount -t tmpfs none /lib/modules
        [ ! -e /proc/config.gz ] || mount --bind /dev/null /proc/config.gz
        echo "# CONFIG_NET_CLS_BPF is not set" >/boot/config-$(uname -r)
        echo cpu pids >/sys/fs/cgroup/cgroup.controllers
        {command}'"##
    )
}

pub fn installer_preflight_names_missing_kernel_features(h: &Hosts) -> anyhow::Result<()> {
    const FOUND: &[&str] = &["the kernel lacks cls_bpf:", "memory cgroup", "cgroup_enable=memory"];
    h.clear()?;
    h.package("1")?;
    h.provision("cp-1")?;
    std::fs::write(h.shared().join("kubeadm.yaml"), CONFIGURATION)?;
    contains(&h.refused("cp-1", &on_lacking_kernel(INIT))?, FOUND)?;
    h.sh("cp-1", &on_lacking_kernel(&format!("{INIT} phase preflight --ignore-preflight-errors SystemVerification")))?;
    h.sh("cp-1", INIT)?;
    contains(&h.refused("cp-1", &on_lacking_kernel("kubeadm upgrade apply"))?, FOUND)?;
    h.sh("cp-1", "test ! -e /var/lib/kubeadm/snapshots")?;
    h.sh("cp-1", &on_lacking_kernel("kubeadm upgrade apply --dry-run --skip-phases preflight")).map(drop)
}
