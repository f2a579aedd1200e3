//! The watches that policies are resolved with: namespaces, DNS servers, this node's pods and their peers.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use client::{Change, Informer};
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::runtime::watcher::Config;
use kube::{Api, Client, Resource};
use netpolicy::dns;
use netpolicy::handover::PeerSyncTransition;
use netpolicy::plan::{NodePolicyRules, plan};
use netpolicy::pods::{self, Pods};
use netpolicy::scope::Scope;
use netpolicy::watches::{WatchPlanner, mark_reused_addresses};
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::plan::pod_cidrs;
use crate::status;

/// How often an unfinished list of pods is logged.
const SLOW_LIST_LOG_PERIOD: Duration = Duration::from_secs(10);

/// Starts informers that trigger a sync.
#[derive(Clone)]
pub(super) struct Watcher {
    pub client: Client,
    pub wake: Arc<Notify>,
    pub token: CancellationToken,
}

impl Watcher {
    /// Watches all objects of a kind. An update that leaves an object the `same` triggers no sync.
    pub fn watch_all<K>(&self, trim: fn(&mut K), same: fn(&K, &K) -> bool) -> Informer<K>
    where
        K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
    {
        self.watch(Api::all(self.client.clone()), Config::default(), trim, same)
    }

    fn watch<K>(&self, api: Api<K>, config: Config, trim: fn(&mut K), same: fn(&K, &K) -> bool) -> Informer<K>
    where
        K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug + Send + Sync + 'static,
    {
        let wake = self.wake.clone();
        Informer::builder(api, config)
            .trim(trim)
            .on_change(move |change| {
                if !matches!(change, Change::Updated { old, new } if same(old, new)) {
                    wake.notify_one();
                }
            })
            .start(self.token.clone())
    }

    /// Returns a watcher whose informers stop when the guard is dropped.
    fn scoped_watcher(&self) -> (Self, DropGuard) {
        let token = self.token.child_token();
        (Self { token: token.clone(), ..self.clone() }, token.drop_guard())
    }

    fn watch_pods(&self, scope: &Scope) -> PodWatch {
        tracing::debug!(?scope, "watching pods for NetworkPolicies");
        let api = match scope.namespace() {
            Some(namespace) => Api::namespaced(self.client.clone(), namespace),
            None => Api::all(self.client.clone()),
        };
        let config = Config {
            label_selector: scope.label_selector(),
            field_selector: scope.field_selector(),
            ..Config::default()
        };
        let (watcher, stop) = self.scoped_watcher();
        let informer = watcher
            .watch(api, config, pods::trim_pod, |old, new| pods::relevant_fields(old) == pods::relevant_fields(new));
        let (listing, scope) = (informer.clone(), scope.clone());
        // Informer handlers are not called when the initial list ends, so this task triggers that sync.
        tokio::spawn(async move {
            while tokio::time::timeout(SLOW_LIST_LOG_PERIOD, listing.synced()).await.is_err() {
                tracing::error!(?scope, "timed out listing pods for NetworkPolicies; check API server connectivity");
            }
            watcher.wake.notify_one();
        });
        PodWatch { informer, _stop: stop }
    }
}

struct PodWatch {
    informer: Informer<Pod>,
    _stop: DropGuard,
}

/// The informers that policies are resolved with. They stop when this is dropped.
pub(super) struct PolicyWatches {
    node_name: String,
    watcher: Watcher,
    namespaces: Informer<Namespace>,
    dns: Informer<EndpointSlice>,
    own: PodWatch,
    peers: BTreeMap<Scope, PodWatch>,
    planner: WatchPlanner,
    /// The instant from which the monotonic times passed to the planner are measured.
    pub started: Instant,
    _stop: DropGuard,
}

impl PolicyWatches {
    pub fn start(node_name: &str, watcher: &Watcher) -> Self {
        let (watcher, stop) = watcher.scoped_watcher();
        let trim = |namespace: &mut Namespace| pods::trim_metadata(&mut namespace.metadata);
        let slices = Api::namespaced(watcher.client.clone(), dns::NAMESPACE);
        Self {
            node_name: node_name.to_owned(),
            namespaces: watcher.watch_all(trim, |old, new| old.metadata.labels == new.metadata.labels),
            dns: watcher.watch(slices, Config::default().labels(dns::DNS_SLICE_SELECTOR), |_| (), |_, _| false),
            own: watcher.watch_pods(&Scope::of_node(node_name)),
            peers: BTreeMap::new(),
            planner: WatchPlanner::new(node_name),
            started: Instant::now(),
            watcher,
            _stop: stop,
        }
    }

    /// Waits until all informers except those of peer pods have synced.
    pub async fn synced(&self) {
        tokio::join!(self.own.informer.synced(), self.namespaces.synced(), self.dns.synced());
    }

    /// Starts and stops peer watches. Returns the plan that `handover` chooses.
    pub fn update_watches(
        &mut self,
        policies: &[Arc<NetworkPolicy>],
        nodes: &[Arc<Node>],
        handover: &mut PeerSyncTransition,
    ) -> Option<NodePolicyRules> {
        let (own, namespaces) = (self.own.informer.list(), self.namespaces.list());
        let cidrs = nodes.iter().map(|node| (pods::name(&node.metadata), pod_cidrs(node))).collect();
        let blocking = nodes.iter().filter(|node| status::reports_isolation(node));
        self.planner.set_blocking_nodes(blocking.filter_map(|node| node.metadata.name.clone()).collect());
        let synced = self.peers.iter().filter(|(_, watch)| watch.informer.is_synced());
        let synced = synced.map(|(scope, watch)| (scope.clone(), watch.informer.list())).collect();
        let decision = self.planner.plan_watches(policies, &namespaces, &cidrs, &own, &synced, self.started.elapsed());
        if self.peers.extract_if(.., |scope, _| !decision.watches.contains(scope)).count() > 0 {
            // Sync again: these rules may include a pod whose deletion a watch that was just stopped never delivered.
            self.watcher.wake.notify_one();
        }
        if decision.watches.contains(&Scope::ALL) && !self.peers.contains_key(&Scope::ALL) {
            tracing::info!("NetworkPolicies of this node's pods require watching all pods");
        }
        for scope in &decision.watches {
            self.peers.entry(scope.clone()).or_insert_with_key(|scope| self.watcher.watch_pods(scope));
        }
        let servers = Vec::from_iter(self.dns.list().iter().map(|slice| dns::placeholder_pod(slice)));
        let (pods, servers) = (Pods::new(&decision.pods, &namespaces), Pods::new(&servers, &namespaces));
        let mut latest = plan(&self.node_name, policies, &pods, &servers);
        mark_reused_addresses(&mut latest, &own);
        handover.choose_plan(latest, policies, &namespaces, &decision)
    }
}
