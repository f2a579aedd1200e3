//! Adds the address at which the API server reaches this Node to the kubelet's serving certificate.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use host_setup::certs::{RenewalPolicy, RequiredCredentials};
use serde_json::Value;

use super::renew;
use crate::config::{Host, Servers};
use crate::node_addresses::{PREFERRED_TYPES, preferred};

/// A request that is not approved stays pending, so attempts must become rare.
const RETRY_FIRST: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(600);

#[derive(Default)]
pub struct ServingAddresses {
    failure: Option<Failure>,
}

struct Failure {
    addresses: BTreeSet<IpAddr>,
    at: Instant,
    delay: Duration,
}

impl ServingAddresses {
    /// Renews the certificate if the Node has an extra address, and the certificate lacks it or is due.
    pub fn sync(&mut self, host: &Host, servers: &Servers, written: &mut Vec<PathBuf>) -> anyhow::Result<()> {
        let node = host.api()?.find(&format!("/api/v1/nodes/{}", host.name()))?.unwrap_or_default();
        let mut addresses = extra_addresses(host, &node);
        // The Node may still list the address that this host has given up, which another host can have by now.
        let former = crate::address_change::former();
        addresses.retain(|address| !former.contains(address));
        self.failure.take_if(|failure| failure.addresses != addresses);
        if addresses.is_empty() {
            return Ok(());
        }
        let message = format!("failed to get a kubelet serving certificate for Node addresses {addresses:?}");
        ensure!(self.failure.as_ref().is_none_or(|failure| failure.at.elapsed() >= failure.delay), message);
        let mut wanted = RequiredCredentials { kubeconfigs: Vec::new(), ..host.wanted(servers) };
        wanted.certificates.retain(|certificate| certificate.path == "kubelet");
        for certificate in &mut wanted.certificates {
            certificate.leaf.names.extend(addresses.iter().map(IpAddr::to_string));
        }
        let renewed = renew::issue(host, &wanted, RenewalPolicy::Due, None, written);
        let delay = self.failure.as_ref().map_or(RETRY_FIRST, |failure| RETRY_MAX.min(failure.delay * 2));
        self.failure = renewed.is_err().then(|| Failure { addresses, at: Instant::now(), delay });
        renewed.context(message)
    }
}

/// Returns the addresses that kube-metrics and the API server dial, except for the configured one. Others are left out
/// because nodes behind NAT may share an ExternalIP, which would not be approved.
fn extra_addresses(host: &Host, node: &Value) -> BTreeSet<IpAddr> {
    let given = host.cluster.api_server.extra_args.iter().filter(|arg| arg.name == "kubelet-preferred-address-types");
    let orders = given.map(|arg| arg.value.as_str()).chain([PREFERRED_TYPES]);
    orders.filter_map(|types| preferred(node, types)).filter(|ip| *ip != host.address().ip()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn only_the_address_that_is_dialed_is_added() {
        for (kind, address, expected) in [
            ("InternalIP", "192.0.2.1", "{}"),
            ("InternalIP", "10.0.0.7", "{10.0.0.7}"),
            ("Hostname", "a", "{203.0.113.1}"),
        ] {
            let addresses =
                json!([{"type": "ExternalIP", "address": "203.0.113.1"}, {"type": kind, "address": address}]);
            let node = json!({"status": {"addresses": addresses}});
            assert_eq!(format!("{:?}", super::extra_addresses(&crate::config::tests::host(false), &node)), expected);
        }
    }
}
