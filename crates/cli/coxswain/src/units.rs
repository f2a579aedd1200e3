//! The daemons' command lines: one function per daemon.
//!
//! The flags come from [`host_setup::daemon_flags`]. This module adds the ports and directories of a local cluster.

#[cfg(test)]
mod golden;

use features::Version;
use host_setup::daemon_flags;

use crate::cluster::{Cluster, DOMAIN, Node, Store, TEST_REGISTRY};
use crate::config::BuiltIn;
use crate::host::which;
use crate::node_layout::{CNI_CONF, CNI_STATE, CONTAINERD_CONFIG, KUBELET};
use crate::node_programs::runtime_dir;
use crate::unit::{Namespaces, SUPERVISOR, Unit};
use crate::{forward, security};

const PRIVATE_NETWORKS: &str = "10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,fc00::/7";

/// A daemon on the host. It inherits the shell's proxy, which webhooks and extenders on private networks bypass.
fn host_unit(cluster: &Cluster, name: &str) -> Unit {
    let env = vec![("NO_PROXY".to_owned(), format!("{},{PRIVATE_NETWORKS}", no_proxy(cluster)))];
    Unit { env, ..Unit::new(name, cluster.bin.join(name)) }
}

/// The configured proxy exceptions, and the cluster's own networks and domains.
fn no_proxy(cluster: &Cluster) -> String {
    let networks = [cluster.node_cidrs(), cluster.pod_cidrs(), cluster.service_cidrs()].join(",");
    let own = format!("localhost,{networks},.svc,.{DOMAIN}");
    Vec::from_iter(cluster.proxy().no_proxy.into_iter().chain([own])).join(",")
}

fn node_unit(cluster: &Cluster, node: &Node, name: &str) -> Unit {
    Unit::new(node.unit_name(name), cluster.bin.join(name)).in_namespaces(Namespaces::Node(node.clone()))
}

/// Adds the cluster's Kubernetes version. Version 1.36 is the daemons' default, and needs no flag.
fn with_emulated_version(cluster: &Cluster, unit: Unit) -> Unit {
    let version = cluster.kubernetes_version();
    if version == Version::default() { unit } else { unit.flag("emulated-version", version.to_string()) }
}

/// A unit that runs an internal subcommand of `coxswain`.
fn subcommand_unit(cluster: &Cluster, name: &str, subcommand: &str) -> Unit {
    Unit::new(name, cluster.bin.join("coxswain")).arg(subcommand).flag("dir", &cluster.dir)
}

/// Every unit except the supervisor, in start order.
pub fn all(cluster: &Cluster) -> Vec<Unit> {
    let mut all = stores(cluster);
    all.extend([apiserver(cluster), controller_manager(cluster), scheduler(cluster)]);
    all.extend(addons(cluster));
    for node in cluster.nodes() {
        all.extend(node_runtime_units(cluster, &node).into_iter().chain(node_daemons(cluster, &node)));
    }
    all
}

/// The process that restarts the other units.
pub(crate) fn supervisor(cluster: &Cluster) -> Unit {
    subcommand_unit(cluster, SUPERVISOR, "internal-supervise")
}

/// The units that run on the host beside the control plane.
pub fn addons(cluster: &Cluster) -> Vec<Unit> {
    if cluster.has_nodes() {
        // kube-dns runs even without its Service, because nodes may need it to reach the host's resolver.
        return [dns(cluster)].into_iter().chain(cluster.has(BuiltIn::Metrics).then(|| metrics(cluster))).collect();
    }
    let hollow = host_unit(cluster, "hollow").flag("kubeconfig", cluster.dir.join("super-admin.conf"));
    Vec::from_iter((cluster.hollow_nodes > 0).then(|| hollow.flag("nodes", cluster.hollow_nodes.to_string())))
}

/// The units of a node that must run before its kubelet, in start order.
pub(crate) fn node_runtime_units(cluster: &Cluster, node: &Node) -> Vec<Unit> {
    let init = subcommand_unit(cluster, &node.unit_name("init"), "internal-init").arg(&node.name);
    let mut all = vec![init.in_namespaces(Namespaces::NodeInit(node.clone())), containerd(cluster, node)];
    all.extend(forward::is_needed(cluster, node).then(|| forwarder(cluster, node)));
    all.extend(cluster.test_registry.then(|| test_registry_unit(cluster, node)));
    all
}

pub(crate) fn forwarder(cluster: &Cluster, node: &Node) -> Unit {
    subcommand_unit(cluster, &node.unit_name("port-forward"), "internal-forward").arg(&node.name)
}

/// The Kubernetes daemons of a node.
pub(crate) fn node_daemons(cluster: &Cluster, node: &Node) -> Vec<Unit> {
    let mut all = vec![kubelet(cluster, node)];
    all.extend(cluster.has(BuiltIn::Proxy).then(|| proxy(cluster, node)));
    all.extend(cluster.has(BuiltIn::Podnet).then(|| podnet(cluster, node)));
    let needs_announcer = cluster.has(BuiltIn::LoadBalancer) && !cluster.has(BuiltIn::Podnet);
    all.extend(needs_announcer.then(|| load_balancer(cluster, node)));
    all
}

pub fn stores(cluster: &Cluster) -> Vec<Unit> {
    let ports = cluster.ports().store;
    (0..ports.len()).map(|member| store(cluster, member, &ports)).collect()
}

fn store(cluster: &Cluster, member: usize, ports: &[[u16; 3]]) -> Unit {
    let name = |n: usize| if n == 0 { "control-plane".to_owned() } else { format!("control-plane-{}", n + 1) };
    let unit = |program: &str| if member == 0 { program.to_owned() } else { format!("{program}-{}", member + 1) };
    let peer = |n: usize| format!("https://{}:{}", cluster.address(), ports[n][1]);
    let initial: Vec<String> = (0..ports.len()).map(|n| format!("{}={}", name(n), peer(n))).collect();
    let (unit, data) = match cluster.store {
        Store::Etcd => (Unit::new("etcd", which("etcd").unwrap_or_else(|| "/usr/bin/etcd".into())), "etcd".to_owned()),
        Store::Members(_) => (Unit::new(unit("kube-store"), cluster.bin.join("kube-store")), unit("store")),
    };
    unit.flags(cluster.flags().store(&name(member), &cluster.dir.join(data), ports[member]))
        .flag("initial-cluster", initial.join(","))
}

pub(crate) fn store_urls(cluster: &Cluster) -> Vec<String> {
    cluster.ports().store.iter().map(|[client, ..]| format!("https://{}:{client}", cluster.address())).collect()
}

pub fn apiserver(cluster: &Cluster) -> Unit {
    let (urls, security) = (store_urls(cluster), security::settings(cluster));
    let flags =
        cluster.flags().apiserver(cluster.ports().apiserver, daemon_flags::Store::Own(&urls), security.as_ref());
    with_emulated_version(cluster, host_unit(cluster, "kube-apiserver")).flags(flags)
}

pub(crate) fn controller_manager(cluster: &Cluster) -> Unit {
    with_emulated_version(cluster, host_unit(cluster, "kube-controller-manager"))
        .flags(cluster.flags().controller_manager())
        .flag("secure-port", cluster.ports().controller_manager.to_string())
}

pub fn scheduler(cluster: &Cluster) -> Unit {
    with_emulated_version(cluster, host_unit(cluster, "kube-scheduler"))
        .flags(cluster.flags().scheduler())
        .flag("secure-port", cluster.ports().scheduler.to_string())
        .flag("record-decisions-dir", cluster.dir.join("decisions"))
}

pub fn dns(cluster: &Cluster) -> Unit {
    host_unit(cluster, "kube-dns").flags(cluster.flags().dns())
}

pub fn metrics(cluster: &Cluster) -> Unit {
    host_unit(cluster, "kube-metrics").flags(cluster.flags().metrics())
}

pub fn containerd(cluster: &Cluster, node: &Node) -> Unit {
    let own = runtime_dir(node).map(|dir| dir.join("containerd"));
    let program = own.or_else(|| which("containerd")).unwrap_or_else(|| "/usr/bin/containerd".into());
    let unit = Unit::new(node.unit_name("containerd"), program).arg("--config").arg(node.dir.join(CONTAINERD_CONFIG));
    Unit { env: proxy_variables(cluster), ..unit.in_namespaces(Namespaces::Node(node.clone())) }
}

/// The proxy variables for image pulls. The cluster's own networks bypass the proxy.
fn proxy_variables(cluster: &Cluster) -> Vec<(String, String)> {
    let (proxy, bypass) = (cluster.proxy(), no_proxy(cluster));
    let values = [("HTTP_PROXY", proxy.http), ("HTTPS_PROXY", proxy.https), ("NO_PROXY", Some(bypass))];
    let both_cases = |(name, value): (&str, Option<String>)| {
        [name.to_owned(), name.to_lowercase()].map(|name| (name, value.clone().unwrap_or_default()))
    };
    values.into_iter().flat_map(both_cases).collect()
}

pub fn kubelet(cluster: &Cluster, node: &Node) -> Unit {
    with_emulated_version(cluster, node_unit(cluster, node, "kubelet"))
        .flags(cluster.flags().kubelet(&node.name, &cluster.node_ips(node), &node.dir.join("kubelet.yaml")))
        .flag("root-dir", KUBELET.path)
}

pub fn proxy(cluster: &Cluster, node: &Node) -> Unit {
    let unit = with_emulated_version(cluster, node_unit(cluster, node, "kube-proxy"))
        .flags(cluster.flags().proxy(&node.name, node.address.into()));
    match std::env::var_os("COXSWAIN_PROXY_MODE") {
        Some(mode) => unit.flag("proxy-mode", mode),
        None => unit,
    }
}

pub fn podnet(cluster: &Cluster, node: &Node) -> Unit {
    node_unit(cluster, node, "kube-podnet")
        .flags(cluster.flags().podnet(&node.name, node.address.into(), None))
        .flag("cni-conf-dir", CNI_CONF.path)
        .flag("cni-state-dir", CNI_STATE.path)
}

/// Announces the addresses of LoadBalancer Services under another CNI plugin.
fn load_balancer(cluster: &Cluster, node: &Node) -> Unit {
    let unit = Unit { name: node.unit_name("kube-load-balancer"), ..node_unit(cluster, node, "kube-podnet") };
    unit.flags(cluster.flags().load_balancer(&node.name, node.address.into()))
}

/// Serves the images built by `hack/images` on the node's loopback.
pub fn test_registry_unit(cluster: &Cluster, node: &Node) -> Unit {
    Unit::new(format!("{}.registry", node.name), cluster.bin.join("xtask"))
        .arg("registry")
        .flag("dir", cluster.dir.join("images/oci"))
        .flag("listen", TEST_REGISTRY)
        .in_namespaces(Namespaces::Network(node.netns.clone()))
}
