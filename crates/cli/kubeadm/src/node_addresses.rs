//! The addresses of a Node. A cloud controller may set others than the one that the host was configured with.

use std::net::IpAddr;

use anyhow::Context as _;
use host_setup::certs::canonical_san;
pub use host_setup::daemon_flags::PREFERRED_ADDRESS_TYPES as PREFERRED_TYPES;
use host_setup::rest::each;
use ipnet::IpNet;
use nix::sys::socket::SockaddrStorage;
use serde_json::Value;

/// Returns the first IP address of the first of the comma-separated `types` that has one.
pub fn preferred(node: &Value, types: &str) -> Option<IpAddr> {
    types.split(',').find_map(|wanted| {
        each(&node["status"]["addresses"]).find(|one| one["type"] == wanted)?["address"].as_str()?.parse().ok()
    })
}

/// Whether the Node has this IP address or DNS name, in its status or as its kubelet's `--node-ip`.
pub fn node_has_address(node: &Value, name: &str) -> bool {
    let provided = node["metadata"]["annotations"]["alpha.kubernetes.io/provided-node-ip"].as_str();
    let listed = each(&node["status"]["addresses"]).filter_map(|one| one["address"].as_str());
    let name = canonical_san(name);
    listed.chain(provided.into_iter().flat_map(|ips| ips.split(','))).any(|own| canonical_san(own) == name)
}

/// Returns the IP address in an entry of `getifaddrs`.
pub fn ip_of(address: SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
    v4.or(address.as_sockaddr_in6().map(|v6| v6.ip().into()))
}

/// Lists this host's addresses with their prefix lengths, each after the name of its interface.
pub fn interface_addresses() -> anyhow::Result<Vec<(String, IpNet)>> {
    let all = nix::ifaddrs::getifaddrs().context("failed to list the host's addresses")?;
    let network = |address, mask| IpNet::with_netmask(ip_of(address)?, ip_of(mask)?).ok();
    Ok(all.filter_map(|entry| Some((entry.interface_name, network(entry.address?, entry.netmask?)?))).collect())
}
