//! The clients that may query: this host, the networks of `--allow-from`, and the cluster's nodes and pods.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use client::informer::Change;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, Semaphore};

/// The Node annotation in which the kubelet lists the host's addresses that are not in the Node's status.
pub(crate) const OTHER_ADDRESSES: &str = "coxswain.io/other-addresses";
const PRIVATE_NETWORKS: &str =
    "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10 169.254.0.0/16 198.18.0.0/15 240.0.0.0/4
    fc00::/7 fe80::/9";
/// How long a query waits for its sender to become known. Resolvers retry after 2.5 s or more.
const UNKNOWN_CLIENT_WAIT: Duration = Duration::from_secs(2);
const MAX_WAITING_QUERIES: usize = 256;
/// Limits how often unknown clients make the server list its interfaces.
const HOST_ADDRESSES_MAX_AGE: Duration = Duration::from_secs(1);

pub struct AllowedClients {
    allowed: Vec<IpNet>,
    /// Private networks, which may query until the Nodes are listed, so that external names resolve while the API
    /// server is down. That reveals no Service, because Services are listed after the Nodes.
    private: Vec<IpNet>,
    /// The number of Nodes and Pods that have each network, grouped by prefix length. A lookup tries each length.
    in_cluster: RwLock<BTreeMap<u8, HashMap<IpNet, usize>>>,
    /// This host's addresses, and when they were read.
    host_addresses: Option<Mutex<(Vec<IpAddr>, Instant)>>,
    knows_nodes: AtomicBool,
    refusals: AtomicU64,
    first_unknown: Notify,
    changed: Notify,
    waiting: Semaphore,
}

fn interface_addresses() -> Vec<IpAddr> {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| interface.address);
    all.filter_map(|it| it.as_sockaddr_in().map(|v4| v4.ip().into()).or(it.as_sockaddr_in6().map(|v6| v6.ip().into())))
        .collect()
}

impl AllowedClients {
    pub fn new(allowed: &[IpNet]) -> Self {
        Self {
            allowed: allowed.to_vec(),
            private: PRIVATE_NETWORKS.split_whitespace().map(|text| text.parse().expect("our own list")).collect(),
            in_cluster: RwLock::default(),
            host_addresses: None,
            knows_nodes: AtomicBool::new(false),
            refusals: AtomicU64::new(0),
            first_unknown: Notify::new(),
            changed: Notify::new(),
            waiting: Semaphore::new(MAX_WAITING_QUERIES),
        }
    }

    /// Also allows the addresses of this host's interfaces, as they change.
    pub(crate) fn including_host(self) -> Self {
        Self { host_addresses: Some(Mutex::new((interface_addresses(), Instant::now()))), ..self }
    }

    pub fn set_synced(&self) {
        self.knows_nodes.store(true, Ordering::Release);
    }

    /// Waits until an unknown client has sent a query.
    pub(crate) async fn first_unknown_query(&self) {
        self.first_unknown.notified().await;
    }

    pub fn apply_change<K>(&self, change: &Change<K>, networks: fn(&K) -> Vec<IpNet>) {
        let (removed, added) = match change {
            Change::Added(object) => (Vec::new(), networks(object)),
            Change::Updated { old, new } => (networks(old), networks(new)),
            Change::Deleted(object) => (networks(object), Vec::new()),
        };
        let mut all = self.in_cluster.write();
        for network in added {
            *all.entry(network.prefix_len()).or_default().entry(network).or_default() += 1;
        }
        for network in removed {
            let counts = all.entry(network.prefix_len()).or_default();
            if let Some(count @ 2..) = counts.remove(&network) {
                counts.insert(network, count - 1);
            }
        }
        self.changed.notify_waiters();
    }

    /// Like [`Self::admit`], but waits briefly for an unknown client: a new pod can query before its status has its
    /// address.
    pub(crate) async fn admit_or_wait(&self, ip: IpAddr) -> bool {
        if self.contains(ip.to_canonical()) {
            return true;
        }
        if let Ok(_permit) = self.waiting.try_acquire() {
            self.first_unknown.notify_one();
            let known = async {
                let mut changed = self.changed.notified();
                while !self.contains(ip.to_canonical()) {
                    changed.await;
                    changed = self.changed.notified();
                }
            };
            let _ = tokio::time::timeout(UNKNOWN_CLIENT_WAIT, known).await;
        }
        self.admit(ip)
    }

    /// Returns whether `ip` may query. Refusals are logged at growing intervals, because any host can cause them.
    pub(crate) fn admit(&self, ip: IpAddr) -> bool {
        if self.contains(ip.to_canonical()) {
            return true;
        }
        self.first_unknown.notify_one();
        let refusals = self.refusals.fetch_add(1, Ordering::Relaxed) + 1;
        if refusals.is_power_of_two() {
            tracing::warn!(
                %ip, refusals, nodes_synced = self.knows_nodes.load(Ordering::Acquire),
                "ignored DNS query from an address of no known node or pod; add its CIDR to --allow-from to allow it"
            );
        }
        false
    }

    fn contains(&self, ip: IpAddr) -> bool {
        let is_in = |networks: &[IpNet]| networks.iter().any(|network| network.contains(&ip));
        if ip.is_loopback()
            || is_in(&self.allowed)
            || (!self.knows_nodes.load(Ordering::Acquire) && is_in(&self.private))
        {
            return true;
        }
        let all = self.in_cluster.read();
        all.iter().any(|(bits, counts)| IpNet::new(ip, *bits).is_ok_and(|around| counts.contains_key(&around.trunc())))
            || self.is_host_address(ip)
    }

    fn is_host_address(&self, ip: IpAddr) -> bool {
        let Some(mut known) = self.host_addresses.as_ref().map(Mutex::lock) else { return false };
        if known.1.elapsed() > HOST_ADDRESSES_MAX_AGE {
            *known = (interface_addresses(), Instant::now());
        }
        known.0.contains(&ip)
    }
}

fn host_networks<'a>(addresses: impl Iterator<Item = &'a str>) -> impl Iterator<Item = IpNet> {
    addresses.filter_map(|text| text.parse::<IpAddr>().ok()).map(IpNet::from)
}

/// A Node's addresses and pod CIDRs.
pub(crate) fn node_networks(node: &Node) -> Vec<IpNet> {
    let listed = node.status.iter().flat_map(|status| status.addresses.iter().flatten()).map(|one| &*one.address);
    let others = node.metadata.annotations.iter().filter_map(|all| all.get(OTHER_ADDRESSES));
    let pods = node.spec.iter().flat_map(|spec| spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr));
    let pods = pods.filter_map(|text| gosyntax::net::cidr(text)).map(|network| network.trunc());
    host_networks(listed.chain(others.flat_map(|text| text.split(',')))).chain(pods).collect()
}

/// Returns a Pod's addresses, or none if it has terminated, because they may have been reassigned.
pub(crate) fn pod_networks(pod: &Pod) -> Vec<IpNet> {
    let active = pod.status.iter().filter(|status| !matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")));
    host_networks(active.flat_map(|status| status.pod_ips.iter().flatten()).map(|one| &*one.ip)).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt as _;
    use serde_json::json;

    use super::*;

    fn node(address: &str, pods: &str) -> Arc<Node> {
        let node = json!({
            "metadata": {"annotations": {OTHER_ADDRESSES: "10.9.0.1,fd09::1"}},
            "spec": {"podCIDRs": [pods]},
            "status": {"addresses": [{"type": "ExternalIP", "address": address}]},
        });
        Arc::new(serde_json::from_value(node).expect("a Node"))
    }

    fn check(clients: &AllowedClients, ips: &str, expected: bool) {
        for ip in ips.split(' ') {
            assert_eq!(clients.admit(ip.parse().expect("an address")), expected, "{ip}");
        }
    }

    #[test]
    fn neighbors_are_refused_once_the_nodes_are_known() {
        let clients = AllowedClients::new(&["198.51.100.0/24".parse().expect("a network")]);
        check(&clients, "192.0.2.2", false);
        check(&clients, "10.0.0.2 198.51.100.7", true);
        clients.apply_change(&Change::Added(node("10.0.0.1", "203.0.113.0/25")), node_networks);
        clients.apply_change(&Change::Added(node("2001:db8::1", "2001:db8:1::/80")), node_networks);
        clients.set_synced();
        check(&clients, "::1 127.0.0.1 198.51.100.7 10.9.0.1 fd09::1", true);
        check(&clients, "10.0.0.1 ::ffff:10.0.0.1 203.0.113.9 2001:db8::1 2001:db8:1::9", true);
        check(&clients, "10.0.0.2 ::ffff:10.0.0.2 169.254.0.2 fe80::2 203.0.113.200 2001:db8::2", false);
    }

    #[test]
    fn a_pod_outside_the_pod_cidrs_is_admitted_while_it_runs() {
        let pod = |phase| {
            let pod = json!({"metadata": {}, "status": {"phase": phase, "podIPs": [{"ip": "10.0.0.7"}]}});
            Arc::new(serde_json::from_value(pod).expect("a Pod"))
        };
        let clients = AllowedClients::new(&[]);
        clients.set_synced();
        assert_eq!(clients.first_unknown_query().now_or_never(), None);
        check(&clients, "10.0.0.7", false);
        assert_eq!(clients.first_unknown_query().now_or_never(), Some(()));
        clients.apply_change(&Change::Added(pod("Pending")), pod_networks);
        check(&clients, "10.0.0.7", true);
        clients.apply_change(&Change::Updated { old: pod("Pending"), new: pod("Succeeded") }, pod_networks);
        check(&clients, "10.0.0.7", false);
    }

    #[tokio::test]
    async fn a_limited_number_of_queries_wait_for_their_sender_to_become_known() {
        let clients = AllowedClients::new(&[]);
        clients.set_synced();
        let query = || Box::pin(clients.admit_or_wait([10, 0, 0, 1].into()));
        let mut waiting = Vec::from_iter((0..MAX_WAITING_QUERIES).map(|_| query()));
        assert!(waiting.iter_mut().all(|query| query.now_or_never().is_none()));
        assert_eq!(clients.first_unknown_query().now_or_never(), Some(()));
        assert_eq!(query().now_or_never(), Some(false));
        for (address, expected) in [("10.0.0.2", None), ("10.0.0.1", Some(true))] {
            clients.apply_change(&Change::Added(node(address, "10.244.0.0/24")), node_networks);
            assert_eq!(waiting[0].as_mut().now_or_never(), expected);
        }
    }

    #[test]
    fn an_address_is_removed_with_the_last_node_that_has_it() {
        let (clients, old) = (AllowedClients::new(&[]), node("192.0.2.1", "10.244.0.0/24"));
        clients.set_synced();
        clients.apply_change(&Change::Added(old.clone()), node_networks);
        clients.apply_change(&Change::Added(old.clone()), node_networks);
        clients.apply_change(
            &Change::Updated { old: old.clone(), new: node("192.0.2.2", "10.244.0.0/24") },
            node_networks,
        );
        check(&clients, "192.0.2.1 192.0.2.2", true);
        clients.apply_change(&Change::Deleted(old), node_networks);
        check(&clients, "192.0.2.1", false);
    }
}
