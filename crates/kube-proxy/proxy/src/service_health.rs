//! The `healthCheckNodePort` servers: tell a load balancer whether this node has endpoints of a Service of
//! `externalTrafficPolicy: Local`.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::StatusCode;
use jiff::Timestamp;
use proxyrules::{Family, HealthCheckPort, NodePortAddresses, ServiceKey};
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::health::ProxyHealth;
use crate::http::{Handler, HealthResponse, serve};

/// Runs one server per Service, for all of its IP families. The sync loops share it.
pub struct ServiceHealth {
    proxy: Arc<ProxyHealth>,
    state: Mutex<State>,
    /// The `nodePortAddresses` of each family that is proxied.
    addresses: Arc<parking_lot::Mutex<[Option<NodePortAddresses>; 2]>>,
}

#[derive(Default)]
struct State {
    /// The health checks of IPv4 and of IPv6.
    wanted: [Vec<(ServiceKey, HealthCheckPort)>; 2],
    servers: HashMap<ServiceKey, Server>,
}

struct Server {
    port: u16,
    local_endpoints: Arc<AtomicUsize>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl ServiceHealth {
    pub fn new(proxy: Arc<ProxyHealth>) -> Self {
        Self { proxy, state: Mutex::default(), addresses: Arc::default() }
    }

    /// Restricts the servers to the addresses on which node ports are open.
    pub(crate) fn set_addresses(&self, family: Family, addresses: NodePortAddresses) {
        self.addresses.lock()[family as usize] = Some(addresses);
    }

    /// Replaces the health checks of one IP family.
    pub async fn sync(&self, family: Family, wanted: Vec<(ServiceKey, HealthCheckPort)>) {
        self.state.lock().await.wanted[family as usize] = wanted;
        self.reconcile_servers().await;
    }

    /// Starts, stops and updates the servers to match the health checks. For a dual-stack Service, the family with more
    /// local endpoints is reported.
    pub async fn reconcile_servers(&self) {
        let mut state = self.state.lock().await;
        let mut both = state.wanted.concat();
        both.sort_by_key(|(_, check)| check.local_endpoints);
        let wanted: HashMap<_, _> = both.into_iter().collect();
        for (key, mut server) in std::mem::take(&mut state.servers) {
            if wanted.get(&key).is_some_and(|check| check.port == server.port) {
                state.servers.insert(key, server);
            } else {
                // Wait until the listener is closed, because another Service may need its port.
                server.stop.cancel();
                let _ = (&mut server.task).await;
            }
        }
        for (key, check) in wanted {
            if let Some(server) = state.servers.get(&key) {
                server.local_endpoints.store(check.local_endpoints, Ordering::Relaxed);
                continue;
            }
            match self.start(&key, &check).await {
                Ok(server) => drop(state.servers.insert(key, server)),
                Err(error) => {
                    tracing::error!(
                        %error, service = %key, port = check.port,
                        "failed to listen on the Service's healthCheckNodePort"
                    );
                }
            }
        }
    }

    async fn start(&self, key: &ServiceKey, check: &HealthCheckPort) -> std::io::Result<Server> {
        let dual = TcpListener::bind(SocketAddr::from((Ipv6Addr::UNSPECIFIED, check.port))).await;
        // A host may have no IPv6 at all.
        let listener = match dual {
            Err(error) if error.kind() != std::io::ErrorKind::AddrInUse => {
                TcpListener::bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, check.port))).await?
            }
            listener => listener?,
        };
        let local_endpoints = Arc::new(AtomicUsize::new(check.local_endpoints));
        let stop = CancellationToken::new();
        let handler = handler(self.proxy.clone(), key.clone(), local_endpoints.clone());
        let addresses = self.addresses.clone();
        let task = tokio::spawn(serve(listener, move |ip| is_served(&addresses.lock(), ip), handler, stop.clone()));
        Ok(Server { port: check.port, local_endpoints, stop, task })
    }
}

/// Whether health checks are answered on `ip`. An IP family without a proxier is served only if the other family's
/// `nodePortAddresses` are unrestricted.
fn is_served(addresses: &[Option<NodePortAddresses>; 2], ip: IpAddr) -> bool {
    let family = if ip.is_ipv4() { Family::V4 } else { Family::V6 };
    match addresses[family as usize].as_ref().or(addresses.iter().flatten().next()) {
        Some(NodePortAddresses::Only(ips)) => ips.contains(&ip),
        Some(NodePortAddresses::All) | None => true,
    }
}

fn handler(proxy: Arc<ProxyHealth>, key: ServiceKey, local_endpoints: Arc<AtomicUsize>) -> Handler {
    Arc::new(move |_path| {
        let healthy = proxy.is_healthy(Timestamp::now());
        Some(health_response(&key, local_endpoints.load(Ordering::Relaxed), healthy))
    })
}

fn health_response(key: &ServiceKey, local_endpoints: usize, healthy: bool) -> HealthResponse {
    let ok = local_endpoints > 0 && healthy;
    let body = serde_json::json!({
        "service": {"namespace": key.namespace, "name": key.name},
        "localEndpoints": local_endpoints,
        "serviceProxyHealthy": healthy,
    });
    HealthResponse {
        status: if ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE },
        headers: vec![("X-Load-Balancing-Endpoint-Weight", local_endpoints.to_string())],
        body: body.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_checks_follow_node_port_addresses() {
        let ips = ["10.0.0.1", "192.0.2.1", "2001:db8::1"].map(|ip| ip.parse::<IpAddr>().expect("an address"));
        let served = |addresses: [Option<NodePortAddresses>; 2]| ips.map(|ip| is_served(&addresses, ip));
        let (first, all) = (Some(NodePortAddresses::Only([ips[0]].into())), Some(NodePortAddresses::All));
        assert_eq!(served([first.clone(), None]), [true, false, false]);
        assert_eq!(served([first, all.clone()]), [true, false, true]);
        assert_eq!(served([all, None]), [true; 3]);
    }

    #[test]
    fn only_a_healthy_node_with_endpoints_takes_traffic() {
        let check = |endpoints, healthy, expected: u16| {
            let page = health_response(&ServiceKey::new("ns", "svc"), endpoints, healthy);
            assert_eq!(page.status.as_u16(), expected, "{}", page.body);
        };
        check(2, true, 200);
        check(0, true, 503);
        check(2, false, 503);
    }
}
