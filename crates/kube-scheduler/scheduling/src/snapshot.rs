//! The scheduler's view of the cluster, updated incrementally.
//!
//! Every change of a node, its pods or its nominated pods gives the node a new, unique version.
//!
//! Invariants: a pod on an unknown node stays in `on_unknown_nodes` until the node appears. `images` counts the nodes that have
//! each image. `order` is recomputed only after the set of nodes or their zones changed. Cloning is cheap because nodes
//! are shared, so a decision's input can be kept for replay.

use std::collections::{BTreeMap, HashMap, VecDeque, vec_deque};
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde::{Deserialize, Serialize};

use crate::devices::Devices;
use crate::key::Key;
use crate::labels::Labels;
use crate::node::NodeInfo;
use crate::pod::{Owner, PodInfo};
use crate::pod_index::{NodeCounts, PodIndex};
use crate::selector::Selector;
use crate::storage::{CsiState, Storage};

/// How many pod changes are kept. That is more than usually happen between two decisions for equivalent pods.
const MAX_POD_CHANGES: usize = 4096;

/// The addition of a pod to a node, or its removal.
#[derive(Clone, Debug)]
pub struct PodChange {
    /// The node's index.
    pub at: usize,
    pub pod: Arc<PodInfo>,
    pub is_addition: bool,
}

impl PodChange {
    /// Returns 1 for an addition and -1 for a removal.
    pub(crate) fn delta(&self) -> i64 {
        if self.is_addition { 1 } else { -1 }
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Snapshot {
    nodes: Vec<Arc<NodeInfo>>,
    /// The version of each node.
    versions: Vec<u64>,
    /// The version that was last given to a node.
    clock: u64,
    index: HashMap<Arc<str>, usize>,
    #[serde(skip)]
    order: OnceLock<Arc<[u32]>>,
    #[serde(rename = "homeless")]
    on_unknown_nodes: HashMap<Box<str>, Vec<Arc<PodInfo>>>,
    images: HashMap<Box<str>, usize>,
    /// Indexes all pods, including those on unknown nodes.
    #[serde(skip)]
    pod_index: PodIndex,
    /// Nominated pods by node name.
    nominated: HashMap<Box<str>, Vec<Arc<PodInfo>>>,
    /// Nominated node names by pod UID.
    nominations: HashMap<Box<str>, Box<str>>,
    namespaces: HashMap<Box<str>, Labels>,
    /// The latest pod changes. `moved` counts all of them. Cleared on any other change that affects pod counts.
    #[serde(skip)]
    pod_changes: VecDeque<PodChange>,
    moved: u64,
    #[serde(with = "crate::serde_pairs")]
    pub services: BTreeMap<Key, Labels>,
    /// Selectors of ReplicationControllers, ReplicaSets and StatefulSets.
    #[serde(with = "crate::serde_pairs")]
    pub workloads: HashMap<(Box<str>, Owner), Selector>,
    #[serde(with = "crate::serde_pairs")]
    budgets: BTreeMap<Key, PdbInfo>,
    budgets_version: u64,
    pub storage: Storage,
    #[serde(default)]
    pub csi: CsiState,
    pub devices: Devices,
}

/// The parts of a PodDisruptionBudget that preemption needs.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct PdbInfo {
    pub selector: Selector,
    pub allowed: i32,
    /// The pods in `status.disruptedPods`, which `allowed` already accounts for.
    pub disrupted: Box<[Box<str>]>,
}

impl PdbInfo {
    pub fn new(budget: &PodDisruptionBudget) -> Self {
        let status = budget.status.as_ref();
        PdbInfo {
            selector: Selector::new(budget.spec.as_ref().and_then(|s| s.selector.as_ref())),
            allowed: status.and_then(|s| s.disruptions_allowed).unwrap_or(0),
            disrupted: status
                .and_then(|s| s.disrupted_pods.as_ref())
                .into_iter()
                .flatten()
                .map(|(name, _)| name.as_str().into())
                .collect(),
        }
    }
}

impl Snapshot {
    pub fn nodes(&self) -> &[Arc<NodeInfo>] {
        &self.nodes
    }

    pub fn node(&self, name: &str) -> Option<&Arc<NodeInfo>> {
        self.index.get(name).map(|i| &self.nodes[*i])
    }

    /// Returns the node's index in [`Snapshot::nodes`].
    pub(crate) fn node_index(&self, name: &str) -> Option<usize> {
        self.index.get(name).copied()
    }

    /// Returns the indexes of all nodes, round-robin by zone.
    pub(crate) fn zone_order(&self) -> &[u32] {
        self.order.get_or_init(|| interleave_zones(&self.nodes))
    }

    /// Rebuilds the pod index. Records omit it, because its hashes differ between builds.
    pub(crate) fn rebuild_pod_index(&mut self) {
        let placed = self.nodes.iter().map(|node| (&*node.name, &node.pods));
        for (node, pods) in placed.chain(self.on_unknown_nodes.iter().map(|(node, pods)| (&**node, pods))) {
            pods.iter().for_each(|pod| self.pod_index.add(node, pod));
        }
    }

    pub(crate) fn pod_index(&self) -> &PodIndex {
        &self.pod_index
    }

    /// Returns these nodes, or all for `None`, in unspecified order.
    pub(crate) fn nodes_in<'a>(&'a self, hosts: Option<&'a NodeCounts>) -> impl Iterator<Item = &'a Arc<NodeInfo>> {
        let some = hosts.into_iter().flat_map(NodeCounts::keys).filter_map(|name| self.node(name));
        some.chain(if hosts.is_some() { &[] } else { self.nodes() })
    }

    pub fn version(&self, at: usize) -> u64 {
        self.versions[at]
    }

    /// Returns a counter that increases whenever a node or its pods change.
    pub fn clock(&self) -> u64 {
        self.clock
    }

    pub(crate) fn pod_change_count(&self) -> u64 {
        self.moved
    }

    /// Returns the pod changes after the first `moved`, or `None` if they are no longer kept.
    pub(crate) fn pod_changes_since(&self, moved: u64) -> Option<vec_deque::Iter<'_, PodChange>> {
        let missed = usize::try_from(self.moved.checked_sub(moved)?).ok()?;
        let known = self.pod_changes.len().checked_sub(missed)?;
        Some(self.pod_changes.range(known..))
    }

    fn record_pod_change(&mut self, at: usize, pod: Arc<PodInfo>, is_addition: bool) {
        if self.pod_changes.len() == MAX_POD_CHANGES {
            self.pod_changes.pop_front();
        }
        self.pod_changes.push_back(PodChange { at, pod, is_addition });
        self.moved += 1;
    }

    fn clear_pod_changes(&mut self) {
        self.pod_changes.clear();
        self.moved += 1;
    }

    pub fn namespaces(&self) -> &HashMap<Box<str>, Labels> {
        &self.namespaces
    }

    pub fn namespaces_mut(&mut self) -> &mut HashMap<Box<str>, Labels> {
        self.clear_pod_changes();
        &mut self.namespaces
    }

    fn bump_version(&mut self, at: usize) {
        self.clock += 1;
        self.versions[at] = self.clock;
    }

    pub fn budgets(&self) -> &BTreeMap<Key, PdbInfo> {
        &self.budgets
    }

    pub fn budgets_mut(&mut self) -> &mut BTreeMap<Key, PdbInfo> {
        self.clock += 1;
        self.budgets_version = self.clock;
        &mut self.budgets
    }

    pub(crate) fn budgets_version(&self) -> u64 {
        self.budgets_version
    }

    /// On how many nodes an image is present.
    pub(crate) fn nodes_with_image(&self, image: &str) -> usize {
        self.images.get(image).copied().unwrap_or(0)
    }

    pub fn nominated(&self, node: &str) -> &[Arc<PodInfo>] {
        self.nominated.get(node).map(Vec::as_slice).unwrap_or_default()
    }

    /// Adds or updates a node, keeping its pods.
    pub fn set_node(&mut self, node: NodeInfo) {
        let name = node.name.clone();
        self.clear_pod_changes();
        self.count_images(&node, true);
        match self.node_index(&name) {
            Some(at) => {
                let before = self.nodes[at].clone();
                if before.zone() != node.zone() {
                    self.order.take();
                }
                self.nodes[at] = Arc::new(before.with_node(node));
                self.bump_version(at);
                self.count_images(&before, false);
            }
            None => {
                let mut node = node;
                for pod in self.on_unknown_nodes.remove(&*name).unwrap_or_default() {
                    node.add_pod(pod);
                }
                self.index.insert(name, self.nodes.len());
                self.nodes.push(Arc::new(node));
                self.versions.push(0);
                self.bump_version(self.nodes.len() - 1);
                self.order.take();
            }
        }
    }

    /// Removes a node; pods still bound to it are remembered until they go, or the node comes back.
    pub fn remove_node(&mut self, name: &str) {
        let Some(at) = self.index.remove(name) else { return };
        self.clear_pod_changes();
        let node = self.nodes.swap_remove(at);
        self.versions.swap_remove(at);
        if let Some(moved) = self.nodes.get(at) {
            self.index.insert(moved.name.clone(), at);
        }
        self.order.take();
        self.count_images(&node, false);
        if !node.pods.is_empty() {
            self.on_unknown_nodes.insert(name.into(), node.pods.clone());
        }
    }

    /// Puts a pod on the node it names.
    pub fn add_pod(&mut self, node: &str, pod: Arc<PodInfo>) {
        self.pod_index.add(node, &pod);
        match self.node_index(node) {
            Some(at) => {
                Arc::make_mut(&mut self.nodes[at]).add_pod(pod.clone());
                self.bump_version(at);
                self.record_pod_change(at, pod, true);
            }
            None => self.on_unknown_nodes.entry(node.into()).or_default().push(pod),
        }
    }

    pub fn remove_pod(&mut self, node: &str, uid: &str) -> Option<Arc<PodInfo>> {
        let gone = match self.node_index(node) {
            Some(at) => {
                self.bump_version(at);
                let gone = Arc::make_mut(&mut self.nodes[at]).remove_pod(uid)?;
                self.record_pod_change(at, gone.clone(), false);
                gone
            }
            None => remove_from(&mut self.on_unknown_nodes, node, uid)?,
        };
        self.pod_index.remove(node, &gone);
        Some(gone)
    }

    /// Nominates a node for a pod, replacing the pod's previous nomination.
    pub fn nominate(&mut self, node: &str, pod: Arc<PodInfo>) {
        self.remove_nomination(&pod.uid);
        self.nominations.insert(pod.uid.clone(), node.into());
        self.nominated.entry(node.into()).or_default().push(pod);
        if let Some(at) = self.node_index(node) {
            self.bump_version(at);
        }
    }

    pub fn remove_nomination(&mut self, uid: &str) {
        let Some(node) = self.nominations.remove(uid) else { return };
        remove_from(&mut self.nominated, &node, uid);
        if let Some(at) = self.node_index(&node) {
            self.bump_version(at);
        }
    }

    /// Returns a pod's nominated node.
    pub fn nomination(&self, uid: &str) -> Option<&str> {
        self.nominations.get(uid).map(|node| &**node)
    }

    fn count_images(&mut self, node: &NodeInfo, present: bool) {
        for image in node.images.keys() {
            if present {
                *self.images.entry(image.clone()).or_default() += 1;
            } else if let Some(count) = self.images.get_mut(image) {
                *count -= 1;
                if *count == 0 {
                    self.images.remove(image);
                }
            }
        }
    }
}

fn remove_from(by_node: &mut HashMap<Box<str>, Vec<Arc<PodInfo>>>, node: &str, uid: &str) -> Option<Arc<PodInfo>> {
    let pods = by_node.get_mut(node)?;
    let at = pods.iter().position(|p| &*p.uid == uid)?;
    let pod = pods.swap_remove(at);
    if pods.is_empty() {
        by_node.remove(node);
    }
    Some(pod)
}

fn interleave_zones(nodes: &[Arc<NodeInfo>]) -> Arc<[u32]> {
    let mut zones: BTreeMap<(&str, &str), Vec<u32>> = BTreeMap::new();
    for (i, node) in nodes.iter().enumerate() {
        zones.entry(node.zone()).or_default().push(i as u32);
    }
    let longest = zones.values().map(Vec::len).max().unwrap_or(0);
    (0..longest).flat_map(|turn| zones.values().filter_map(move |zone| zone.get(turn).copied())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{node, pod};
    use serde_json::json;

    fn order(snapshot: &Snapshot) -> Vec<&str> {
        snapshot.zone_order().iter().map(|at| &*snapshot.nodes()[*at as usize].name).collect()
    }

    #[test]
    fn nodes_are_visited_zone_by_zone() {
        let mut snapshot = Snapshot::default();
        for (name, zone) in [("a1", "a"), ("a2", "a"), ("b1", "b"), ("b2", "b"), ("a3", "a")] {
            snapshot.set_node(node(name, json!({"metadata": {"labels": {"topology.kubernetes.io/zone": zone}}})));
        }
        assert_eq!(order(&snapshot), ["a1", "b1", "a2", "b2", "a3"]);
        snapshot.remove_node("a1");
        assert_eq!(order(&snapshot).len(), 4);
        assert_eq!(snapshot.node("a3").map(|n| &*n.name), Some("a3"));
    }

    #[test]
    fn pods_survive_their_node_and_its_changes() {
        let mut snapshot = Snapshot::default();
        let p = Arc::new(pod("p", json!({"spec": {"containers": [{"resources": {"requests": {"cpu": "1"}}}]}})));
        let requested = |s: &Snapshot| s.node("n").map(|n| n.requested.milli_cpu);
        snapshot.add_pod("n", p.clone());
        assert_eq!(requested(&snapshot), None);
        snapshot.set_node(node("n", json!({})));
        assert_eq!(requested(&snapshot), Some(1000));
        snapshot.set_node(node("n", json!({"spec": {"unschedulable": true}})));
        assert_eq!(requested(&snapshot), Some(1000));
        snapshot.remove_node("n");
        snapshot.set_node(node("n", json!({})));
        assert_eq!(requested(&snapshot), Some(1000));
        assert!(snapshot.remove_pod("n", &p.uid).is_some());
        assert_eq!(requested(&snapshot), Some(0));
        assert!(snapshot.remove_pod("n", &p.uid).is_none());
    }

    #[test]
    fn images_are_counted_over_nodes() {
        let mut snapshot = Snapshot::default();
        let with = json!({"status": {"images": [{"names": ["web:1"], "sizeBytes": 7}]}});
        snapshot.set_node(node("a", with.clone()));
        snapshot.set_node(node("b", with));
        assert_eq!(snapshot.nodes_with_image("web:1"), 2);
        snapshot.set_node(node("b", json!({})));
        assert_eq!(snapshot.nodes_with_image("web:1"), 1);
        snapshot.remove_node("a");
        assert_eq!(snapshot.nodes_with_image("web:1"), 0);
    }
}
