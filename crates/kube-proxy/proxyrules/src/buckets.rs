//! The compact layout's lookup of cluster IPs: first by the last seven bits of the address, then within that bucket.
//! With 10,000 Services, a first packet passes about 200 rules, and a new Service rewrites one bucket.
//!
//! The chains are named like those of Services, so that another kube-proxy's cleanup removes them too.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::config::{Config, Family};

pub(crate) const CLUSTER_IPS: &str = "KUBE-SVC-IPS";
pub(crate) const COUNT: u8 = 128;
const BUCKET_MASK: u8 = COUNT - 1;

pub(crate) fn bucket_of(ip: IpAddr) -> u8 {
    let last = match ip {
        IpAddr::V4(ip) => ip.octets()[3],
        IpAddr::V6(ip) => ip.octets()[15],
    };
    last & BUCKET_MASK
}

pub(crate) fn chain(bucket: u8) -> String {
    format!("{CLUSTER_IPS}-{bucket}")
}

/// Returns the body of [`CLUSTER_IPS`]. Its first rule toggles the masquerade mark for all Services, and its last rule
/// toggles it back for packets that matched no Service. As a result, a packet for a cluster IP that was already marked
/// is not masqueraded.
pub(crate) fn dispatch_rules(config: &Config) -> String {
    let flip = |matches| format!("-A {CLUSTER_IPS}{matches} -j MARK --xor-mark {}\n", config.masquerade_mark());
    let flip = config.masquerade_match().map(flip).unwrap_or_default();
    let jumps = String::from_iter((0..COUNT).map(|bucket| jump(CLUSTER_IPS, bucket, config.family)));
    format!("{flip}{jumps}{flip}")
}

/// The rule in the chain `from` that leads to a bucket.
pub(crate) fn jump(from: &str, bucket: u8, family: Family) -> String {
    let address = |last: u8| match family {
        Family::V4 => IpAddr::from(Ipv4Addr::from_bits(last.into())),
        Family::V6 => IpAddr::from(Ipv6Addr::from_bits(last.into())),
    };
    format!("-A {from} -d {}/{} -j {}\n", address(bucket), address(BUCKET_MASK), chain(bucket))
}
