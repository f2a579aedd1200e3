//! Chooses node and pod subnets that overlap nothing else on the host. Does no IO.

use std::net::Ipv4Addr;

use anyhow::{Context as _, bail};
use ipnet::Ipv4Net;

use crate::cluster::{Cluster, SERVICE_CIDR};

/// A network that is in use.
#[derive(Clone, Debug)]
pub struct UsedNetwork {
    pub net: Ipv4Net,
    /// The user of the network, for messages.
    pub by: String,
}

/// Finds a network in use that shares addresses with `net`.
pub fn find_overlap(net: Ipv4Net, used: &[UsedNetwork]) -> Option<&UsedNetwork> {
    used.iter().find(|other| other.net.contains(&net) || net.contains(&other.net))
}

/// Sets the subnets of a new cluster. Subnets that the user chose are checked, and never replaced.
pub fn assign(cluster: &mut Cluster, mut used: Vec<UsedNetwork>) -> anyhow::Result<()> {
    used.push(UsedNetwork { net: SERVICE_CIDR.parse()?, by: "the Service network".to_owned() });
    let net = |a: u8, b: u8, c: u8, length: u8| Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, 0), length);
    let nodes = (cluster.index..64).map(|n| net(172, 30, n, 24));
    let nodes = nodes.chain((160..224).map(|n| net(192, 168, n, 24))).chain((0..64).map(|n| net(198, 19, n, 24)));
    let pods = (cluster.index..64).map(|n| net(10, 244 - n, 0, 16)).chain((64..128).map(|n| net(100, n, 0, 16)));
    let node_subnet = choose_subnet("node", cluster.node_subnet, nodes, &used)?;
    used.push(UsedNetwork { net: node_subnet, by: "the node subnet".to_owned() });
    cluster.pod_subnet = Some(choose_subnet("pod", cluster.pod_subnet, pods, &used)?);
    cluster.node_subnet = Some(node_subnet);
    Ok(())
}

fn choose_subnet(
    name: &str,
    given: Option<Ipv4Net>,
    mut candidates: impl Iterator<Item = Ipv4Net>,
    used: &[UsedNetwork],
) -> anyhow::Result<Ipv4Net> {
    let Some(given) = given else {
        let free = candidates.find(|net| find_overlap(*net, used).is_none());
        return free.with_context(|| format!("every default {name} subnet is in use; pass a free --{name}-subnet"));
    };
    if let Some(UsedNetwork { net, by }) = find_overlap(given, used) {
        bail!("the {name} subnet {given} overlaps {net} ({by}); choose another --{name}-subnet, or omit it");
    }
    Ok(given)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assigned(node_subnet: &str, routes: &[&str]) -> String {
        let mut cluster = Cluster { node_subnet: node_subnet.parse().ok(), ..Cluster::default() };
        let used =
            routes.iter().map(|net| UsedNetwork { net: net.parse().expect("valid"), by: "a route".into() }).collect();
        assign(&mut cluster, used)
            .map_or_else(|e| e.to_string(), |()| format!("{} {}", cluster.subnet(), cluster.pod_cidr()))
    }

    #[test]
    fn defaults_avoid_the_hosts_routes() {
        assert_eq!(assigned("", &["172.17.0.0/16"]), "172.30.0.0/24 10.244.0.0/16");
        assert_eq!(assigned("", &["172.30.0.0/16", "10.0.0.0/8"]), "192.168.160.0/24 100.64.0.0/16");
        assert_eq!(assigned("10.244.1.0/24", &[]), "10.244.1.0/24 10.243.0.0/16");
    }

    #[test]
    fn a_chosen_subnet_that_overlaps_is_refused() {
        assert!(assigned("172.17.3.0/24", &["172.17.0.0/16"]).contains("overlaps 172.17.0.0/16 (a route)"));
        assert!(assigned("10.100.0.0/24", &[]).contains("the Service network"));
    }
}
