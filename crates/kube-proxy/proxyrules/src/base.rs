//! The chains that do not depend on any Service, and the jumps to them from the built-in chains.

use std::collections::BTreeMap;

use crate::buckets::CLUSTER_IPS;
use crate::config::{Config, NodePortAddresses};
use crate::rules::{RuleSet, Table};

/// An empty chain, whose absence shows that the tables were flushed.
const CANARY_CHAIN: &str = "KUBE-PROXY-CANARY";

/// The text that each chain's listing must contain. This detects `iptables -F`, which empties chains but keeps them.
pub type FlushCanaries = BTreeMap<(Table, &'static str), Vec<&'static str>>;

pub(crate) const SERVICES: &str = "KUBE-SERVICES";
pub(crate) const EXTERNAL_SERVICES: &str = "KUBE-EXTERNAL-SERVICES";
pub(crate) const NODE_PORTS: &str = "KUBE-NODEPORTS";
pub(crate) const PROXY_FIREWALL: &str = "KUBE-PROXY-FIREWALL";
pub(crate) const MARK_MASQ: &str = "KUBE-MARK-MASQ";
const POSTROUTING: &str = "KUBE-POSTROUTING";
const FORWARD: &str = "KUBE-FORWARD";
/// Older kubelets also use this chain. It blocks outside traffic to 127.0.0.0/8 when `route_localnet` is enabled.
const FIREWALL: &str = "KUBE-FIREWALL";

const CHAINS: [&str; 9] =
    [SERVICES, EXTERNAL_SERVICES, NODE_PORTS, PROXY_FIREWALL, MARK_MASQ, POSTROUTING, FORWARD, FIREWALL, CANARY_CHAIN];

const MATCH_NEW_CONNECTIONS: &str = "-m conntrack --ctstate NEW ";

/// A jump from a built-in chain.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Jump {
    pub table: Table,
    pub from: &'static str,
    pub to: &'static str,
    comment: &'static str,
    matches: &'static str,
}

impl Jump {
    const fn new(
        table: Table,
        from: &'static str,
        to: &'static str,
        matches: &'static str,
        comment: &'static str,
    ) -> Self {
        Self { table, from, to, comment, matches }
    }

    /// Inserts the jump at the top, because other programs' rules might accept or drop the packet first.
    pub(crate) fn insert_line(&self) -> String {
        let Self { from, to, comment, matches, .. } = self;
        let comment = if comment.is_empty() { String::new() } else { format!("-m comment --comment \"{comment}\" ") };
        format!("-I {from} {matches}{comment}-j {to}")
    }
}

const PORTALS_COMMENT: &str = "kubernetes service portals";
const EXTERNAL_PORTALS_COMMENT: &str = "kubernetes externally-visible service portals";
const LB_FIREWALL: &str = "kubernetes load balancer firewall";

const JUMPS: [Jump; 12] = [
    Jump::new(Table::Filter, "INPUT", EXTERNAL_SERVICES, MATCH_NEW_CONNECTIONS, EXTERNAL_PORTALS_COMMENT),
    Jump::new(Table::Filter, "FORWARD", EXTERNAL_SERVICES, MATCH_NEW_CONNECTIONS, EXTERNAL_PORTALS_COMMENT),
    Jump::new(Table::Filter, "INPUT", NODE_PORTS, "", "kubernetes health check service ports"),
    Jump::new(Table::Filter, "FORWARD", SERVICES, MATCH_NEW_CONNECTIONS, PORTALS_COMMENT),
    Jump::new(Table::Filter, "OUTPUT", SERVICES, MATCH_NEW_CONNECTIONS, PORTALS_COMMENT),
    Jump::new(Table::Filter, "FORWARD", FORWARD, "", "kubernetes forwarding rules"),
    Jump::new(Table::Filter, "INPUT", PROXY_FIREWALL, MATCH_NEW_CONNECTIONS, LB_FIREWALL),
    Jump::new(Table::Filter, "OUTPUT", PROXY_FIREWALL, MATCH_NEW_CONNECTIONS, LB_FIREWALL),
    Jump::new(Table::Filter, "FORWARD", PROXY_FIREWALL, MATCH_NEW_CONNECTIONS, LB_FIREWALL),
    Jump::new(Table::Nat, "OUTPUT", SERVICES, "", PORTALS_COMMENT),
    Jump::new(Table::Nat, "PREROUTING", SERVICES, "", PORTALS_COMMENT),
    Jump::new(Table::Nat, "POSTROUTING", POSTROUTING, "", "kubernetes postrouting rules"),
];

const LOCALNET_JUMPS: [Jump; 2] =
    [Jump::new(Table::Filter, "INPUT", FIREWALL, "", ""), Jump::new(Table::Filter, "OUTPUT", FIREWALL, "", "")];

/// Returns the jumps that this configuration needs.
pub(crate) fn jumps(config: &Config) -> impl Iterator<Item = Jump> {
    let localnet: &[Jump] = if config.serves_localhost() { &LOCALNET_JUMPS } else { &[] };
    JUMPS.iter().chain(localnet).copied()
}

/// Returns whether this is one of the chains that always exist.
pub(crate) fn is_base_chain(name: &str) -> bool {
    CHAINS.contains(&name)
}

/// Returns the checks for flushed rules: every jump into our chains, and one rule in each shared chain that is not
/// meant to be empty.
pub(crate) fn canaries(config: &Config, rules: &RuleSet) -> FlushCanaries {
    let mut canaries = FlushCanaries::from([((Table::Mangle, CANARY_CHAIN), vec![CANARY_CHAIN])]);
    for jump in jumps(config) {
        canaries.entry((jump.table, jump.from)).or_default().push(jump.to);
    }
    for chain in CHAINS.into_iter().chain([CLUSTER_IPS]) {
        let has_rules = |table: &Table| rules.get(*table, chain).is_some_and(|body| !body.is_empty());
        canaries.extend(Table::ALL.into_iter().filter(has_rules).map(|table| ((table, chain), vec!["-A"])));
    }
    canaries
}

/// Writes the chains whose contents do not depend on any Service.
pub(crate) fn render(config: &Config, rules: &mut RuleSet) {
    for table in Table::ALL {
        rules.set(table, CANARY_CHAIN, String::new());
    }
    rules.set(Table::Nat, POSTROUTING, postrouting(config));
    rules.set(Table::Nat, MARK_MASQ, format!("-A {MARK_MASQ} -j MARK --or-mark {}\n", config.masquerade_mark()));
    rules.set(Table::Filter, FORWARD, forward_rules(config));
    if config.serves_localhost() {
        rules.set(Table::Filter, FIREWALL, localnet_firewall());
    }
}

/// The mark is cleared, so that a packet which passes POSTROUTING twice, as in a tunnel, is masqueraded only once.
fn postrouting(config: &Config) -> String {
    let mark = config.masquerade_mark();
    let random = if config.random_fully { " --random-fully" } else { "" };
    format!(
        "-A {POSTROUTING} -m mark ! --mark {mark}/{mark} -j RETURN\n\
         -A {POSTROUTING} -j MARK --xor-mark {mark}\n\
         -A {POSTROUTING} -m comment --comment \"kubernetes service traffic requiring SNAT\" -j MASQUERADE{random}\n"
    )
}

/// INVALID packets are dropped, because they would not be translated and would make the client reset its connection.
fn forward_rules(config: &Config) -> String {
    let mark = config.masquerade_mark();
    let invalid = format!("-A {FORWARD} -m conntrack --ctstate INVALID -j DROP\n");
    let invalid = if config.conntrack_tcp_be_liberal { String::new() } else { invalid };
    format!(
        "{invalid}-A {FORWARD} -m comment --comment \"kubernetes forwarding rules\" -m mark --mark {mark}/{mark} -j ACCEPT\n\
         -A {FORWARD} -m comment --comment \"kubernetes forwarding conntrack rule\" -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n"
    )
}

/// `route_localnet` would let neighbours reach what listens on 127.0.0.1 (CVE-2020-8558).
fn localnet_firewall() -> String {
    format!(
        "-A {FIREWALL} -m comment --comment \"block incoming localnet connections\" -d 127.0.0.0/8 ! -s 127.0.0.0/8 \
         -m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT -j DROP\n"
    )
}

/// Returns the last rules of KUBE-SERVICES in the nat table, which check packets for the node's own addresses for node
/// ports.
pub(crate) fn node_port_jumps(config: &Config) -> String {
    const COMMENT: &str = "kubernetes service nodeports; NOTE: this must be the last rule in this chain";
    let jump =
        |destination: &str| format!("-A {SERVICES} -m comment --comment \"{COMMENT}\" {destination} -j {NODE_PORTS}\n");
    match &config.node_port_addresses {
        NodePortAddresses::All if config.serves_localhost() => jump("-m addrtype --dst-type LOCAL"),
        NodePortAddresses::All => jump(&format!("-m addrtype --dst-type LOCAL ! -d {}", config.family.loopback())),
        NodePortAddresses::Only(ips) => ips
            .iter()
            .filter(|ip| config.family.contains(**ip) && (!ip.is_loopback() || config.serves_localhost()))
            .map(|ip| jump(&format!("-d {ip}")))
            .collect(),
    }
}
