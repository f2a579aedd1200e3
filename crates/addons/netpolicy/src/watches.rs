//! Decides which pod watches a node runs, and from which pods its rules are computed.
//! - Peers only add to the allowed traffic, so a watch that has not synced cannot allow too much.
//! - A watch stops only after all wanted ones have synced, so no known peer is lost in between.
//! - A peer's address may have been reused by a pod that no policy selects. A node that reports isolation blocks such
//!   an address itself, while the API shows both pods on it with a sandbox. In all other cases the peer is denied until
//!   all pods that could have its address are listed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;

use crate::plan::{NodePolicyRules, namespaced_name};
use crate::pods;
use crate::scope::{self, Scope};

/// One watch of all pods replaces more watches than this. Upstream's API server allows 100 streams per connection.
pub const MAX_WATCHES: usize = 80;
/// How long a watch of all pods is kept after it was last needed, because its list is expensive.
pub const WATCH_ALL_HOLD_TIME: Duration = Duration::from_secs(300);

/// The pod CIDRs of each node, by name.
pub type PodCidrs<'a> = BTreeMap<&'a str, Vec<IpNet>>;

/// The result of [`WatchPlanner::plan_watches`].
#[derive(Debug)]
pub struct WatchPlan {
    /// The watches to run besides that of the node's own pods: at most one more than [`MAX_WATCHES`].
    pub watches: BTreeSet<Scope>,
    /// The pods to compute the rules from.
    pub pods: Vec<Arc<Pod>>,
    /// Whether `pods` has every peer. If not, the rules may allow too little.
    pub is_complete: bool,
    pub(crate) now: Duration,
    pub(crate) synced: BTreeSet<Scope>,
    /// The pod CIDRs of the other nodes.
    pub(crate) remote_cidrs: Vec<IpNet>,
}

#[derive(Debug)]
pub struct WatchPlanner {
    node_name: String,
    blocking_nodes: BTreeSet<String>,
    watches_all_until: Duration,
}

impl WatchPlanner {
    /// Creates the planner of a node that has no watches yet.
    pub fn new(node_name: &str) -> Self {
        Self { node_name: node_name.to_owned(), blocking_nodes: BTreeSet::new(), watches_all_until: Duration::ZERO }
    }

    /// Sets the nodes that [block reused addresses](mark_reused_addresses). Other nodes with a peer are fully watched.
    pub fn set_blocking_nodes(&mut self, names: BTreeSet<String>) {
        self.blocking_nodes = names;
    }

    /// Decides from the node's `own` pods and those of its `synced` watches. `now` is any monotonic time.
    pub fn plan_watches(
        &mut self,
        policies: &[Arc<NetworkPolicy>],
        namespaces: &[Arc<Namespace>],
        cidrs: &PodCidrs<'_>,
        own: &[Arc<Pod>],
        synced: &BTreeMap<Scope, Vec<Arc<Pod>>>,
        now: Duration,
    ) -> WatchPlan {
        let mut known = Vec::from_iter(own.iter().filter(|pod| pods::node(pod) == self.node_name).cloned());
        let peers = scope::peer_scopes(policies, &known, namespaces);
        let is_synced = |scope: &Scope| synced.keys().any(|running| running.covers(scope));
        let mut is_complete = peers.iter().all(is_synced);
        let has_all = is_complete && peers.contains(&Scope::ALL);
        let mut wanted = peers.clone();
        for pod in newest_pods(synced).into_values().filter(|pod| pods::node(pod) != self.node_name) {
            if !has_all && peers.iter().any(|scope| scope.contains(pod)) {
                let is_guarded = pods::missing_sandbox(pod).is_none() && self.blocking_nodes.contains(pods::node(pod));
                let mut reuse_scopes = address_reuse_scopes(pod, cidrs, is_guarded);
                reuse_scopes.retain(|scope| scope != &Scope::of_node(&self.node_name));
                let blocks_reuse = |scope: &Scope| is_guarded && *scope == Scope::of_node(pods::node(pod));
                let is_admitted = reuse_scopes.iter().all(|scope| is_synced(scope) || blocks_reuse(scope));
                wanted.extend(reuse_scopes);
                if !is_admitted {
                    is_complete = false;
                    continue;
                }
            }
            known.push(pod.clone());
        }
        let others = cidrs.iter().filter(|(name, _)| **name != self.node_name);
        let remote_cidrs = others.flat_map(|(_, cidrs)| cidrs).copied().collect();
        let synced = BTreeSet::from_iter(synced.keys().cloned());
        WatchPlan {
            watches: self.next_watches(wanted, synced.clone(), now),
            pods: known,
            is_complete,
            now,
            synced,
            remote_cidrs,
        }
    }

    fn next_watches(&mut self, wanted: BTreeSet<Scope>, synced: BTreeSet<Scope>, now: Duration) -> BTreeSet<Scope> {
        let overlapping = |wanted: BTreeSet<Scope>| if wanted.is_subset(&synced) { wanted } else { &wanted | &synced };
        let needs_all = wanted.contains(&Scope::ALL);
        let watches = overlapping(wanted);
        if needs_all || watches.len() > MAX_WATCHES {
            self.watches_all_until = now + WATCH_ALL_HOLD_TIME;
        }
        if now < self.watches_all_until { overlapping([Scope::ALL].into()) } else { watches }
    }
}

/// Blocks an address that the API shows for several of the node's `own` pods with a sandbox. Other nodes may watch only
/// its previous pod, and would give that pod's access to the new one.
///
/// To block it, the pod in the plan is renamed to a list of all those pods' names. No sandbox has that name, so
/// kube-podnet blocks the bridge port.
pub fn mark_reused_addresses(plan: &mut NodePolicyRules, own: &[Arc<Pod>]) {
    for subject in plan.values_mut().flat_map(|filter| &mut filter.pods) {
        let claimants = own.iter().filter(|pod| {
            pods::missing_sandbox(pod).is_none() && pods::addresses(pod).any(|ip| subject.ips.contains(&ip))
        });
        let names = BTreeSet::from_iter(claimants.map(|pod| namespaced_name(&pod.metadata)));
        if names.len() > 1 {
            subject.name = Vec::from_iter(names).join("/or/");
        }
    }
}

/// Returns the newest version of each pod, by namespace and name. Watches can overlap, and one can lag.
fn newest_pods(synced: &BTreeMap<Scope, Vec<Arc<Pod>>>) -> BTreeMap<(&str, &str), &Arc<Pod>> {
    let version = |pod: &Pod| pod.metadata.resource_version.as_ref()?.parse::<u64>().ok();
    let mut newest = BTreeMap::new();
    for pod in synced.values().flatten() {
        let kept = newest.entry((pods::namespace(&pod.metadata), pods::name(&pod.metadata))).or_insert(pod);
        if version(pod) > version(kept) {
            *kept = pod;
        }
    }
    newest
}

/// Returns the scopes in which another pod may have taken an address of `pod`.
///
/// `is_guarded` means that the pod's node would block such a pod. That node is still watched while `pod` terminates,
/// when reuse is likeliest, in case its report is out of date.
fn address_reuse_scopes(pod: &Pod, cidrs: &PodCidrs<'_>, is_guarded: bool) -> Vec<Scope> {
    let watches_node = !is_guarded || pod.metadata.deletion_timestamp.is_some();
    let mut reuse_scopes = Vec::new();
    for ip in pods::addresses(pod) {
        let assigns = |cidrs: &[IpNet]| cidrs.iter().any(|cidr| cidr.contains(&ip));
        match cidrs.get(pods::node(pod)) {
            Some(own) if assigns(own) => reuse_scopes.extend(watches_node.then(|| Scope::of_node(pods::node(pod)))),
            // Another CNI plugin assigned the address, and may reuse it on any node.
            Some(_) => reuse_scopes.push(Scope::ALL),
            // The caller does not watch Nodes.
            None if cidrs.is_empty() => reuse_scopes.push(Scope::ALL),
            // The Node was deleted. Its kubelet may still run, or another node may have its CIDR.
            None => {
                let successors = cidrs.iter().filter(|(_, cidrs)| assigns(cidrs)).map(|(name, _)| *name);
                reuse_scopes.extend(successors.chain([pods::node(pod)]).map(Scope::of_node));
            }
        }
    }
    reuse_scopes
}
