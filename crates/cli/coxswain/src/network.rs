//! The host's bridge, its firewall rules, and one network namespace per node.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use ipnet::{IpNet, Ipv4Net};
use serde_json::Value;

use crate::cluster::{Cluster, MAX_NODES, Node};
use crate::config::BuiltIn;
use crate::host::{lock_host, run};
use crate::namespaces::NETNS_DIR;
use crate::subnets::UsedNetwork;

/// iproute2 mounts [`NETNS_DIR`] on first use and never unmounts it. This file records that a cluster caused that.
const NETNS_MOUNT_MARKER: &str = "/run/coxswain-netns-mounted";
const IP_FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";
pub(crate) const IPV6_SETTINGS: &str = "/proc/sys/net/ipv6/conf";
/// Routes with a shorter prefix are default routes. VPN clients install two /1 routes.
pub(crate) const SHORTEST_PREFIX: u8 = 8;

fn is_netns_dir_mounted() -> anyhow::Result<bool> {
    Ok(host_setup::system::mounts_below("/run".as_ref())?.iter().any(|point| point == Path::new(NETNS_DIR)))
}

fn unmount_if_unused() -> anyhow::Result<()> {
    let is_used = fs::read_dir(NETNS_DIR).is_ok_and(|mut left| left.next().is_some());
    if is_used || !Path::new(NETNS_MOUNT_MARKER).exists() {
        return Ok(());
    }
    if is_netns_dir_mounted()? {
        nix::mount::umount2(NETNS_DIR, nix::mount::MntFlags::MNT_DETACH).context("failed to unmount /run/netns")?;
    }
    host_setup::files::remove(NETNS_MOUNT_MARKER)
}

pub(crate) fn ip(command: &str) -> anyhow::Result<String> {
    run("ip", &command.split(' ').collect::<Vec<_>>())
}

pub(crate) fn ip_json(command: &str) -> anyhow::Result<Vec<Value>> {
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
pub(crate) fn other_bridge_owner(cluster: &Cluster) -> anyhow::Result<Option<String>> {
    let is_others = |alias: &str| {
        crate::names::resolve(alias.as_ref()) != cluster.dir
            && (alias.is_empty() || Path::new(alias).join(crate::cluster::RECORD_FILE).exists())
    };
    Ok(bridges()?
        .into_iter()
        .find(|(name, alias)| *name == cluster.bridge() && is_others(alias))
        .map(|(_, alias)| alias))
}

/// The networks that the host routes to, other than through the cluster's own bridge.
pub(crate) fn foreign_routes(cluster: &Cluster) -> anyhow::Result<Vec<UsedNetwork>> {
    let used = |route: &Value| {
        let (to, link) = (route["dst"].as_str()?, route["dev"].as_str()?);
        let net: Ipv4Net = to.parse().ok().or_else(|| Some(to.parse::<Ipv4Addr>().ok()?.into()))?;
        let by = format!("the host's route on {link}");
        (link != cluster.bridge() && net.prefix_len() >= SHORTEST_PREFIX).then_some(UsedNetwork { net, by })
    };
    Ok(ip_json("-4 route show table all")?.iter().filter_map(used).collect())
}

/// The value of `net.ipv4.ip_forward` before the first running cluster changed it.
pub(crate) fn original_forwarding() -> anyhow::Result<String> {
    let mut dirs = bridges()?.into_iter().filter(|(name, alias)| name.starts_with("cox") && alias.starts_with('/'));
    match dirs.find_map(|(_, dir)| Cluster::load(dir.as_ref()).ok()?) {
        Some(running) => Ok(running.ip_forward),
        None => Ok(host_setup::files::text(IP_FORWARD)?.trim().to_owned()),
    }
}

/// A fixed MAC address, so that neighbours' ARP caches stay valid when a node is added or restarted.
fn mac(address: Ipv4Addr) -> String {
    let [a, b, c, d] = address.octets();
    format!("02:c0:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}

fn set_ipv6(link: &str, setting: &str, value: &str) -> anyhow::Result<()> {
    fs::write(format!("{IPV6_SETTINGS}/{link}/{setting}"), value)
        .with_context(|| format!("failed to set net.ipv6.conf.{link}.{setting}"))
}

/// Enables IPv6 on a link, without router advertisements or the delay of duplicate address detection.
fn enable_ipv6(link: &str) -> anyhow::Result<()> {
    ["accept_dad", "accept_ra", "disable_ipv6"].into_iter().try_for_each(|setting| set_ipv6(link, setting, "0"))
}

/// Creates the bridge with the control plane's address, enables forwarding, and adds the firewall rules.
pub(crate) fn ensure_bridge(cluster: &Cluster) -> anyhow::Result<()> {
    let (_lock, bridge) = (lock_host()?, cluster.bridge());
    let other = other_bridge_owner(cluster)?;
    ensure!(other.is_none(), "the bridge {bridge} is in use (alias {:?}); stop its owner", other.unwrap_or_default());
    if !link_exists(&bridge) {
        ip(&format!("link add {bridge} address {} type bridge forward_delay 0", mac(cluster.address())))?;
    }
    run("ip", &["link", "set", &bridge, "alias", &cluster.dir.to_string_lossy(), "up"])?;
    ip(&format!("address replace {}/24 dev {bridge}", cluster.address()))?;
    if let Some(prefix) = cluster.ipv6() {
        // IPv6 forwarding is left as it is: enabling it would drop the host's routes from router advertisements.
        enable_ipv6(&bridge)?;
        ip(&format!("address replace {}/64 dev {bridge} nodad", prefix.address(cluster.address())))?;
    }
    fs::write(IP_FORWARD, "1").context("failed to set net.ipv4.ip_forward")?;
    for_each_rule(cluster, |iptables, table, chain, rule| {
        if iptables.exists(table, chain, rule)? { Ok(()) } else { iptables.append(table, chain, rule) }
    })
}

/// The host's rules for one node subnet. They admit the nodes' traffic under a DROP policy, as Docker and ufw set.
fn rules(cluster: &Cluster, subnet: IpNet) -> Vec<(&'static str, &'static str, String)> {
    let (bridge, address) = (cluster.bridge(), cluster.address());
    let mut rules = vec![
        // Store members must connect to each other from the address in their certificates.
        ("nat", "POSTROUTING", format!("-s {subnet} -o lo -j RETURN")),
        ("nat", "POSTROUTING", format!("-s {subnet} ! -o {bridge} -j MASQUERADE")),
        ("filter", "FORWARD", format!("-i {bridge} -j ACCEPT")),
        ("filter", "FORWARD", format!("-o {bridge} -j ACCEPT")),
    ];
    let port = |protocol: &str, port: u16| format!("-d {address} -p {protocol} --dport {port}");
    let inputs = match subnet {
        IpNet::V4(_) => vec![port("tcp", cluster.ports().apiserver), port("tcp", 53), port("udp", 53)],
        // IPv6 needs only neighbour discovery, because the control plane listens on IPv4 only.
        IpNet::V6(_) => vec!["-p icmpv6".to_owned()],
    };
    rules.extend(inputs.iter().map(|input| ("filter", "INPUT", format!("-i {bridge} {input} -j ACCEPT"))));
    rules
}

/// Visits the host's rules for each IP family of a cluster.
fn for_each_rule(
    cluster: &Cluster,
    mut visit: impl FnMut(&iptables::IPTables, &str, &str, &str) -> Result<(), Box<dyn std::error::Error>>,
) -> anyhow::Result<()> {
    let ipv6 = cluster.ipv6().map(|prefix| ("ip6tables", IpNet::V6(prefix.node_subnet())));
    for (name, subnet) in [("iptables", IpNet::V4(cluster.subnet()))].into_iter().chain(ipv6) {
        let program = crate::host::which(name).with_context(|| format!("{name} is not installed"))?;
        let cmd = program.to_string_lossy().into_owned().leak();
        let iptables = iptables::IPTables { cmd, has_check: true, has_wait: true, is_numeric: false };
        for (table, chain, rule) in rules(cluster, subnet) {
            visit(&iptables, table, chain, &rule)
                .map_err(|error| anyhow!("{name} rule `{chain} {rule}` failed: {error}"))?;
        }
    }
    Ok(())
}

/// Creates a node's network namespace with a link to the bridge, an address and a default route.
pub(crate) fn ensure_node(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    let (_lock, ns, link, bridge) = (lock_host()?, &node.netns, &node.link, cluster.bridge());
    if !Path::new(NETNS_DIR).join(ns).exists() {
        if !is_netns_dir_mounted()? {
            fs::write(NETNS_MOUNT_MARKER, "").with_context(|| format!("failed to write {NETNS_MOUNT_MARKER}"))?;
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
        if cluster.dual_stack {
            ["default", "lo", "eth0"].into_iter().try_for_each(enable_ipv6)?;
            set_ipv6("all", "forwarding", "1")?;
        }
        ip("link set eth0 up")?;
        if let Some(prefix) = cluster.ipv6() {
            ip(&format!("address replace {}/64 dev eth0 nodad", prefix.address(node.address)))?;
            ip(&format!("-6 route replace default via {}", prefix.address(cluster.address())))?;
        }
        ip(&format!("route replace default via {}", cluster.address())).map(drop)
    })
}

/// Adds the host's route to a node's pods, for the API server's webhooks and proxying. IPv6 needs a dual-stack cluster.
pub(crate) fn add_pod_route(cluster: &Cluster, node: &Node, pod_cidr: &str) -> anyhow::Result<()> {
    let route = match (pod_cidr.parse()?, cluster.ipv6()) {
        (IpNet::V4(net), _) => format!("{net} via {}", node.address),
        (IpNet::V6(net), Some(prefix)) => format!("{net} via {}", prefix.address(node.address)),
        (IpNet::V6(_), None) => return Ok(()),
    };
    ip(&format!("route replace {route}")).map(drop)
}

/// Routes the pod subnet through the first connected node, because another CNI plugin may ignore the nodes' pod CIDRs.
///
/// This serves clusters without a supervisor, which would add a route for each pod.
pub(crate) fn route_pod_subnet(cluster: &Cluster) -> anyhow::Result<()> {
    let first = cluster.nodes().into_iter().find(|node| link_exists(&node.link));
    let Some(node) = first.filter(|_| !cluster.has(BuiltIn::Podnet)) else { return Ok(()) };
    cluster.pod_cidrs().split(',').try_for_each(|cidr| add_pod_route(cluster, &node, cidr))
}

/// Removes what [`ensure_node`] created.
pub(crate) fn remove_node(node: &Node) -> anyhow::Result<()> {
    // The kernel removes the link with its namespace too, but asynchronously.
    if link_exists(&node.link) {
        let _ = ip(&format!("link delete {}", node.link));
    }
    if Path::new(NETNS_DIR).join(&node.netns).exists() {
        ip(&format!("netns delete {}", node.netns))?;
    }
    Ok(())
}

/// Removes whatever is left of the cluster's network.
pub fn remove(cluster: &Cluster) -> anyhow::Result<()> {
    let _lock = lock_host()?;
    if other_bridge_owner(cluster)?.is_some() {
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
