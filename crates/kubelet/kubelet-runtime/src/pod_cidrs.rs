//! Detects sandboxes with addresses from former pod CIDRs. A re-registered node can get new CIDRs, and another node its
//! old ones.
//!
//! Not every CNI plugin uses these CIDRs. So each sandbox is annotated with the node's CIDRs at its creation, and is
//! replaced only if its address came from them.

use std::net::IpAddr;

use kubelet_common::node_cache::NodeCache;

/// The sandbox annotation with the node's pod CIDRs.
pub const ANNOTATION: &str = "coxswain.io/pod-cidrs";

/// Returns the node's pod CIDRs, separated by commas. Empty while they are unknown.
pub fn of_node(node: &NodeCache) -> String {
    let node = node.get();
    node.as_ref().and_then(|node| node.spec.as_ref()?.pod_cidrs.as_ref()).map(|all| all.join(",")).unwrap_or_default()
}

/// Returns whether an address is in a CIDR that the node `had`, and in none that it `has` now.
pub fn is_from_former_cidr(ips: &[String], had: &str, has: &str) -> bool {
    let is_in =
        |ranges: &str, ip: &IpAddr| ranges.split(',').filter_map(gosyntax::net::cidr).any(|range| range.contains(ip));
    !has.is_empty() && ips.iter().flat_map(|ip| ip.parse()).any(|ip| is_in(had, &ip) && !is_in(has, &ip))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_an_address_from_a_former_cidr_is_detected() {
        let (one, two) = ("10.0.1.0/24,fd00:1::/64", "10.0.2.0/24");
        for (ip, had, has, expected) in [
            ("10.0.1.5", one, two, true),
            ("fd00:1::5", one, two, true),
            ("10.0.1.5", one, one, false),
            ("10.0.1.5", one, "", false),
            ("10.0.1.5", "", two, false),
            ("192.168.0.5", one, two, false),
        ] {
            assert_eq!(super::is_from_former_cidr(&[ip.to_owned()], had, has), expected, "{ip} {had} {has}");
        }
    }
}
