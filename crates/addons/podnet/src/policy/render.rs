//! A plan as the text of an nftables table.
//!
//! Each direction has a base chain on the forward hook, where `accept` ends that chain only: a packet between two pods of
//! this node must pass both. That hook comes after kube-proxy's DNAT and before any masquerade, sees bridged packets
//! thanks to br_netfilter, and never sees those between a pod and its own node, which are always allowed.
//! A connection's first packet takes this path, regardless of the number of pods:
//!
//! ```text
//! filter-ingress: the address, in a map ─┬─> accept               not isolated
//!                                        ├─> ingress-pod-3 ──> ingress-policy-0, ingress-policy-2, drop
//!                                        └─> drop                 no pod is known to have it
//! ```

use std::collections::BTreeSet;
use std::fmt::{Display, Write};
use std::net::IpAddr;

use netpolicy::plan::{Direction, DirectionRules, LocalPod, NodePolicyRules};
use netpolicy::rule::{Ports, Protocol, Rule};

use crate::vxlan::{PORT, VNI};

pub const FAMILY: &str = "inet";
pub const TABLE: &str = "coxswain-policy";
/// The longest comment that nft accepts.
const MAX_COMMENT_BYTES: usize = 127;

#[derive(Clone, Copy)]
struct IpFamily {
    header: &'static str,
    address_type: &'static str,
    ipv4: bool,
}

const FAMILIES: [IpFamily; 2] = [
    IpFamily { header: "ip", address_type: "ipv4_addr", ipv4: true },
    IpFamily { header: "ip6", address_type: "ipv6_addr", ipv4: false },
];

impl IpFamily {
    fn has(self, ip: IpAddr) -> bool {
        ip.is_ipv4() == self.ipv4
    }
}

/// Returns the text of the table, or `None` if nothing is restricted and there must be no table.
///
/// If the addresses of the `nodes` are given, there is always a table, and only they may send VXLAN.
pub fn render(plan: &NodePolicyRules, bridge: &str, nodes: Option<&BTreeSet<IpAddr>>) -> Option<String> {
    if plan.is_empty() && nodes.is_none() {
        return None;
    }
    let mut text = format!("table {FAMILY} {TABLE} {{\n\tcounter denied {{\n\t}}\n\tcounter unknown {{\n\t}}\n");
    for (direction, filter) in plan {
        DirectionWriter::new(*direction, &mut text).write_rules(filter, bridge);
    }
    text.extend(nodes.map(vxlan_source_rules));
    Some(text + &block_vxlan_from_pods(bridge) + "}\n")
}

/// Adds `chains` to a rendered table.
pub(crate) fn with_chains(table: Option<String>, chains: &str) -> Option<String> {
    table.map(|table| format!("{}{chains}}}\n", table.strip_suffix("}\n").unwrap_or(&table)))
}

/// Drops our VXLAN unless a node sent it. This is part of the policy table so that a rollback removes it.
fn vxlan_source_rules(nodes: &BTreeSet<IpAddr>) -> String {
    let (mut text, vxlan) = (String::new(), format!("udp dport {PORT} @th,96,24 {VNI}"));
    let mut lines = vec!["type filter hook input priority filter - 1; policy accept;".to_owned()];
    for family in FAMILIES {
        let addresses = Vec::from_iter(nodes.iter().filter(|ip| family.has(**ip)));
        if !addresses.is_empty() {
            let set = format!("nodes-{}", family.header);
            write_block(
                &mut text,
                "set",
                &set,
                &[format!("type {}", family.address_type), render_elements(&addresses)],
            );
            lines.push(format!("{vxlan} {} saddr @{set} accept", family.header));
        }
    }
    lines.push(format!("{vxlan} counter name \"denied\" drop"));
    write_block(&mut text, "chain", "filter-tunnel-sources", &lines);
    text
}

/// Blocks VXLAN from pods. A node decapsulates whatever reaches its tunnel port, so a pod could spoof any source that
/// way, also through a Service. The VNI is the three bytes at offset 12 from the start of the UDP header.
fn block_vxlan_from_pods(bridge: &str) -> String {
    format!(
        "\tchain filter-tunnel {{\n\t\ttype filter hook prerouting priority filter; policy accept;\n\
         \t\tiifname \"{bridge}\" udp dport {PORT} @th,96,24 {VNI} counter name \"denied\" drop\n\
         \t\tct status dnat udp dport {PORT} @th,96,24 {VNI} counter name \"denied\" drop\n\t}}\n"
    )
}

/// Renders the rules of one direction.
struct DirectionWriter<'a> {
    name: &'static str,
    /// The nftables keywords that select the bridge, the pod's address and the peer's address in this direction.
    interface: &'static str,
    own: &'static str,
    peer: &'static str,
    text: &'a mut String,
}

impl<'a> DirectionWriter<'a> {
    fn new(direction: Direction, text: &'a mut String) -> Self {
        match direction {
            Direction::Egress => Self { name: "egress", interface: "iifname", own: "saddr", peer: "daddr", text },
            Direction::Ingress => Self { name: "ingress", interface: "oifname", own: "daddr", peer: "saddr", text },
        }
    }

    fn write_rules(&mut self, filter: &DirectionRules, bridge: &str) {
        for (index, policy) in filter.policies.iter().enumerate() {
            let chain = format!("{}-policy-{index}", self.name);
            let rules = policy.rules.iter().enumerate();
            let lines: Vec<_> =
                rules.flat_map(|(index, rule)| self.render_rule(&format!("{chain}-{index}"), rule)).collect();
            write_block(self.text, "chain", &chain, &lines);
        }
        for (index, pod) in filter.pods.iter().enumerate().filter(|(_, pod)| !pod.policies.is_empty()) {
            self.write_pod_chain(index, pod, filter);
        }
        self.write_base_chain(filter, bridge);
    }

    fn write_base_chain(&mut self, filter: &DirectionRules, bridge: &str) {
        let mut lines = vec![
            "type filter hook forward priority filter - 1; policy accept;".to_owned(),
            "ct state established,related accept".to_owned(),
            // Neighbor discovery is IPv6's ARP. ARP itself does not pass this hook.
            "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept".to_owned(),
        ];
        for family in FAMILIES {
            let map = format!("{}-pods-{}", self.name, family.header);
            let verdicts = self.verdict_entries(filter, family);
            if !verdicts.is_empty() {
                write_block(
                    self.text,
                    "map",
                    &map,
                    &[format!("type {} : verdict", family.address_type), render_elements(&verdicts)],
                );
                lines.push(format!("{} {} vmap @{map}", family.header, self.own));
            }
        }
        // This rule follows the map lookups, so that policies also cover a pod that another CNI plugin attached
        // elsewhere.
        lines.push(format!("{} != \"{bridge}\" accept", self.interface));
        lines.push("counter name \"unknown\" drop".to_owned());
        write_block(self.text, "chain", &format!("filter-{}", self.name), &lines);
    }

    fn verdict_entries(&self, filter: &DirectionRules, family: IpFamily) -> Vec<String> {
        let mut verdicts = Vec::new();
        for (index, pod) in filter.pods.iter().enumerate() {
            let verdict =
                if pod.policies.is_empty() { "accept".to_owned() } else { format!("goto {}-pod-{index}", self.name) };
            verdicts.extend(pod.ips.iter().filter(|ip| family.has(**ip)).map(|ip| format!("{ip} : {verdict}")));
        }
        verdicts
    }

    fn write_pod_chain(&mut self, index: usize, pod: &LocalPod, filter: &DirectionRules) {
        let mut lines = Vec::new();
        // A pod may always reach itself, and that traffic passes this hook if it goes through a Service.
        for family in FAMILIES {
            let own = pod.ips.iter().filter(|ip| family.has(**ip));
            lines.extend(own.map(|ip| format!("{} {} {ip} accept", family.header, self.peer)));
        }
        for policy in &pod.policies {
            lines.push(format!("jump {}-policy-{policy} {}", self.name, comment(&filter.policies[*policy].name)));
        }
        lines.push(format!("counter name \"denied\" drop {}", comment(&pod.name)));
        write_block(self.text, "chain", &format!("{}-pod-{index}", self.name), &lines);
    }

    /// Writes the rule's sets, and returns its lines.
    fn render_rule(&mut self, name: &str, rule: &Rule) -> Vec<String> {
        let mut lines = Vec::new();
        for family in FAMILIES {
            let Some(peers) = self.peer_match(name, rule, family) else { continue };
            let ports = rule.ports.as_ref().map_or(vec![String::new()], |ports| self.port_matches(name, ports, family));
            for line in ports.iter().map(|ports| format!("{ports}{peers}accept")) {
                // A rule without addresses is the same for both families, and is written once.
                if !lines.contains(&line) {
                    lines.push(line);
                }
            }
        }
        lines
    }

    /// Returns the match for a rule's peers, or `None` if it has no peers in this IP family.
    fn peer_match(&mut self, name: &str, rule: &Rule, family: IpFamily) -> Option<String> {
        let Some(peers) = &rule.peers else { return Some(String::new()) };
        let peers: Vec<_> = peers.iter().filter(|network| family.has(network.addr())).collect();
        if peers.is_empty() {
            return None;
        }
        let set = format!("{name}-peers-{}", family.header);
        write_block(
            self.text,
            "set",
            &set,
            &[
                format!("type {}", family.address_type),
                "flags interval".into(),
                render_elements(&address_ranges(&peers)),
            ],
        );
        Some(format!("{} {} @{set} ", family.header, self.peer))
    }

    /// Returns alternative matches for the ports.
    fn port_matches(&mut self, name: &str, ports: &Ports, family: IpFamily) -> Vec<String> {
        let numbered = ports.numbered.iter().map(|(protocol, range)| match (range.start(), range.end()) {
            (first, last) if first == last => format!("{} dport {first} ", protocol_keyword(*protocol)),
            (first, last) => format!("{} dport {first}-{last} ", protocol_keyword(*protocol)),
        });
        let mut matches: Vec<String> = numbered.collect();
        let named = ports.named.iter().filter(|(ip, _, _)| family.has(*ip));
        let named: Vec<_> =
            named.map(|(ip, protocol, port)| format!("{ip} . {} . {port}", protocol_keyword(*protocol))).collect();
        if !named.is_empty() {
            let set = format!("{name}-ports-{}", family.header);
            let key = format!("type {} . inet_proto . inet_service", family.address_type);
            write_block(self.text, "set", &set, &[key, render_elements(&named)]);
            matches.push(format!("{} daddr . meta l4proto . th dport @{set} ", family.header));
        }
        matches
    }
}

fn write_block(text: &mut String, kind: &str, name: &str, lines: &[String]) {
    let _ = writeln!(text, "\t{kind} {name} {{");
    for line in lines {
        let _ = writeln!(text, "\t\t{line}");
    }
    text.push_str("\t}\n");
}

/// Merges adjacent prefixes into ranges. One `except` can produce up to 128 prefixes, and nft is slow with large sets.
fn address_ranges(ordered: &[&ipnet::IpNet]) -> Vec<String> {
    let number = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => u128::from(ip.to_bits()),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    let runs = ordered.chunk_by(|a, b| number(a.broadcast()).checked_add(1) == Some(number(b.network())));
    runs.map(|run| match run {
        [first, .., last] => format!("{}-{}", first.network(), last.broadcast()),
        one => one[0].to_string(),
    })
    .collect()
}

fn render_elements(elements: &[impl Display]) -> String {
    format!("elements = {{ {} }}", elements.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
}

/// Sanitizes a name for a comment. This is the only user-supplied text in the script.
fn comment(name: &str) -> String {
    let harmless = name.chars().filter(|c| c.is_ascii_alphanumeric() || "/.-".contains(*c));
    format!("comment \"{}\"", harmless.take(MAX_COMMENT_BYTES).collect::<String>())
}

fn protocol_keyword(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    }
}
