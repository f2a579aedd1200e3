//! The configuration files of a node's containerd, kubelet and resolver.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Context;
use host_setup::files::{self, PRIVATE, PUBLIC_MODE};

use crate::cluster::{Cluster, DNS_SERVICE_ADDRESS, Node, TEST_REGISTRY};
use crate::config::{BuiltIn, NodeSettings};
use crate::node_layout::{self, CNI_BIN, CNI_CONF, CONTAINERD_CONFIG, CRI_SOCKET, PAUSE_IMAGE, REGISTRIES};
use crate::{crun, node_programs, registries};

/// Disables disk-based image garbage collection and eviction. The node shares the host's disk, whose usage says nothing
/// about the node.
const EVICTION_SETTINGS: &str = "imageGCHighThresholdPercent: 100
evictionHard:
  memory.available: 100Mi
  nodefs.available: 0%
  nodefs.inodesFree: 0%
  imagefs.available: 0%
  imagefs.inodesFree: 0%
";

/// Creates a node's directories, and writes configuration files that refer to the paths inside the node.
pub fn write(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    for dir in node_layout::STATE_DIRS.map(|dir| node.dir.join(dir.on_host)) {
        fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
    }
    if !cluster.has(BuiltIn::Podnet) {
        files::remove(node.dir.join(CNI_CONF.on_host).join("+coxswain.conflist"))?;
        files::remove(node.dir.join(CNI_CONF.on_host).join("10-coxswain.conflist"))?;
    }
    write_registries(cluster, &node.dir.join(REGISTRIES.on_host))?;
    let config = render_containerd_config(node) + &registries::auth_toml(&cluster.settings.registries);
    files::write_if_changed(&node.dir.join(CONTAINERD_CONFIG), &config, PRIVATE)?;
    let (mut config, overrides) = (kubelet(cluster, node), NodeSettings::load(&cluster.dir)?.kubelet_config);
    if !overrides.is_empty() {
        let mut fields: serde_json::Map<_, _> = daemon::config::yaml(&config)?;
        fields.extend(overrides);
        config = serde_json::to_string_pretty(&fields)?;
    }
    files::write_if_changed(&node.dir.join("kubelet.yaml"), &config, PUBLIC_MODE).map(drop)
}

/// Writes containerd's `certs.d`. Entries that the user added by hand stay.
fn write_registries(cluster: &Cluster, dir: &Path) -> anyhow::Result<()> {
    let all = &cluster.settings.registries;
    let test_mirror = format!("[host.\"http://{TEST_REGISTRY}\"]\n  capabilities = [\"pull\", \"resolve\"]\n");
    for entry in fs::read_dir(dir)?.flatten() {
        let text = fs::read_to_string(entry.path().join("hosts.toml")).unwrap_or_default();
        let is_unused =
            text.starts_with(registries::HEADER) && !all.contains_key(&*entry.file_name().to_string_lossy());
        if is_unused || (text == test_mirror && !cluster.test_registry) {
            if text.contains(&format!("../{}/ca.crt", entry.file_name().display())) {
                files::remove(entry.path().join("ca.crt"))?;
            }
            files::remove(entry.path().join("hosts.toml"))?;
            // This fails if the user has added files, such as a client key.
            let _ = fs::remove_dir(entry.path());
        }
    }
    if cluster.test_registry && !dir.join("_default/hosts.toml").exists() {
        files::write_if_changed(&dir.join("_default/hosts.toml"), &test_mirror, PUBLIC_MODE)?;
    }
    for (host, registry) in all {
        files::write_if_changed(&dir.join(host).join("hosts.toml"), &registries::hosts_toml(host, all), PUBLIC_MODE)?;
        if let Some(ca) = &registry.ca_file {
            files::write_if_changed(&dir.join(host).join("ca.crt"), &files::text(ca)?, PUBLIC_MODE)?;
        }
    }
    Ok(())
}

/// Derives a node's `resolv.conf` from the host's.
///
/// The name server is kube-dns, which runs on the host and follows the host's resolvers. A node could not reach one on
/// the host's loopback interface, such as systemd-resolved, and would keep one from a network that the host has left.
pub(crate) fn resolv_conf(host: &str, kube_dns: Ipv4Addr) -> String {
    let settings = host.lines().filter(|line| line.starts_with(char::is_alphabetic) && !line.starts_with("nameserver"));
    format!("nameserver {kube_dns}\n{}", String::from_iter(settings.flat_map(|line| [line, "\n"])))
}

/// Whether a process has `CAP_SYS_RESOURCE` in the initial user namespace, given its files in `/proc`.
fn can_lower_oom_scores(status: &str, uid_map: &str) -> bool {
    const CAP_SYS_RESOURCE: u64 = 1 << 24;
    let effective = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    // A kernel without user namespaces has no map.
    let is_initial = uid_map.is_empty() || uid_map.split_whitespace().eq(["0", "0", "4294967295"]);
    is_initial && effective.is_some_and(|set| set & CAP_SYS_RESOURCE != 0)
}

fn render_containerd_config(node: &Node) -> String {
    let [root, state, cdi, cni_conf, registries] =
        [node_layout::CONTAINERD_ROOT, node_layout::CONTAINERD_STATE, node_layout::CDI, CNI_CONF, REGISTRIES]
            .map(|dir| dir.path);
    let shim = node_programs::runtime_dir(node).map(|dir| dir.join("containerd-shim-runc-v2")).unwrap_or_default();
    let (shim, binary) = (shim.display(), if crun::is_selected(node) { "crun" } else { "runc" });
    let [status, uid_map] =
        ["/proc/self/status", "/proc/self/uid_map"].map(|path| fs::read_to_string(path).unwrap_or_default());
    let restricts_oom_scores = !can_lower_oom_scores(&status, &uid_map);
    format!(
        r#"version = 2
root = "{root}"
state = "{state}"
disabled_plugins = [
  "io.containerd.internal.v1.opt",
  "io.containerd.internal.v1.tracing",
  "io.containerd.snapshotter.v1.aufs",
  "io.containerd.snapshotter.v1.btrfs",
  "io.containerd.snapshotter.v1.devmapper",
  "io.containerd.snapshotter.v1.zfs",
  "io.containerd.tracing.processor.v1.otlp",
]

[grpc]
  address = "{CRI_SOCKET}"

[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{PAUSE_IMAGE}"
  stream_server_address = "127.0.0.1"
  stream_server_port = "0"
  netns_mounts_under_state_dir = false
  # Where the host may not lower OOM scores (in a container itself), sandboxes would fail to start.
  restrict_oom_score_adj = {restricts_oom_scores}
  # From 1.7 on.
  enable_cdi = true
  cdi_spec_dirs = ["{cdi}", "/var/run/cdi"]

  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "{CNI_BIN}"
    conf_dir = "{cni_conf}"

  [plugins."io.containerd.grpc.v1.cri".registry]
    config_path = "{registries}"

  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
    runtime_path = "{shim}"

    [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
      Root = "{state}/runc"
      BinaryName = "{binary}"
"#
    )
}

/// The kubelet's configuration file: the fields that kubeadm sets too, and those for a node that shares its host.
fn kubelet(cluster: &Cluster, node: &Node) -> String {
    let (address, dns, endpoint) = (node.address, DNS_SERVICE_ADDRESS, format!("unix://{CRI_SOCKET}"));
    let manifests = node_layout::MANIFESTS.path.as_ref();
    let shared = cluster.flags().kubelet_configuration(&node.name, address.into(), dns.into(), &endpoint, manifests);
    format!(
        "apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
{shared}port: 10250
healthzBindAddress: {address}
healthzPort: 10248
cgroupDriver: cgroupfs
cgroupRoot: /{cgroup}
podLogsDir: {pod_logs}
containerLogLinksDir: {container_logs}
failSwapOn: false
{EVICTION_SETTINGS}",
        shared = host_setup::yaml::render(&shared),
        cgroup = node.cgroup,
        pod_logs = node_layout::POD_LOGS.path,
        container_logs = node_layout::CONTAINER_LOGS.path,
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn nodes_resolve_names_through_kube_dns() {
        let of = |host: &str| super::resolv_conf(host, [172, 30, 0, 1].into());
        assert_eq!(of("# stub\nnameserver 127.0.0.53\nsearch corp\n"), "nameserver 172.30.0.1\nsearch corp\n");
        for host in ["", "nameserver ::1", "nameserver fe80::1%eth0", "nameserver 192.0.2.1\n"] {
            assert_eq!(of(host), "nameserver 172.30.0.1\n", "{host}");
        }
    }

    #[test]
    fn oom_scores_are_restricted_only_without_cap_sys_resource() {
        let can = |set: &str, map| super::can_lower_oom_scores(&format!("CapInh:\t0\nCapEff:\t{set}\n"), map);
        assert!(can("000001ffffffffff", "  0   0 4294967295\n"));
        assert!(!can("000001fffeffffff", "  0   0 4294967295\n"));
        assert!(!can("000001ffffffffff", "  0 100000 65536\n"));
    }

    #[test]
    fn removing_a_registry_keeps_the_users_files() -> anyhow::Result<()> {
        let (dir, mut cluster) = (tempfile::tempdir()?, super::Cluster::default());
        cluster.settings.registries = ["a.test", "b.test"].map(|host| (host.to_owned(), Default::default())).into();
        super::write_registries(&cluster, dir.path())?;
        std::fs::write(dir.path().join("a.test/client.key"), "")?;
        super::write_registries(&super::Cluster::default(), dir.path())?;
        let exists = ["a.test/client.key", "a.test/hosts.toml", "b.test"].map(|path| dir.path().join(path).exists());
        assert_eq!(exists, [true, false, false]);
        Ok(())
    }
}
