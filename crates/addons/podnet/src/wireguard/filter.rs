//! The nftables rules of the `wireguard` mode. The [routes](super::routes) keep traffic encrypted without them.

use ipnet::IpNet;

use super::{DEVICE, OUTSIDE_TUNNEL_MARK};

/// Returns chains for the policy table. They drop packets from or to other nodes' pods that bypass the tunnel.
pub fn chains(bridge: &str, cluster_cidrs: &[IpNet]) -> String {
    let drop_outside = |link: &str, address: &str| {
        Vec::from_iter(cluster_cidrs.iter().map(|cidr| {
            let header = if cidr.addr().is_ipv4() { "ip" } else { "ip6" };
            format!(
                r#"{link} != {{ "lo", "{bridge}", "{DEVICE}" }} {header} {address} {cidr} counter name "denied" drop"#
            )
        }))
    };
    let mark_outside = [
        format!(r#"iifname "{bridge}" ct direction original accept"#),
        format!(r#"iifname != "{DEVICE}" ct status dnat meta mark set meta mark | {OUTSIDE_TUNNEL_MARK}"#),
    ];
    [
        // A pod's source address is accepted only from a local pod or through the tunnel.
        chain("filter-unencrypted-in", "forward priority filter - 2", &drop_outside("iifname", "saddr")),
        // A more specific route, for example from DHCP, must not lead around the tunnel.
        chain("filter-unencrypted-out", "postrouting priority filter", &drop_outside("oifname", "daddr")),
        // Replies to a control-plane host that connected to a NodePort or host port return outside the tunnel.
        chain("filter-outside-tunnel", "prerouting priority 200", &mark_outside),
    ]
    .concat()
}

fn chain(name: &str, hook: &str, rules: &[String]) -> String {
    format!("\tchain {name} {{\n\t\ttype filter hook {hook}; policy accept;\n\t\t{}\n\t}}\n", rules.join("\n\t\t"))
}
