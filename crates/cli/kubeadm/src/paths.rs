//! The paths on a host. They match upstream's wherever those exist.

use std::path::{Path, PathBuf};

pub const ETC: &str = "/etc/kubernetes";
pub const PKI: &str = "/etc/kubernetes/pki";
pub const CA: &str = "/etc/kubernetes/pki/ca.crt";
pub const ENCRYPTION: &str = "/etc/kubernetes/encryption.yaml";
/// The manifests that are kept applied.
pub const APPLY: &str = "/etc/kubernetes/apply";
pub const AUDIT_LOG: &str = "/var/log/kubernetes/audit.log";
pub const CONTROLLER_MANAGER: &str = "/var/lib/kube-controller-manager";
/// The store's `--initial-cluster` flags, which have no effect once it has data.
pub const STORE_MEMBERS: &str = "/etc/kubernetes/kube-store.env";
/// The digest of the backup whose restore is unfinished.
pub const RESTORE_MARKER: &str = "/etc/kubernetes/restoring";
/// Exists on a control-plane node whose cluster was recovered without it. The units have a condition on it.
pub const FENCED_MARKER: &str = "/etc/kubernetes/superseded";
/// When this node's store member was stopped or had no quorum.
pub const STORE_DOWNTIMES: &str = "/etc/kubernetes/store-downtimes";
pub const SCHEDULER_DECISIONS: &str = "/var/lib/kube-scheduler";
pub const STORE: &str = "/var/lib/kube-store";
pub const KUBELET: &str = "/var/lib/kubelet";
pub const SNAPSHOTS: &str = "/var/lib/kubeadm/snapshots";
/// The directory of scheduled backups.
pub const BACKUPS: &str = "/var/lib/kubeadm/backups";
/// Image archives that the node imports.
pub const IMAGES: &str = "/var/lib/kubeadm/images";
/// Downloaded or copied Gateway API CRDs.
pub const GATEWAY_API: &str = "/var/lib/kubeadm/gateway-api";
pub const RELEASES: &str = "/opt/coxswain";
/// The upstream name servers of systemd-resolved, whose loopback address is unreachable from a pod.
pub const SYSTEMD_RESOLV_CONF: &str = "/run/systemd/resolve/resolv.conf";
/// Which of the node's addresses the user specified. The `reset` of every release removes it with the releases.
pub const ADDRESSES: &str = "/opt/coxswain/addresses.json";
/// The digest of the `init` or `join` command that last finished.
pub const SETUP_COMMAND: &str = "/opt/coxswain/setup-command";
/// The kubelet writes this file to lengthen a shutdown.
pub const LOGIND_DROP_IN: &str = "/etc/systemd/logind.conf.d/99-kubelet.conf";
/// Links to releases.
pub const CURRENT: &str = "/opt/coxswain/current";
pub const PREVIOUS: &str = "/opt/coxswain/previous";
/// The link to the release that an unfinished upgrade or rollback started from.
pub const UPGRADE_ORIGIN_LINK: &str = "/opt/coxswain/left";

pub fn etc(file: &str) -> PathBuf {
    Path::new(ETC).join(file)
}

/// The files in [`ETC`] that record deferred writes, in the order in which those are repeated.
pub const DEFERRED_WRITES: [&str; 6] = [
    "deferred-restored-config.json",
    "deferred-config.json",
    "deferred-config-format.json",
    "deferred-server-address.json",
    "deferred-node-labels.json",
    "deferred-addons.json",
];
