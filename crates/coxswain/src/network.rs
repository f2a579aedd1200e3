//! The host's bridge, its firewall rules, and one network namespace per node.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use ipnet::Ipv4Net;
use serde_json::Value;

use crate::cluster::{Cluster, MAX_NODES, Node};
use crate::host::run;
use crate::reservation::lock_host;
use crate::subnets::Used;

/// The directory in which iproute2 keeps named network namespaces.
pub const NAMESPACES: &str = "/run/netns";
/// iproute2 mounts [`NAMESPACES`] on first use and never unmounts it. This file records that a cluster caused that.
const MOUNTED_FOR_US: &str = "/run/coxswain-netns-mounted";
const IP_FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";
/// Routes with a shorter prefix are default routes. VPN clients install two /1 routes.
const SHORTEST_PREFIX: u8 = 8;

fn is_mounted() -> anyhow::Result<bool> {
    Ok(kubeadm::system::mounts_below("/run".as_ref())?.iter().any(|point| point == Path::new(NAMESPACES)))
}

fn unmount_if_unused() -> anyhow::Result<()> {
    let is_used = fs::read_dir(NAMESPACES).is_ok_and(|mut left| left.next().is_some());
    if is_used || !Path::new(MOUNTED_FOR_US).exists() {
        return Ok(());
    }
    if is_mounted()? {
        nix::mount::umount2(NAMESPACES, nix::mount::MntFlags::MNT_DETACH).context("failed to unmount /run/netns")?;
    }
    kubeadm::files::remove(MOUNTED_FOR_US)
}

fn ip(command: &str) -> anyhow::Result<String> {
    run("ip", &command.split(' ').collect::<Vec<_>>())
}

fn ip_json(command: &str) -> anyhow::Result<Vec<Value>> {
    serde_json::from_str(&ip(&format!("-json {command}"))?)
        .with_context(|| format!("unexpected output of ip {command}"))
}

pub(crate) fn link_exists(link: &str) -> bool {
    nix::net::if_::if_nametoindex(link).is_ok()
}

/// The name and alias of each bridge on the host. The alias of a cluster's bridge is the cluster's directory.
fn bridges() -> anyhow::Result<Vec<(String, String)>> {
    let entry = |link: &Value| Some((link["ifname"].as_str()?.into(), link["ifalias"].as_str().unwrap_or("").into()));
    Ok(ip_json("link show type bridge")?.iter().filter_map(entry).collect())
}

/// The directory of another cluster that is using this cluster's bridge name, if there is one.
pub(crate) fn other_owner(cluster: &Cluster) -> anyhow::Result<Option<String>> {
    let is_others = |alias: &str| {
        crate::catalog::resolve(alias.as_ref()) != cluster.dir
            && (alias.is_empty() || Path::new(alias).join(crate::cluster::RECORD).exists())
    };
    Ok(bridges()?
        .into_iter()
        .find(|(name, alias)| *name == cluster.bridge() && is_others(alias))
        .map(|(_, alias)| alias))
}

/// The networks that the host routes to, other than through the cluster's own bridge.
pub(crate) fn foreign_routes(cluster: &Cluster) -> anyhow::Result<Vec<Used>> {
    let used = |route: &Value| {
        let (to, link) = (route["dst"].as_str()?, route["dev"].as_str()?);
        let net: Ipv4Net = to.parse().ok().or_else(|| Some(to.parse::<Ipv4Addr>().ok()?.into()))?;
        let by = format!("the host's route on {link}");
        (link != cluster.bridge() && net.prefix_len() >= SHORTEST_PREFIX).then_some(Used { net, by })
    };
    Ok(ip_json("-4 route show table all")?.iter().filter_map(used).collect())
}

/// The value of `net.ipv4.ip_forward` before the first running cluster changed it.
pub(crate) fn original_forwarding() -> anyhow::Result<String> {
    let mut dirs = bridges()?.into_iter().filter(|(name, alias)| name.starts_with("cox") && alias.starts_with('/'));
    match dirs.find_map(|(_, dir)| Cluster::load(dir.as_ref()).ok()?) {
        Some(running) => Ok(running.ip_forward),
        None => Ok(kubeadm::files::text(IP_FORWARD)?.trim().to_owned()),
    }
}

/// A fixed MAC address, so that neighbours' ARP caches stay valid when a node is added or restarted.
fn mac(address: Ipv4Addr) -> String {
    let [a, b, c, d] = address.octets();
    format!("02:c0:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}

/// Creates the bridge with the control plane's address, enables forwarding, and adds the firewall rules.
pub fn ensure_bridge(cluster: &Cluster) -> anyhow::Result<()> {
    let (_lock, bridge) = (lock_host()?, cluster.bridge());
    let other = other_owner(cluster)?;
    ensure!(other.is_none(), "the bridge {bridge} is in use (alias {:?}); stop its owner", other.unwrap_or_default());
    if !link_exists(&bridge) {
        ip(&format!("link add {bridge} address {} type bridge forward_delay 0", mac(cluster.address())))?;
    }
    run("ip", &["link", "set", &bridge, "alias", &cluster.dir.to_string_lossy(), "up"])?;
    ip(&format!("address replace {}/24 dev {bridge}", cluster.address()))?;
    fs::write(IP_FORWARD, "1").context("failed to set net.ipv4.ip_forward")?;
    for_each_rule(cluster, |iptables, table, chain, rule| {
        if iptables.exists(table, chain, rule)? { Ok(()) } else { iptables.append(table, chain, rule) }
    })
}

/// Visits the host's rules for a cluster. They admit the nodes' traffic under a DROP policy, as Docker and ufw set.
fn for_each_rule(
    cluster: &Cluster,
    mut visit: impl FnMut(&iptables::IPTables, &str, &str, &str) -> Result<(), Box<dyn std::error::Error>>,
) -> anyhow::Result<()> {
    let (bridge, subnet, address) = (cluster.bridge(), cluster.subnet(), cluster.address());
    let input = |protocol: &str, port: u16| format!("-i {bridge} -d {address} -p {protocol} --dport {port} -j ACCEPT");
    let rules = [
        // Store members must connect to each other from the address in their certificates.
        ("nat", "POSTROUTING", format!("-s {subnet} -o lo -j RETURN")),
        ("nat", "POSTROUTING", format!("-s {subnet} ! -o {bridge} -j MASQUERADE")),
        ("filter", "FORWARD", format!("-i {bridge} -j ACCEPT")),
        ("filter", "FORWARD", format!("-o {bridge} -j ACCEPT")),
        ("filter", "INPUT", input("tcp", cluster.ports().apiserver)),
        ("filter", "INPUT", input("tcp", 53)),
        ("filter", "INPUT", input("udp", 53)),
    ];
    let program = crate::host::which("iptables").context("iptables is not installed")?;
    let cmd = program.to_string_lossy().into_owned().leak();
    let iptables = iptables::IPTables { cmd, has_check: true, has_wait: true, is_numeric: false };
    rules.iter().try_for_each(|(table, chain, rule)| {
        visit(&iptables, table, chain, rule).map_err(|error| anyhow!("iptables rule `{chain} {rule}` failed: {error}"))
    })
}

/// Creates a node's network namespace with a link to the bridge, an address and a default route.
pub fn ensure_node(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    let (_lock, ns, link, bridge) = (lock_host()?, &node.netns, &node.link, cluster.bridge());
    if !Path::new(NAMESPACES).join(ns).exists() {
        if !is_mounted()? {
            fs::write(MOUNTED_FOR_US, "").with_context(|| format!("failed to write {MOUNTED_FOR_US}"))?;
        }
        ip(&format!("netns add {ns}"))?;
    }
    if !link_exists(link) {
        ip(&format!("link add {link} type veth peer name eth0 address {} netns {ns}", mac(node.address)))?;
    }
    ip(&format!("link set {link} master {bridge} up"))?;
    crate::namespaces::in_network(ns, || {
        // CNI plugins such as Flannel expect this from the node.
        fs::write(IP_FORWARD, "1").context("failed to set net.ipv4.ip_forward")?;
        ip("link set lo up")?;
        ip(&format!("address replace {}/24 dev eth0", node.address))?;
        ip("link set eth0 up")?;
        ip(&format!("route replace default via {}", cluster.address())).map(drop)
    })
}

/// Adds the host's route to a node's pods, which the API server uses for webhooks and proxying.
pub fn route_pods(node: &Node, pod_cidr: &str) -> anyhow::Result<()> {
    ip(&format!("route replace {} via {}", pod_cidr.parse::<Ipv4Net>()?, node.address)).map(drop)
}

/// Removes what [`ensure_node`] created.
pub fn remove_node(node: &Node) -> anyhow::Result<()> {
    // The kernel removes the link with its namespace too, but asynchronously.
    if link_exists(&node.link) {
        let _ = ip(&format!("link delete {}", node.link));
    }
    if Path::new(NAMESPACES).join(&node.netns).exists() {
        ip(&format!("netns delete {}", node.netns))?;
    }
    Ok(())
}

/// Removes whatever is left of the cluster's network.
pub fn remove(cluster: &Cluster) -> anyhow::Result<()> {
    let _lock = lock_host()?;
    if other_owner(cluster)?.is_some() {
        return Ok(());
    }
    (1..=MAX_NODES).try_for_each(|number| remove_node(&cluster.node(number)))?;
    unmount_if_unused()?;
    let mut found = link_exists(&cluster.bridge());
    if found {
        ip(&format!("link delete {}", cluster.bridge()))?;
    }
    for_each_rule(cluster, |iptables, table, chain, rule| {
        found |= iptables.exists(table, chain, rule)?;
        iptables.delete_all(table, chain, rule)
    })?;
    // Any other bridge may need forwarding: another cluster's, or that of a Docker daemon that started later.
    if found && bridges()?.is_empty() {
        fs::write(IP_FORWARD, &cluster.ip_forward).context("failed to restore net.ipv4.ip_forward")?;
    }
    Ok(())
}
