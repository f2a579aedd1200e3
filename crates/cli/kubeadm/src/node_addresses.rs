//! The addresses of a Node. A cloud controller may set others than the one that the host was configured with.

use std::net::IpAddr;

use host_setup::certs::canonical;
pub use host_setup::daemon_flags::PREFERRED_ADDRESS_TYPES as PREFERRED_TYPES;
use host_setup::rest::each;
use serde_json::Value;

/// Returns the first IP address of the first of the comma-separated `types` that has one.
pub fn preferred(node: &Value, types: &str) -> Option<IpAddr> {
    types.split(',').find_map(|wanted| {
        each(&node["status"]["addresses"]).find(|one| one["type"] == wanted)?["address"].as_str()?.parse().ok()
    })
}

/// Whether the Node has this IP address or DNS name, in its status or as its kubelet's `--node-ip`.
pub fn includes(node: &Value, name: &str) -> bool {
    let provided = node["metadata"]["annotations"]["alpha.kubernetes.io/provided-node-ip"].as_str();
    let listed = each(&node["status"]["addresses"]).filter_map(|one| one["address"].as_str());
    let name = canonical(name);
    listed.chain(provided.into_iter().flat_map(|ips| ips.split(','))).any(|own| canonical(own) == name)
}
