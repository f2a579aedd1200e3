//! The IPv6 addresses of a dual-stack cluster. Does no IO.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::Ipv6Net;

/// The unique local /48 of the cluster with this index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prefix(pub u8);

impl Prefix {
    fn host_address(self, subnet: u16, host: u8) -> Ipv6Addr {
        Ipv6Addr::new(0xfd63, 0x6f78, 0x7300 | u16::from(self.0), subnet, 0, 0, 0, host.into())
    }

    pub fn node_subnet(self) -> Ipv6Net {
        Ipv6Net::new_assert(self.host_address(0, 0), 64)
    }

    /// The pod network, with room for 256 pod CIDRs.
    pub fn pod_subnet(self) -> Ipv6Net {
        Ipv6Net::new_assert(self.host_address(0x100, 0), 56)
    }

    pub fn service_subnet(self) -> Ipv6Net {
        Ipv6Net::new_assert(self.host_address(0x96, 0), 112)
    }

    /// The IPv6 counterpart of an IPv4 address on the bridge's network.
    pub fn address(self, ipv4: Ipv4Addr) -> Ipv6Addr {
        self.host_address(0, ipv4.octets()[3])
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::Cluster;

    #[test]
    fn ipv6_follows_ipv4_in_a_dual_stack_cluster() {
        let lists = |dual_stack| {
            let cluster = Cluster { index: 2, dual_stack, ..Cluster::default() };
            [
                cluster.node_ips(&cluster.node(1)),
                cluster.pod_cidrs(),
                cluster.service_cidrs(),
                cluster.load_balancer_ranges(),
            ]
        };
        assert_eq!(lists(false), ["172.30.2.11", "10.242.0.0/16", "10.96.0.0/12", "172.30.2.200-172.30.2.250"]);
        let expected = [
            "172.30.2.11,fd63:6f78:7302::b",
            "10.242.0.0/16,fd63:6f78:7302:100::/56",
            "10.96.0.0/12,fd63:6f78:7302:96::/112",
            "172.30.2.200-172.30.2.250,fd63:6f78:7302::c8-fd63:6f78:7302::fa",
        ];
        assert_eq!(lists(true), expected);
    }
}
