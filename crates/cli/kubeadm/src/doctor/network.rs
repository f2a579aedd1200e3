//! Checks of the host's sysctls, firewall and pod network rules.

use std::path::Path;

use anyhow::Context as _;
use host_setup::built_ins::Dns;
use host_setup::{files, system};

use super::finding::Finding;
use super::{cni, fail_on_any, sysctl};
use crate::config::Host;
use crate::runtime;

pub fn check_sysctls(host: &Host) -> anyhow::Result<String> {
    // Other CNI plugins may use no bridge.
    let has_bridge = !host.cluster.podnet.is_off();
    let is_off = |key: &&str| (has_bridge || !key.contains("bridge")) && sysctl(key).is_none_or(|value| value != "1");
    let of_family = |is_ipv6| match is_ipv6 {
        true => ["net.ipv6.conf.all.forwarding", "net.bridge.bridge-nf-call-ip6tables"],
        false => ["net.ipv4.ip_forward", "net.bridge.bridge-nf-call-iptables"],
    };
    let off = host.cluster.networking.pod_subnet.families().into_iter().flat_map(of_family).filter(is_off);
    let good = if has_bridge { "IP forwarding and bridge netfilter are enabled" } else { "IP forwarding is enabled" };
    fail_on_any(off.map(|key| format!("sysctl {key} must be 1")), good)
}

/// Returns the iptables program and the nft family for the host's IP family.
fn firewall_tools(host: &Host) -> (&'static str, &'static str) {
    if host.is_ipv6() { ("ip6tables", "ip6") } else { ("iptables", "ip") }
}

/// ufw and firewalld without our rules get only a warning, because the administrator may have written others.
pub fn check_firewall(host: &Host) -> anyhow::Result<String> {
    let (tool, family) = firewall_tools(host);
    let closed = crate::firewall::dropping_chains(tool, family);
    let faults = closed.iter().map(|chain| format!("chain {chain} drops all forwarded pod traffic"));
    let summary = fail_on_any(faults, "no chain drops all forwarded traffic")?;
    let Some(name) = crate::firewall::blocking_firewalls().pop() else { return Ok(summary) };
    let warning = Finding::warn(format!("{name} is active, and its default rules block pods and other nodes"));
    Err(warning.with_fix("unless you have written rules for the cluster, run `kubeadm open-firewall`").into())
}

pub fn check_cni(host: &Host) -> anyhow::Result<String> {
    if host.cluster.podnet.is_off() {
        return Ok("skipped: kube-podnet is disabled".to_owned());
    }
    let args = system::arguments("kube-podnet").unwrap_or_default();
    let words = Vec::from_iter(args.iter().flat_map(|arg| arg.splitn(2, '=')));
    let dir = words.windows(2).rfind(|pair| pair[0] == "--cni-conf-dir").map_or("/etc/cni/net.d", |pair| pair[1]);
    let conflicts = cni::overridden_config(Path::new(dir)).into_iter();
    fail_on_any(
        conflicts
            .map(|path| format!("{} conflicts with kube-podnet: its pods would bypass NetworkPolicy", path.display())),
        "kube-podnet reports no conflicting CNI configuration",
    )
}

/// Checks that the runtime finds the programs of another CNI plugin. A node is Ready without them.
pub fn check_cni_plugins(host: &Host) -> anyhow::Result<String> {
    if !host.cluster.podnet.is_off() {
        return Ok("skipped: kube-podnet is enabled".to_owned());
    }
    let socket = &host.local.node_registration.cri_socket;
    let (dir, searched) = (runtime::cni_conf_dir(socket), runtime::cni_dirs(socket));
    if searched.is_empty() {
        return Ok("skipped: the runtime does not report its plugin directories".to_owned());
    }
    let file = cni::configurations(dir.as_ref()).min().with_context(|| format!("{dir} has no CNI configuration"))?;
    let (shown, dirs) = (file.display(), searched.join(", "));
    let config = serde_json::from_str(&files::text(&file)?).with_context(|| format!("{shown} is not valid JSON"))?;
    let missing = cni::missing_plugins(&config, &searched).into_iter();
    fail_on_any(
        missing.map(|name| format!("{shown} needs {name}, which the runtime does not find in {dirs}")),
        format!("the plugins of {shown} are in {dirs}"),
    )
}

pub fn check_dns_pod(host: &Host) -> anyhow::Result<String> {
    if !host.is_control_plane || !host.cluster.dns.has_pods() {
        return Ok("skipped: no DNS pod on this node".to_owned());
    }
    let dns = Dns::fetch(&super::peers::api(host)?)?;
    if !dns.uses_pods() {
        return Ok("skipped: an add-on serves DNS".to_owned());
    }
    let is_ready = dns.ready_pods().any(|pod| pod["nodeName"] == host.name());
    fail_on_any((!is_ready).then(|| "this node has no ready DNS pod".to_owned()), "ready")
}

fn has_cni() -> bool {
    let args = system::arguments("kube-podnet").unwrap_or_default();
    let is_moved = args.iter().any(|arg| arg.starts_with("--cni-conf-dir"));
    is_moved || Path::new("/etc/cni/net.d/10-coxswain.conflist").exists()
}

pub fn check_rules(host: &Host) -> anyhow::Result<String> {
    let (tool, family) = firewall_tools(host);
    let is_in = |table: &str, chain: &str, words: &str| {
        system::run(tool, &["-w", "5", "-t", table, "-S", chain]).is_ok_and(|rules| rules.contains(words))
    };
    let has = |chain: &str, words: &str| is_in("nat", chain, words);
    let forwards = |by: &str| is_in("filter", "FORWARD", &format!("-j {by}")) && is_in("filter", by, "-j ACCEPT");
    let api = host.service_address(1).to_string();
    let leads_to_api = || {
        has("KUBE-SERVICES", &api) && ["OUTPUT", "PREROUTING"].iter().all(|from| has(from, "-j KUBE-SERVICES"))
            || system::run("nft", &["list", "table", family, "kube-proxy"]).is_ok_and(|rules| rules.contains(&api))
    };
    let masquerades = || has("POSTROUTING", "-j COX-PODNET-MASQ") && has("COX-PODNET-MASQ", "-j MASQUERADE");
    let faults = [
        (!host.cluster.proxy.is_off() && !leads_to_api()).then_some("NAT rules for the kubernetes Service are missing"),
        (!host.cluster.podnet.is_off() && !masquerades()).then_some("pod masquerade rules are missing"),
        (has("KUBE-SERVICES", &api) && !forwards("KUBE-FORWARD")).then_some("Service FORWARD rules are missing"),
        (!host.cluster.podnet.is_off() && !has_cni()).then_some("the CNI configuration is missing"),
        (!host.cluster.podnet.is_off() && !forwards("COX-PODNET-FWD")).then_some("pod FORWARD rules are missing"),
    ];
    fail_on_any(faults.into_iter().flatten().map(str::to_owned), "all required network rules are present")
}
