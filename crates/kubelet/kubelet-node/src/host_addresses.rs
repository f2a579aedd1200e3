//! Publishes the host's addresses that the Node's status does not list. kube-dns accepts queries from them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};

const ANNOTATION: &str = "coxswain.io/other-addresses";
/// In IPVS mode, upstream's kube-proxy assigns every Service's address to this interface.
const IPVS_INTERFACE: &str = "kube-ipvs0";

/// The addresses from which this host can reach other hosts.
pub fn assigned() -> nix::Result<BTreeSet<IpAddr>> {
    let entries = nix::ifaddrs::getifaddrs()?.filter(|entry| entry.interface_name != IPVS_INTERFACE);
    let addresses = entries.filter_map(|entry| entry.address).filter_map(|address| {
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or(address.as_sockaddr_in6().filter(|v6| !v6.ip().is_unicast_link_local()).map(|v6| v6.ip().into()))
    });
    Ok(addresses.filter(|ip| !ip.is_loopback()).collect())
}

/// The merge patch that brings the annotation up to date, if it needs one.
pub fn patch(node: &Node, assigned: &BTreeSet<IpAddr>) -> Option<Value> {
    let listed = || node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    let others = assigned.iter().map(IpAddr::to_string).filter(|ip| listed().all(|one| one.address != *ip));
    let wanted = Some(Vec::from_iter(others).join(",")).filter(|text| !text.is_empty());
    let published = node.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION));
    (published != wanted.as_ref()).then(|| json!({"metadata": {"annotations": {ANNOTATION: wanted}}}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_to_unlisted_addresses_are_written() {
        for (published, assigned, written) in [
            (json!({}), "10.0.0.1", None),
            (json!({}), "10.0.0.1 fd00::1 10.9.0.1", Some(json!("10.9.0.1,fd00::1"))),
            (json!({ANNOTATION: "10.9.0.1"}), "10.0.0.1 10.9.0.1", None),
            (json!({ANNOTATION: "10.9.0.1"}), "10.0.0.1", Some(Value::Null)),
        ] {
            let status = json!({"addresses": [{"type": "InternalIP", "address": "10.0.0.1"}]});
            let node = json!({"metadata": {"annotations": published}, "status": status});
            let node = serde_json::from_value(node).expect("a Node");
            let patch = patch(&node, &assigned.split(' ').map(|ip| ip.parse().expect("an address")).collect());
            assert_eq!(patch, written.map(|value| json!({"metadata": {"annotations": {ANNOTATION: value}}})));
        }
    }
}
