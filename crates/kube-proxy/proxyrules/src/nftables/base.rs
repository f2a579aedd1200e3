//! The parts of the table that do not depend on any Service: the maps, the hooks, and the chains that look up the maps.

use std::collections::BTreeSet;

use super::chain::{AFFINITY, ClientKind, VerdictMap};
use super::transaction::Transaction;
use crate::config::{Config, Family, NodePortAddresses};
use crate::names::Protocol;

/// An empty chain that distinguishes our table from another program's with the same name. Increment the number when a
/// map's type or a hook changes.
pub(super) const LAYOUT_VERSION_CHAIN: &str = "layout-2";
/// The set of cluster IPs. Packets to one of them that match no port are rejected.
pub(super) const CLUSTER_IPS: &str = "cluster-ips";
const SERVICES: &str = "services";
const NODE_PORTS: &str = "nodeports";
const POSTROUTING: &str = "nat-postrouting";
const EQUAL_BYTE_PAIRS_SET: &str = "same-byte";
/// The most client and endpoint pairs that are remembered. Further clients are served without session affinity.
const MAX_AFFINITIES: usize = 262_144;

/// Just before `dstnat`, where the portmap plugin translates host ports on every local address, including those of load
/// balancers. At equal priority, the chain that was registered last would win.
const DNAT_PRIORITY: i32 = -101;

/// The name, type, hook and priority of each base chain.
const HOOKS: [(&str, &str, &str, i32); 5] = [
    ("nat-prerouting", "nat", "prerouting", DNAT_PRIORITY),
    ("nat-output", "nat", "output", DNAT_PRIORITY),
    (POSTROUTING, "nat", "postrouting", 100),
    ("filter-input", "filter", "input", 0),
    ("filter-forward", "filter", "forward", 0),
];

pub(super) fn table(family: Family) -> String {
    format!("{} kube-proxy", family.nft())
}

/// Input for `nft -f` that removes the table, if there is one.
pub fn nftables_cleanup(family: Family) -> String {
    format!("add table {0}\ndelete table {0}\n", table(family))
}

/// Returns input for `nft --check` that fails if the table is gone, or if its hairpin set, one of its base chains or
/// one of the `others` was flushed. Listing a chain instead would make nft 1.0.6 read every element of every map.
pub(super) fn flush_check(config: &Config, others: impl Iterator<Item = String>) -> String {
    let own = chains(config).into_iter().filter(|(_, rules)| !rules.is_empty()).map(|(chain, _)| chain.to_owned());
    let check = |chain: String| format!("add rule {} {chain} index 0 continue\n", table(config.family));
    let hairpin = format!("delete element {} {EQUAL_BYTE_PAIRS_SET} {{ 0 . 0 }}\n", table(config.family));
    own.chain(others).map(check).chain([hairpin]).collect()
}

/// The chains of our table in the output of `nft list chains`.
pub(crate) fn chains_in(listing: &str, family: Family) -> BTreeSet<String> {
    let start = format!("table {} {{", table(family));
    let ours = listing.lines().skip_while(|line| *line != start).take_while(|line| *line != "}");
    ours.filter_map(|line| line.trim().strip_prefix("chain ")?.split(' ').next()).map(str::to_owned).collect()
}

/// Starts a full sync, and returns the table's existing chains other than the base chains.
///
/// An existing table of ours is flushed instead of replaced, which keeps its hooks and its session affinity entries.
pub(super) fn render(config: &Config, observed: &BTreeSet<String>, out: &mut Transaction) -> BTreeSet<String> {
    let ours = observed.contains(LAYOUT_VERSION_CHAIN);
    out.declare("add table", "");
    if ours {
        out.declare("flush table", "");
    } else {
        out.declare("delete table", "");
        out.declare("add table", "");
    }
    for (name, kind) in maps(config.family) {
        out.declare("add map", &format!("{name} {{ typeof {kind}; }}"));
        if ours {
            out.declare("flush map", &name);
        }
    }
    sets(config.family, out);
    for (chain, kind, hook, priority) in HOOKS {
        out.declare("add chain", &format!("{chain} {{ type {kind} hook {hook} priority {priority}; }}"));
    }
    let mut others = if ours { observed.clone() } else { BTreeSet::new() };
    for (chain, rules) in chains(config) {
        if HOOKS.iter().all(|(hooked, ..)| *hooked != chain) {
            out.declare("add chain", chain);
        }
        out.add_rules(chain, &rules);
        others.remove(chain);
    }
    others
}

fn maps(family: Family) -> Vec<(String, String)> {
    let mut maps = Vec::new();
    for lookup in VerdictMap::all() {
        maps.push((lookup.to_string(), format!("{} : verdict", lookup.verdict_key(family))));
        for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
            let key = lookup.endpoint_key(family, protocol, 1);
            let kind = format!("{key} : {} daddr . {} dport", family.nft(), protocol.as_lower());
            maps.push((lookup.endpoint_map(protocol), kind));
        }
    }
    maps
}

fn sets(family: Family, out: &mut Transaction) {
    out.declare("add set", &format!("{CLUSTER_IPS} {{ typeof {} daddr; }}", family.nft()));
    out.declare("flush set", CLUSTER_IPS);
    let key = format!("{} saddr . numgen random mod 1", family.nft());
    out.declare("add set", &format!("{AFFINITY} {{ typeof {key}; flags dynamic,timeout; size {MAX_AFFINITIES}; }}"));
    out.declare("add set", &format!("{EQUAL_BYTE_PAIRS_SET} {{ typeof @nh,0,8 . @nh,8,8; }}"));
    let pairs: Vec<_> = (0..=u8::MAX).map(|byte| format!("{byte} . {byte}")).collect();
    out.declare("add element", &format!("{EQUAL_BYTE_PAIRS_SET} {{ {} }}", pairs.join(", ")));
}

fn chains(config: &Config) -> [(&'static str, Vec<String>); 8] {
    // An INVALID packet would not be translated, and would make the client reset its connection.
    let invalid = (!config.conntrack_tcp_be_liberal).then(|| "ct state invalid drop".to_owned());
    // The iptables mode may have left `route_localnet` on, and the rule that guarded it was removed with that mode's
    // rules (CVE-2020-8558).
    let localnet = "ip daddr 127.0.0.0/8 ip saddr != 127.0.0.0/8 ct state new ct status & dnat == 0 drop";
    let wrong_port = format!("{} daddr @{CLUSTER_IPS} reject", config.family.nft());
    [
        (LAYOUT_VERSION_CHAIN, Vec::new()),
        ("nat-prerouting", vec![format!("jump {SERVICES}")]),
        ("nat-output", vec![format!("jump {SERVICES}")]),
        (SERVICES, [map_lookup_rules(config, false), node_port_jumps(config), vec![wrong_port]].concat()),
        (NODE_PORTS, map_lookup_rules(config, true)),
        (POSTROUTING, postrouting(config)),
        ("filter-input", (config.family == Family::V4).then(|| localnet.to_owned()).into_iter().collect()),
        ("filter-forward", invalid.into_iter().collect()),
    ]
}

fn map_lookup_rules(config: &Config, node_port: bool) -> Vec<String> {
    let lookup_rule = |client| {
        let lookup = VerdictMap { client, node_port };
        format!("{} vmap @{lookup}", lookup.verdict_key(config.family))
    };
    let internal_sources = config.local_detector.nft_if_local().into_iter().chain(["fib saddr type local".to_owned()]);
    internal_sources
        .map(|source| format!("{source} {}", lookup_rule(ClientKind::Internal)))
        .chain([lookup_rule(ClientKind::Any)])
        .collect()
}

/// Returns the jumps to the node port chain. Loopback is excluded, because it would need `route_localnet`.
fn node_port_jumps(config: &Config) -> Vec<String> {
    let ip = config.family.nft();
    match &config.node_port_addresses {
        NodePortAddresses::All => {
            vec![format!("fib daddr type local {ip} daddr != {} goto {NODE_PORTS}", config.family.loopback())]
        }
        NodePortAddresses::Only(addresses) => addresses
            .iter()
            .filter(|address| config.family.contains(**address) && !address.is_loopback())
            .map(|address| format!("{ip} daddr {address} goto {NODE_PORTS}"))
            .collect(),
    }
}

/// The mark is cleared, so that a packet which passes twice, as in a tunnel, is masqueraded only once. Hairpin traffic,
/// from a pod to itself through a Service, is masqueraded too.
fn postrouting(config: &Config) -> Vec<String> {
    let mark = config.masquerade_mark();
    vec![
        format!("meta mark & {mark} != 0 meta mark set meta mark ^ {mark} masquerade fully-random"),
        format!("ct status dnat {} fib saddr type != local masquerade fully-random", hairpin_match(config.family)),
    ]
}

/// Returns the match for packets whose source equals their destination. nftables cannot compare two fields, but it can
/// look up pairs of their bytes, which avoids a set with an element per endpoint. The last byte differs most often, so
/// it is checked first.
fn hairpin_match(family: Family) -> String {
    let (source_bit, bits) = match family {
        Family::V4 => (96, 32),
        Family::V6 => (64, 128),
    };
    let same = |bit| format!("@nh,{bit},8 . @nh,{},8 @{EQUAL_BYTE_PAIRS_SET}", bit + bits);
    (0..bits / 8).rev().map(|byte| same(source_bit + byte * 8)).collect::<Vec<_>>().join(" ")
}
