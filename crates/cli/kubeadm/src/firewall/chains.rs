//! Finds firewall chains that drop all forwarded traffic, and removes the kubelet's chains.

use host_setup::rest::each;
use host_setup::system;
use serde_json::Value;

pub fn remove_kubelet_chains() -> anyhow::Result<()> {
    for (table, chain) in [("filter", "KUBE-KUBELET-FIREWALL"), ("mangle", "KUBE-IPTABLES-HINT")] {
        let iptables = |args: &[&str]| system::run("iptables", &[&["-w", "5", "-t", table], args].concat());
        if iptables(&["-S", chain]).is_ok() {
            while iptables(&["-D", "INPUT", "-j", chain]).is_ok() {}
            iptables(&["-F", chain])?;
            iptables(&["-X", chain])?;
        }
    }
    Ok(())
}

/// The names of the chains that drop all forwarded traffic. `tool` is iptables of the `family`, which is nft's `ip` or `ip6`.
pub fn dropping_chains(tool: &str, family: &str) -> Vec<String> {
    let listed = system::run("nft", &["--json", "list", "chains"]).unwrap_or_default();
    let listed: Value = serde_json::from_str(&listed).unwrap_or_default();
    let chains = each(&listed["nftables"]).map(|one| &one["chain"]);
    let forward = chains.filter(|one| one["hook"] == "forward" && (one["family"] == "inet" || one["family"] == family));
    let names = forward.map(|one| ["family", "table", "name"].map(|part| one[part].as_str().unwrap_or_default()));
    let is_blocking = |name: &[&str; 3]| {
        system::run("nft", &[&["list", "chain"], &name[..]].concat()).is_ok_and(|chain| nft_drops_all(&chain))
    };
    let of_iptables = system::run(tool, &["-w", "5", "-S", "FORWARD"]).is_ok_and(|chain| iptables_drops_all(&chain));
    let of_nft = names.filter(|name| name[1..] != ["filter", "FORWARD"]).filter(is_blocking).map(|name| name.join(" "));
    of_nft.chain(of_iptables.then(|| format!("FORWARD of {tool}"))).collect()
}

/// The chain's policy is ignored, because the daemons' rules apply before it.
fn iptables_drops_all(chain: &str) -> bool {
    let rules = chain.lines().filter_map(|line| line.strip_prefix("-A FORWARD "));
    let mut before_ours = rules.take_while(|rule| !rule.ends_with("-j COX-PODNET-FWD") && !rule.contains("-j ACCEPT"));
    chain.contains("-j COX-PODNET-FWD") && before_ours.any(|rule| rule == "-j DROP" || rule.starts_with("-j REJECT"))
}

fn nft_drops_all(chain: &str) -> bool {
    let may_open = |rule: &str| {
        let is_verdict = |word| matches!(word, "accept" | "jump" | "goto" | "vmap" | "queue");
        rule.split(' ').any(is_verdict) && (!rule.starts_with("ct state") || rule.contains("new"))
    };
    let drops_all = |rule: &str| rule == "drop" || rule.starts_with("reject");
    let decisive = chain.lines().map(str::trim).find(|rule| may_open(rule) || drops_all(rule));
    decisive.map_or_else(|| chain.contains("policy drop;"), drops_all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_drops_all_only_if_no_new_connection_can_pass() {
        for (policy, rules, expected) in [
            ("drop", "", true),
            ("drop", "ct state established,related accept", true),
            ("accept", "reject with icmpx admin-prohibited", true),
            ("drop", "ip saddr 10.244.0.0/16 accept\ndrop", false),
            ("accept", "ct state invalid drop", false),
        ] {
            let chain = format!("type filter hook forward priority filter; policy {policy};\n{rules}");
            assert_eq!(nft_drops_all(&chain), expected, "{chain}");
        }
        let (ours, drop) = ("-A FORWARD -j COX-PODNET-FWD\n", "-A FORWARD -j DROP\n");
        assert!(iptables_drops_all(&[drop, ours].concat()) && !iptables_drops_all(&[ours, drop].concat()));
    }
}
