//! Adds and removes two policies in firewalld 0.9 or later.
//!
//! Zones are left alone: a zone for the nodes' network would take that network's SSH access away.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use host_setup::{files, system};
use ipnet::IpNet;

use super::rules::Rule;

const INPUT_POLICY: &str = "coxswain-input";
const FORWARD_POLICY: &str = "coxswain-forward";

fn path(policy: &str) -> PathBuf {
    format!("/etc/firewalld/policies/{policy}.xml").into()
}

pub fn is_installed() -> bool {
    // Other packages put zones into that directory too.
    Path::new("/usr/lib/firewalld/zones/public.xml").exists()
}

fn is_running() -> bool {
    // firewall-cmd would wait for a stopped daemon.
    system::systemctl("is-active", &["firewalld"]).is_ok()
}

/// Whether firewalld runs without our policies.
pub fn is_blocking() -> bool {
    !path(INPUT_POLICY).exists() && is_running()
}

/// Makes `rules` our only rules. A stopped firewalld applies them when it starts.
pub fn set_rules(rules: &[Rule]) -> anyhow::Result<()> {
    let mut is_changed = false;
    for policy in [INPUT_POLICY, FORWARD_POLICY] {
        if rules.is_empty() {
            is_changed |= path(policy).exists();
            files::remove(path(policy))?;
        } else {
            is_changed |= files::write_if_changed(&path(policy), &render(policy, rules), files::PUBLIC_MODE)?;
        }
    }
    if !is_running() {
        return Ok(());
    }
    let loaded = || system::run("firewall-cmd", &["--info-policy", INPUT_POLICY]);
    // A reload discards firewalld's runtime configuration, so it is avoided if possible.
    if is_changed || loaded().is_ok() == rules.is_empty() {
        system::run("firewall-cmd", &["--reload"])?;
    }
    if !rules.is_empty() {
        loaded().context("firewalld did not load the policies, which need version 0.9")?;
    }
    Ok(())
}

fn render(policy: &str, rules: &[Rule]) -> String {
    let accept = |from: &IpNet, condition: &str| {
        let family = if from.addr().is_ipv6() { "ipv6" } else { "ipv4" };
        format!("  <rule family=\"{family}\"><source address=\"{from}\"/>{condition}<accept/></rule>\n")
    };
    let mut accepted = String::new();
    for rule in rules {
        match rule {
            Rule::Input { from, protocol, ports } if policy == INPUT_POLICY => accepted.extend(
                ports.iter().map(|port| accept(from, &format!("<port port=\"{port}\" protocol=\"{protocol}\"/>"))),
            ),
            Rule::Forward { from, to } if policy == FORWARD_POLICY => {
                accepted += &accept(from, &to.map(|to| format!("<destination address=\"{to}\"/>")).unwrap_or_default());
            }
            _ => {}
        }
    }
    let egress = if policy == INPUT_POLICY { "HOST" } else { "ANY" };
    format!(
        r#"<?xml version="1.0" encoding="utf-8"?>
<policy target="CONTINUE">
  <description>Written by kubeadm, which replaces this file at upgrades and removes it at reset.</description>
  <ingress-zone name="ANY"/>
  <egress-zone name="{egress}"/>
{accepted}</policy>
"#
    )
}

#[cfg(test)]
mod tests {
    use super::super::rules::tests::{networks, worker};
    use super::*;

    #[test]
    fn every_rule_has_a_source_and_pods_get_no_node_port() {
        let rules = worker().rules(&networks("192.0.2.5/24"));
        let values = |policy| {
            let text = render(policy, &rules);
            let lines = text.lines().filter(|line| line.contains("<rule") || line.contains("<egress"));
            Vec::from_iter(lines.map(|line| Vec::from_iter(line.split('"').skip(1).step_by(2)).join(" ")))
        };
        assert_eq!(
            values(INPUT_POLICY),
            ["HOST", "ipv4 10.244.0.0/16 10250 tcp", "ipv4 192.0.2.0/24 10250 tcp", "ipv4 192.0.2.0/24 4789 udp"]
        );
        assert_eq!(values(FORWARD_POLICY), ["ANY", "ipv4 10.244.0.0/16", "ipv4 192.0.2.0/24 10.244.0.0/16"]);
    }
}
