//! The standard paths inside a node.

use std::path::{Path, PathBuf};

/// The mount point of the host's root while the node's root is assembled.
pub const HOST: &str = "/.host";
/// The init process creates this file when the root is complete.
pub const READY_FILE: &str = "/run/coxswain-node-ready";
/// The host's directories of programs and libraries. All but `/usr` may be links.
pub const SYSTEM_DIRS: [&str; 5] = ["/usr", "/bin", "/sbin", "/lib", "/lib64"];

/// The default sandbox image of containerd and of every kubelet. Our pause image is imported under this name.
pub const PAUSE_IMAGE: &str = "registry.k8s.io/pause:3.10";

/// containerd's configuration file, relative to the node's directory on the host.
pub const CONTAINERD_CONFIG: &str = "containerd/config.toml";

pub const CNI_BIN: &str = "/opt/cni/bin";
pub const CRI_SOCKET: &str = "/run/containerd/containerd.sock";
/// containerd's directories of downloaded blobs and of unpacked layers, in [`CONTAINERD_ROOT`].
pub const CONTENT_STORE: &str = "io.containerd.content.v1.content";
pub const SNAPSHOTTER: &str = "io.containerd.snapshotter.v1.overlayfs";

/// A directory with a node's state.
#[derive(Clone, Copy)]
pub struct StateDir {
    /// The standard path, at which the node's daemons find it.
    pub path: &'static str,
    /// Its place on the host, relative to the node's directory.
    pub on_host: &'static str,
}

pub const KUBELET: StateDir = StateDir { path: "/var/lib/kubelet", on_host: "kubelet" };
pub const MANIFESTS: StateDir = StateDir { path: "/etc/kubernetes/manifests", on_host: "manifests" };
pub const POD_LOGS: StateDir = StateDir { path: "/var/log/pods", on_host: "pod-logs" };
pub const CONTAINER_LOGS: StateDir = StateDir { path: "/var/log/containers", on_host: "container-logs" };
pub const CONTAINERD_ROOT: StateDir = StateDir { path: "/var/lib/containerd", on_host: "containerd/root" };
pub const CONTAINERD_STATE: StateDir = StateDir { path: "/run/containerd", on_host: "containerd/state" };
pub const REGISTRIES: StateDir = StateDir { path: "/etc/containerd/certs.d", on_host: "certs.d" };
pub const CDI: StateDir = StateDir { path: "/etc/cdi", on_host: "cdi" };
pub const CNI_CONF: StateDir = StateDir { path: "/etc/cni/net.d", on_host: "cni/net.d" };
pub const CNI_STATE: StateDir = StateDir { path: "/var/lib/cni/networks", on_host: "cni/state" };
pub const STATE_DIRS: [StateDir; 10] = [
    KUBELET,
    MANIFESTS,
    POD_LOGS,
    CONTAINER_LOGS,
    CONTAINERD_ROOT,
    CONTAINERD_STATE,
    REGISTRIES,
    CDI,
    CNI_CONF,
    CNI_STATE,
];

/// Whether a host mount at this path would hide the node's own files, or be subject to their garbage collection.
pub fn is_reserved(path: &Path) -> bool {
    let whole = ["/proc", "/sys", "/dev", "/var/run/containerd", "/var/lib/kubelet/pods", HOST].map(Path::new);
    let collected = [CONTAINERD_ROOT, CONTAINERD_STATE, POD_LOGS, CONTAINER_LOGS].map(|dir| Path::new(dir.path));
    let mut trees = whole.into_iter().chain(collected);
    let programs = SYSTEM_DIRS.into_iter().flat_map(|dir| [PathBuf::from(dir), format!("/usr{dir}").into()]);
    let state = STATE_DIRS.iter().filter(|dir| dir.path != MANIFESTS.path).map(|dir| dir.path.into());
    trees.any(|tree| path.starts_with(tree) || tree.starts_with(path))
        || programs.chain(state).any(|dir| dir.starts_with(path))
}

#[cfg(test)]
mod tests {
    use super::is_reserved;

    #[test]
    fn host_mounts_cannot_hide_the_nodes_files_or_be_garbage_collected() {
        for path in ["/", "/etc", "/var/run", "/usr/lib", "/var/log/pods/x", "/var/lib/kubelet/pods/x"] {
            assert!(is_reserved(path.as_ref()), "{path}");
        }
        for path in ["/mnt/src", "/tmp", "/etc/app", "/var/run/docker.sock", "/var/lib/kubelet/seccomp", "/usr/src/app"]
        {
            assert!(!is_reserved(path.as_ref()), "{path}");
        }
    }
}
