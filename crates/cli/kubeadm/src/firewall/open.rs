//! Opens a node's ports in ufw and firewalld, keeps those rules up to date, and removes them. It enables no firewall.

use anyhow::Context as _;
use host_setup::files;
use ipnet::IpNet;

use super::rules::{RequiredTraffic, Rule};
use super::{firewalld, ufw};

/// Exists while kubeadm manages firewall rules. Lists the node networks that the administrator gave, one on each line.
const NETWORKS_FILE: &str = "/var/lib/kubeadm/firewall-networks";

pub fn parse_network(text: &str) -> Result<IpNet, String> {
    match text.parse::<IpNet>() {
        Ok(network) if network.prefix_len() == 0 => {
            Err("this would open the cluster's internal ports to everyone".into())
        }
        Ok(network) => Ok(network.trunc()),
        Err(_) => Err("expected a CIDR, such as 10.0.0.0/16".into()),
    }
}

/// Lets the nodes in the `given` networks, or else in the node's own subnet, and the cluster's pods through.
pub fn open(traffic: &RequiredTraffic, given: &[IpNet]) -> anyhow::Result<()> {
    let text = String::from_iter(given.iter().map(|network| format!("{network}\n")));
    files::write_if_changed(NETWORKS_FILE.as_ref(), &text, files::PRIVATE)?;
    update(traffic)
}

/// Adapts the rules of [`open`] to a new configuration. Does nothing if that was never called.
pub fn update(traffic: &RequiredTraffic) -> anyhow::Result<()> {
    let Some(text) = files::read(NETWORKS_FILE.as_ref())? else { return Ok(()) };
    let given = text.split_whitespace().map(parse_network).collect::<Result<Vec<_>, _>>();
    let given = given.map_err(anyhow::Error::msg).with_context(|| format!("invalid network in {NETWORKS_FILE}"))?;
    let own = Vec::from_iter(crate::node_addresses::interface_addresses()?.into_iter().map(|(_, network)| network));
    let nodes = traffic.node_networks(&given, &own);
    let shown = Vec::from_iter(nodes.iter().map(IpNet::to_string)).join(", ");
    match &*set_rules(&traffic.rules(&nodes))?.join(" and ") {
        "" => println!("[firewall] neither ufw nor firewalld is installed"),
        names => println!("[firewall] {names}: accepting pods, and nodes in {shown}"),
    }
    // Some clouds give each host a subnet of its own.
    for network in nodes.iter().skip(given.len()).filter(|network| network.prefix_len() == network.max_prefix_len()) {
        eprintln!(
            "warning: {network} has no room for other nodes: name their networks with `kubeadm open-firewall CIDR`"
        );
    }
    Ok(())
}

/// Removes the rules of [`open`].
pub fn close() -> anyhow::Result<()> {
    if files::read_lossy(NETWORKS_FILE.as_ref())?.is_some() {
        set_rules(&[])?;
    }
    files::remove(NETWORKS_FILE)
}

/// Returns the names of the firewalls that are active without our rules.
pub fn blocking_firewalls() -> Vec<&'static str> {
    let all = [("ufw", ufw::is_blocking()), ("firewalld", firewalld::is_blocking())];
    all.into_iter().filter_map(|(name, is_blocking)| is_blocking.then_some(name)).collect()
}

/// Warns if a firewall is active without our rules. That is no error, because its administrator may have written others.
pub fn warn_if_blocking() {
    for name in blocking_firewalls() {
        eprintln!(
            "warning: {name} is active, and its default rules block pods and other nodes: pass --open-firewall, or run \
             `kubeadm open-firewall` on an existing node"
        );
    }
}

/// Returns the names of the installed firewalls.
fn set_rules(rules: &[Rule]) -> anyhow::Result<Vec<&'static str>> {
    let mut names = Vec::new();
    if ufw::is_installed() {
        ufw::set_rules(rules).context("failed to change ufw's rules")?;
        names.push("ufw");
    }
    if firewalld::is_installed() {
        firewalld::set_rules(rules).context("failed to change firewalld's policies")?;
        names.push("firewalld");
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_of_nodes_is_a_cidr_and_not_the_whole_internet() {
        assert_eq!(parse_network("10.1.2.3/16").map(|network| network.to_string()), Ok("10.1.0.0/16".to_owned()));
        assert!(["", "10.0.0.1", "any", "0.0.0.0/0", "::/0"].into_iter().all(|text| parse_network(text).is_err()));
    }
}
