//! The record of a local cluster, and the names, addresses and paths that are derived from it.

pub(crate) mod format;
mod ipv6;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use host_setup::{certs, daemon_flags};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::config::{BuiltIn, Config, Proxy};
use crate::ports::Ports;
use crate::switches::AddonSwitches;
pub use crate::topology::{MAX_NODES, SERVICE_CIDR, Store};
use crate::{host, names};

pub(crate) const SERVICE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);
pub(crate) const DNS_SERVICE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);
pub(crate) const DOMAIN: &str = "cluster.local";
/// The address inside each node at which `hack/up` serves the test images.
pub const TEST_REGISTRY: &str = "127.0.0.1:5000";
/// The number of clusters with nodes that one host can have.
pub(crate) const MAX_CLUSTERS: u8 = 64;
pub(crate) const RECORD_FILE: &str = "cluster.json";
/// The format of the cluster directory. In version 1, nodes shared the host's filesystem.
pub(crate) const FORMAT_VERSION: u32 = 2;
/// How long a command waits for another command, or the supervisor, to release the cluster.
const LOCK_DEADLINE: Duration = Duration::from_secs(15);
const LOCK_POLL: Duration = Duration::from_millis(10);

/// The contents of `cluster.json`. Format version 1 has only the first four fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Distinguishes the bridges, namespaces and cgroups of clusters on one host.
    pub index: u8,
    /// The highest node number, or 0 in a control-plane-only cluster.
    pub nodes: u8,
    #[serde(default)]
    pub store: Store,
    /// The value of `net.ipv4.ip_forward` before any cluster was started.
    pub ip_forward: String,
    /// The record's format: see `cluster/format.rs`. It is `None` in format version 1.
    pub version: Option<u32>,
    #[serde(default)]
    pub name: String,
    #[serde(default)]
    pub removed_nodes: BTreeSet<u8>,
    #[serde(default)]
    pub hollow_nodes: u16,
    /// Whether `up` created the directory, so that `down --wipe` may delete it.
    #[serde(default)]
    pub created_dir: bool,
    pub node_subnet: Option<Ipv4Net>,
    pub pod_subnet: Option<Ipv4Net>,
    /// Whether nodes, pods and Services also have IPv6 addresses.
    #[serde(default)]
    pub dual_stack: bool,
    /// The ports of a control-plane-only cluster.
    pub free_ports: Option<Ports>,
    /// The path of the volumes directory inside nodes. PersistentVolumes refer to it, so it stays if the cluster moves.
    pub volumes: Option<PathBuf>,
    /// The host paths that volumes used in format version 1. They stay mounted in every node.
    #[serde(default)]
    pub legacy_host_paths: BTreeSet<PathBuf>,
    /// The directory of the binaries that the cluster was last started with.
    #[serde(default)]
    pub bin: PathBuf,
    /// The proxy variables that the cluster was last started with.
    #[serde(default)]
    pub environment_proxy: Proxy,
    /// Whether nodes pull the test images of `hack/up`.
    #[serde(default)]
    pub test_registry: bool,
    /// The settings that can change while the cluster is stopped.
    #[serde(default)]
    pub settings: Config,
    #[serde(skip)]
    pub dir: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    pub address: Ipv4Addr,
    pub netns: String,
    /// The host's end of the node's veth pair.
    pub link: String,
    pub dir: PathBuf,
    /// The node's directory in every cgroup hierarchy.
    pub cgroup: String,
}

impl Node {
    /// The number in the node's name.
    pub(crate) fn number(&self) -> u8 {
        self.name.strip_prefix("node-").and_then(|number| number.parse().ok()).unwrap_or_default()
    }

    /// The name of one of the node's units, such as `node-1.kubelet`.
    pub fn unit_name(&self, component: &str) -> String {
        format!("{}.{component}", self.name)
    }

    /// The path at which the host reaches the node's containerd.
    pub fn containerd_socket(&self) -> PathBuf {
        self.dir.join("containerd/containerd.sock")
    }
}

impl Cluster {
    /// Reads the record in a directory, if there is one. Fails if it is corrupt, too new, or another user's.
    pub fn load(dir: &Path) -> anyhow::Result<Option<Self>> {
        let (path, shown) = (dir.join(RECORD_FILE), dir.display());
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                bail!("permission denied for {shown}; use sudo if the cluster was created with sudo")
            }
            read => read.with_context(|| format!("failed to read {}", path.display()))?,
        };
        // The record names programs to run and processes to stop, so root must not trust another user's.
        let owner = path.metadata()?.uid();
        let is_trusted = owner == 0 || owner == nix::unistd::geteuid().as_raw();
        ensure!(is_trusted, "the cluster in {shown} belongs to user ID {owner}; run the command as that user");
        let corrupt = || format!("{} is not a valid cluster record; restore it, or use another --dir", path.display());
        let record: serde_json::Value = serde_json::from_str(&text).with_context(corrupt)?;
        let is_known = record["version"].as_u64().is_none_or(format::is_known_format);
        ensure!(is_known, "the cluster in {shown} was written by a newer release; upgrade Coxswain");
        let mut cluster: Self = serde_json::from_value(record).with_context(corrupt)?;
        ensure!(cluster.index < MAX_CLUSTERS && cluster.nodes <= MAX_NODES, corrupt());
        for (daemon, arguments) in &mut cluster.settings.extra_args {
            host_setup::migrate_settings::arguments(daemon, arguments);
        }
        cluster.dir = dir.canonicalize().with_context(|| format!("failed to resolve {shown}"))?;
        if cluster.name.is_empty() {
            cluster.name = names::name_for(&cluster.dir);
        }
        Ok(Some(cluster))
    }

    /// Writes the record atomically. Only its owner can read it, because it may contain registry credentials.
    pub fn save(&self) -> anyhow::Result<()> {
        let text = serde_json::to_string_pretty(self).context("failed to encode the cluster record")?;
        host_setup::files::write(&self.dir.join(RECORD_FILE), &text, host_setup::files::PRIVATE)
    }

    /// Locks the cluster in a directory until the returned file is dropped. Waits briefly if it is locked.
    pub fn lock(dir: &Path) -> anyhow::Result<fs::File> {
        let started = Instant::now();
        while started.elapsed() < LOCK_DEADLINE {
            match Self::try_lock(dir)? {
                Some(lock) => return Ok(lock),
                None => std::thread::sleep(LOCK_POLL),
            }
        }
        bail!("another command is changing the cluster in {}; try again when it has finished", dir.display())
    }

    /// Like [`Self::lock`], but returns `None` at once if the cluster is locked.
    pub(crate) fn try_lock(dir: &Path) -> anyhow::Result<Option<fs::File>> {
        let path = dir.join("lock");
        let failed = || format!("failed to lock {}", path.display());
        let file = fs::File::options().create(true).append(true).mode(0o600).open(&path).with_context(failed)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(fs::TryLockError::WouldBlock) => Ok(None),
            Err(fs::TryLockError::Error(error)) => Err(error).with_context(failed),
        }
    }

    /// Whether the directory is still in format version 1.
    pub(crate) fn is_legacy(&self) -> bool {
        self.version.is_none()
    }

    /// False for a control-plane-only cluster.
    pub(crate) fn has_nodes(&self) -> bool {
        self.nodes > 0
    }

    /// Whether a built-in is enabled. A cluster that an earlier release ran without kube-podnet has no load balancer.
    pub fn has(&self, built_in: BuiltIn) -> bool {
        match built_in {
            BuiltIn::Proxy => !AddonSwitches::load(&self.dir).no_proxy,
            _ if self.settings.disable.contains(&built_in) => false,
            BuiltIn::LoadBalancer => self.has(BuiltIn::Podnet) || AddonSwitches::load(&self.dir).load_balancer,
            _ => true,
        }
    }

    /// Whether Traefik serves Ingresses and the Gateway API.
    pub(crate) fn has_ingress(&self) -> bool {
        AddonSwitches::load(&self.dir).ingress
    }

    /// Whether cluster DNS runs as pods.
    pub(crate) fn has_dns_pods(&self) -> bool {
        self.has(BuiltIn::Dns) && AddonSwitches::load(&self.dir).dns_pods
    }

    /// A `coxswain` command line for this cluster, for use in messages.
    pub fn command_hint(&self, verb: &str) -> String {
        match self.name.as_str() {
            names::DEFAULT_NAME => format!("coxswain {verb}"),
            name if name != names::name_for(&self.dir) => format!("coxswain {verb} --name {name}"),
            _ => format!("coxswain {verb} --dir {}", host::shell_quote(&self.dir.to_string_lossy())),
        }
    }

    /// The name of the bridge that connects the host and the nodes.
    pub fn bridge(&self) -> String {
        format!("cox{}", self.index)
    }

    /// The network of the bridge.
    pub fn subnet(&self) -> Ipv4Net {
        self.node_subnet.unwrap_or_else(|| Ipv4Net::new_assert(Ipv4Addr::new(172, 30, self.index, 0), 24))
    }

    /// The address with this last byte on the bridge's network.
    fn subnet_address(&self, last: u8) -> Ipv4Addr {
        self.subnet().network() | Ipv4Addr::new(0, 0, 0, last)
    }

    /// The address that the control plane listens on.
    pub fn address(&self) -> Ipv4Addr {
        if self.has_nodes() { self.subnet_address(1) } else { Ipv4Addr::LOCALHOST }
    }

    /// The IPv6 prefix, if the cluster is dual-stack.
    pub(crate) fn ipv6(&self) -> Option<ipv6::Prefix> {
        self.dual_stack.then_some(ipv6::Prefix(self.index))
    }

    /// A comma-separated list with one value for each IP family of the cluster.
    fn per_family<T: Display>(&self, ipv4: impl Display, ipv6: impl FnOnce(ipv6::Prefix) -> T) -> String {
        self.ipv6().map_or_else(|| ipv4.to_string(), |prefix| format!("{ipv4},{}", ipv6(prefix)))
    }

    pub(crate) fn node_ips(&self, node: &Node) -> String {
        self.per_family(node.address, |prefix| prefix.address(node.address))
    }

    pub(crate) fn node_cidrs(&self) -> String {
        self.per_family(self.subnet(), ipv6::Prefix::node_subnet)
    }

    pub(crate) fn pod_cidrs(&self) -> String {
        self.per_family(self.pod_cidr(), ipv6::Prefix::pod_subnet)
    }

    pub(crate) fn service_cidrs(&self) -> String {
        self.per_family(SERVICE_CIDR, ipv6::Prefix::service_subnet)
    }

    /// The comma-separated address ranges for Services of type LoadBalancer.
    pub(crate) fn load_balancer_ranges(&self) -> String {
        let (first, last) = (self.subnet_address(200), self.subnet_address(250));
        self.per_family(format!("{first}-{last}"), |prefix| {
            format!("{}-{}", prefix.address(first), prefix.address(last))
        })
    }

    /// The pod network. It differs between clusters, because the host has routes to the pods of each.
    pub(crate) fn pod_cidr(&self) -> Ipv4Net {
        self.pod_subnet.unwrap_or_else(|| Ipv4Net::new_assert(Ipv4Addr::new(10, 244 - self.index, 0, 0), 16))
    }

    pub fn ports(&self) -> Ports {
        self.free_ports.clone().unwrap_or_else(|| Ports::standard(self.store.members()))
    }

    pub fn api_server_url(&self) -> String {
        format!("https://{}:{}", self.address(), self.ports().apiserver)
    }

    /// The proxy for image pulls.
    pub fn proxy(&self) -> Proxy {
        self.settings.proxy.clone().or(self.environment_proxy.clone())
    }

    /// The node with this number, whether or not the cluster has it.
    pub fn node(&self, number: u8) -> Node {
        let name = format!("node-{number}");
        Node {
            address: self.subnet_address(10 + number),
            netns: format!("{}-{name}", self.bridge()),
            link: format!("{}n{number}", self.bridge()),
            dir: self.dir.join("nodes").join(&name),
            cgroup: format!("{}-{name}", self.bridge()),
            name,
        }
    }

    /// The cluster's nodes, running or stopped.
    pub fn nodes(&self) -> Vec<Node> {
        (1..=self.nodes).filter(|number| !self.removed_nodes.contains(number)).map(|number| self.node(number)).collect()
    }

    /// Finds a node by name. The error lists the valid names.
    pub(crate) fn find_node(&self, name: &str) -> anyhow::Result<Node> {
        self.nodes().into_iter().find(|node| node.name == name).with_context(|| {
            let names = Vec::from_iter(self.nodes().into_iter().map(|node| node.name));
            format!("cluster {} has no node {name:?}; its nodes are [{}]", self.name, names.join(", "))
        })
    }

    /// Adds a node with the lowest free number to the record.
    pub(crate) fn add_node(&mut self) -> anyhow::Result<Node> {
        let number = self.removed_nodes.pop_first().unwrap_or(self.nodes + 1);
        ensure!(number <= MAX_NODES, "a cluster can have at most {MAX_NODES} nodes");
        self.nodes = self.nodes.max(number);
        Ok(self.node(number))
    }

    pub fn pki(&self) -> PathBuf {
        self.dir.join("pki")
    }

    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.join("admin.conf")
    }

    /// A client of the API server with the administrator's permissions.
    pub fn api(&self) -> anyhow::Result<host_setup::rest::Api> {
        host_setup::rest::Api::from_file(&self.dir.join("super-admin.conf"))
    }

    /// The path inside nodes below which the default StorageClass creates volumes.
    pub fn volumes(&self) -> PathBuf {
        self.volumes.clone().unwrap_or_else(|| self.dir.join("volumes"))
    }

    pub fn log(&self, unit: &str) -> PathBuf {
        self.dir.join("log").join(format!("{unit}.log"))
    }

    pub(crate) fn pid_file(&self, unit: &str) -> PathBuf {
        self.dir.join("run").join(format!("{unit}.pid"))
    }

    /// The directories of the certificates and the kubeconfigs.
    pub(crate) fn cert_dirs(&self) -> certs::Dirs {
        certs::Dirs { certs: self.pki(), kubeconfigs: self.dir.clone() }
    }

    /// The source of the flags that local clusters share with kubeadm.
    pub(crate) fn flags(&self) -> daemon_flags::Cluster {
        let kind = daemon_flags::Kind::Local { has_nodes: self.has_nodes() };
        let (pods, services) = (self.pod_cidrs(), self.service_cidrs());
        daemon_flags::Cluster::new(kind, self.cert_dirs(), self.address().into(), DOMAIN, &pods, &services)
            .with_address_pool(self.has(BuiltIn::LoadBalancer).then(|| self.load_balancer_ranges()))
    }

    /// The names and addresses that the cluster's certificates must cover.
    pub(crate) fn pki_layout(&self) -> pki::layout::Cluster {
        let nodes = self.nodes().into_iter();
        pki::layout::Cluster {
            name: "kubernetes".to_owned(),
            server: self.api_server_url(),
            advertise_address: self.address().into(),
            service_address: SERVICE_ADDRESS.into(),
            domain: DOMAIN.to_owned(),
            extra_names: Vec::new(),
            host: "control-plane".to_owned(),
            nodes: nodes.map(|node| pki::layout::Node { name: node.name, address: node.address.into() }).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_the_kernel() {
        let cluster = Cluster { index: 63, nodes: MAX_NODES, ..Cluster::default() };
        let last = cluster.nodes().pop().expect("there are nodes");
        assert!(last.link.len() < 16, "{}", last.link);
        assert!(cluster.subnet().contains(&last.address));
    }

    #[test]
    fn extra_args_that_only_earlier_releases_accepted_are_migrated() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let mut cluster = Cluster { dir: dir.path().into(), ..Cluster::default() };
        cluster.settings.extra_args.insert("kube-proxy".into(), vec!["--iptables-sync-period=PT90S".into()]);
        cluster.save()?;
        let loaded = Cluster::load(&cluster.dir)?.expect("saved above");
        assert_eq!(loaded.settings.extra_args["kube-proxy"], ["--iptables-sync-period=1m30s"]);
        Ok(())
    }

    #[test]
    fn a_version_1_record_keeps_its_addresses_and_a_newer_one_is_refused() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        fs::write(
            dir.path().join(RECORD_FILE),
            r#"{"index": 2, "nodes": 3, "store": {"members": 3}, "ip_forward": "0"}"#,
        )?;
        let cluster = Cluster::load(dir.path())?.context("a record")?;
        assert!(cluster.is_legacy());
        assert_eq!(cluster.api_server_url(), "https://172.30.2.1:6443");
        assert_eq!(cluster.pod_cidr().to_string(), "10.242.0.0/16");
        assert_eq!((cluster.nodes().len(), cluster.ports().store[2]), (3, [2399, 2400, 2401]));
        fs::write(dir.path().join(RECORD_FILE), r#"{"version": 3}"#)?;
        assert!(Cluster::load(dir.path()).is_err_and(|error| error.to_string().contains("newer release")));
        Ok(())
    }
}
