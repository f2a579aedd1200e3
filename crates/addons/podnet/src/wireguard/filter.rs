//! The nftables rules of the `wireguard` mode. Encryption does not depend on them.

use std::fmt::Write as _;

use ipnet::IpNet;

use super::{DEVICE, OUTSIDE_MARK};

/// Returns chains for the policy table.
///
/// The first drops packets that have a pod's source address but came neither from a local pod nor through the tunnel.
/// The second marks connections that came to a NodePort or host port from outside the tunnel, so that replies to a
/// control-plane host return the same way.
pub fn chains(bridge: &str, cluster_cidrs: &[IpNet]) -> String {
    let mut forged = String::new();
    for cidr in cluster_cidrs {
        let header = if cidr.addr().is_ipv4() { "ip" } else { "ip6" };
        let _ = writeln!(
            forged,
            "\t\tiifname != {{ \"{bridge}\", \"{DEVICE}\" }} {header} saddr {cidr} counter name \"denied\" drop"
        );
    }
    format!(
        "\tchain filter-unencrypted {{\n\t\ttype filter hook forward priority filter - 2; policy accept;\n{forged}\t}}\n\
         \tchain filter-outside-tunnel {{\n\t\ttype filter hook prerouting priority 200; policy accept;\n\
         \t\tiifname \"{bridge}\" ct direction original accept\n\
         \t\tiifname != \"{DEVICE}\" ct status dnat meta mark set meta mark | {OUTSIDE_MARK}\n\t}}\n"
    )
}
