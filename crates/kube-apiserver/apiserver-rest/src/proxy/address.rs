//! Restricts the targets of proxied requests. Users write the addresses of pods, nodes and endpoints, so these must not
//! expose what only this server can reach: its loopback interface, where the store may listen, or a cloud metadata
//! service.

use std::net::IpAddr;

use api::ApiError;
use apiserver_storage::listers::Listers;

pub async fn check_proxy_target(host: &str) -> Result<(), ApiError> {
    let mut found =
        tokio::net::lookup_host((host, 0)).await.map_err(|error| ApiError::bad_request(error.to_string()))?;
    if found.any(|address| is_local(address.ip())) { Err(ApiError::bad_request("address not allowed")) } else { Ok(()) }
}

fn is_local(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    let on_link = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    on_link || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast()
}

/// Returns whether a pod in the namespace has this IP. A user who can write endpoints can put any address in them.
pub(crate) fn is_pod_ip(api: &dyn Listers, namespace: &str, ip: &str) -> bool {
    let quoted = format!("{ip:?}");
    let pods = api.cached("pods").in_namespace(namespace);
    let mut mentioning = pods.iter().filter(|pod| pod.body_contains(&quoted)).map(|pod| pod.value());
    mentioning.any(|pod| pod["status"]["podIPs"].as_array().is_some_and(|all| all.iter().any(|own| own["ip"] == ip)))
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn local_addresses_are_rejected() {
        for host in ["localhost", "127.0.0.2", "::ffff:127.0.0.1", "0.0.0.0", "169.254.169.254", "fe80::1"] {
            assert!(super::check_proxy_target(host).await.is_err(), "{host}");
        }
        assert!(
            super::check_proxy_target("10.0.0.1").await.is_ok() && super::check_proxy_target("fd00::1").await.is_ok()
        );
    }
}
