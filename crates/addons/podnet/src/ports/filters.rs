//! Decides which tc filters the bridge and its ports need.

use std::collections::BTreeMap;
use std::net::IpAddr;

use netpolicy::plan::{Direction, LocalPod, NodePolicyRules};

use super::bpf::Match::{self, Bytes, Mark, VlanTag};
use super::bpf::Program;
use super::bpf::Verdict::{Drop, Pass};
use super::results::PodAttachment;
use crate::policy::marks;

const SOURCE_MAC_OFFSET: u32 = 6;
const IPV4: Match<'_> = Bytes(12, &[0x08, 0x00]);
const ARP: Match<'_> = Bytes(12, &[0x08, 0x06]);
const IPV6: Match<'_> = Bytes(12, &[0x86, 0xdd]);
const IPV4_SOURCE_OFFSET: u32 = 26;
const ARP_SENDER_MAC: u32 = 22;
const ARP_SENDER_IP: u32 = 28;
const IPV6_NEXT_HEADER: u32 = 20;
const IPV6_SOURCE_OFFSET: u32 = 22;
/// Neighbor discovery is valid only with this hop limit.
const HOP_LIMIT_255: Match<'_> = Bytes(21, &[255]);
/// The IPv6 hop-by-hop, routing, fragment, authentication and destination headers, which could hide an ICMPv6 header.
const EXTENSION_HEADERS: [u8; 5] = [0, 43, 44, 51, 60];
const ICMPV6: Match<'_> = Bytes(IPV6_NEXT_HEADER, &[58]);
const ROUTER_ADVERTISEMENT: Match<'_> = Bytes(54, &[134]);
const NEIGHBOR_ADVERTISEMENT: Match<'_> = Bytes(54, &[136]);
const REDIRECT: Match<'_> = Bytes(54, &[137]);
const NDP_TARGET_OFFSET: u32 = 62;

/// One of the filters on a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slot {
    /// Checks the source addresses of what a pod sends, or the mark of what a tunnel receives.
    Source,
    /// Blocks traffic that pods send. It runs before netfilter on a port, and after the prerouting hook on the bridge.
    FromPods,
    /// Filters traffic to a pod. It runs on the pod's bridge port, after netfilter.
    ToPod,
}

/// Programs by interface index and slot.
pub type Filters = BTreeMap<(u32, Slot), Program>;

/// Returns the filters for `ports`. While the `enforced` plan is unknown, those that depend on it are omitted.
pub fn desired_filters(
    bridge: u32,
    ports: &BTreeMap<u32, PodAttachment>,
    enforced: Option<&NodePolicyRules>,
) -> Filters {
    let mut filters =
        Filters::from_iter(ports.iter().map(|(index, port)| ((*index, Slot::Source), anti_spoofing_filter(port))));
    let Some(plan) = enforced else { return filters };
    let mut senders = pass_marked_packets(marks::FROM_POD_MARK);
    for port in ports.values().filter(|port| is_isolated(port, plan, Direction::Egress)) {
        senders.add_rule(&[Bytes(SOURCE_MAC_OFFSET, &port.mac)], Drop);
    }
    let senders = senders.otherwise(Pass);
    for (index, port) in ports {
        let is_blocked = has_rules_of_another_pod(port, plan);
        let to_pod = if is_blocked {
            Program::default().otherwise(Drop)
        } else if is_isolated(port, plan, Direction::Ingress) {
            pass_marked_packets(marks::TO_POD_MARK).otherwise(Drop)
        } else {
            senders.clone()
        };
        filters.insert((*index, Slot::ToPod), to_pod);
        filters.insert((*index, Slot::FromPods), Program::default().otherwise(if is_blocked { Drop } else { Pass }));
    }
    filters.insert((bridge, Slot::FromPods), senders);
    filters
}

/// Returns the filter for a VXLAN device. A decapsulated frame keeps the mark of the packet that carried it.
pub fn tunnel_filter() -> Program {
    let mut program = Program::default();
    program.add_rule(&[Mark(marks::FROM_POD_MARK)], Pass);
    program.otherwise(Drop)
}

/// Starts a program that passes packets with the nftables mark `bit`, and ARP, which bypasses nftables.
fn pass_marked_packets(bit: u32) -> Program {
    let mut program = Program::default();
    program.add_rule(&[Mark(bit)], Pass);
    program.add_rule(&[ARP], Pass);
    program
}

fn shares_address(port: &PodAttachment, pod: &LocalPod) -> bool {
    pod.ips.iter().any(|ip| port.ips.contains(ip))
}

/// A pod whose address the API does not show yet counts as isolated.
fn is_isolated(port: &PodAttachment, plan: &NodePolicyRules, direction: Direction) -> bool {
    let is_open = |pod: &LocalPod| shares_address(port, pod) && pod.policies.is_empty();
    plan.get(&direction).is_some_and(|filter| !filter.pods.iter().any(is_open))
}

/// After a reboot or a restore, the API can show an address for its previous owner.
pub fn has_rules_of_another_pod(port: &PodAttachment, plan: &NodePolicyRules) -> bool {
    let mut owners = plan.values().flat_map(|filter| &filter.pods).filter(|pod| shares_address(port, pod));
    port.pod.as_ref().is_some_and(|name| owners.any(|owner| owner.name != *name))
}

/// Passes only IPv4, ARP and IPv6 with the pod's own addresses.
fn anti_spoofing_filter(port: &PodAttachment) -> Program {
    let mut program = Program::default();
    // br_netfilter skips tagged frames, and a pod accepts those of VLAN 0.
    program.add_rule(&[VlanTag], Drop);
    program.add_rule_unless(Bytes(SOURCE_MAC_OFFSET, &port.mac), Drop);
    let mut ipv6 = vec![link_local(port.mac)];
    for ip in &port.ips {
        match ip {
            IpAddr::V4(ip) => {
                program.add_rule(&[IPV4, Bytes(IPV4_SOURCE_OFFSET, &ip.octets())], Pass);
                program.add_rule(&[ARP, Bytes(ARP_SENDER_MAC, &port.mac), Bytes(ARP_SENDER_IP, &ip.octets())], Pass);
            }
            IpAddr::V6(ip) => ipv6.push(ip.octets()),
        }
    }
    program.add_rule_unless(IPV6, Drop);
    for header in EXTENSION_HEADERS {
        program.add_rule(&[HOP_LIMIT_255, Bytes(IPV6_NEXT_HEADER, &[header])], Drop);
    }
    for from in ipv6.iter().map(|ip| Bytes(IPV6_SOURCE_OFFSET, ip)) {
        for target in &ipv6 {
            program.add_rule(&[from, ICMPV6, NEIGHBOR_ADVERTISEMENT, Bytes(NDP_TARGET_OFFSET, target)], Pass);
        }
        for message in [NEIGHBOR_ADVERTISEMENT, ROUTER_ADVERTISEMENT, REDIRECT] {
            program.add_rule(&[from, ICMPV6, message], Drop);
        }
        program.add_rule(&[from], Pass);
    }
    program.otherwise(Drop)
}

/// The EUI-64 address that the kernel gives an interface.
fn link_local(mac: [u8; 6]) -> [u8; 16] {
    [0xfe, 0x80, 0, 0, 0, 0, 0, 0, mac[0] ^ 2, mac[1], mac[2], 0xff, 0xfe, mac[3], mac[4], mac[5]]
}
