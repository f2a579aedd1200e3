//! Indexes that save the Node authorizer from decoding pods and scanning PVs for each request.
//!
//! Every lookup is checked against the watch cache, so a stale entry grants nothing.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use apiserver_model::object::text;
use apiserver_storage::cache::{Cache, Entry};
use parking_lot::Mutex;

use super::references::{self, References};

/// An index is cleaned when it has twice its useful size, plus this many entries.
const SLACK: usize = 64;

/// The references of one node's pods, and the revisions they were read at, by pod key.
type NodePods = HashMap<Box<str>, (u64, References)>;

#[derive(Default)]
pub struct PodReferences(Mutex<ReferencesByNode>);

#[derive(Default)]
struct ReferencesByNode {
    nodes: HashMap<Box<str>, Arc<Mutex<NodePods>>>,
    clean_at: usize,
}

impl PodReferences {
    /// Returns whether `test` holds for the key and references of a pod on the node. An empty namespace means all.
    pub fn any_pod_matches(
        &self,
        pods: &Cache,
        node: &str,
        namespace: &str,
        mut test: impl FnMut(&str, &References) -> bool,
    ) -> bool {
        let current = pods.revisions_on_node(node, namespace);
        if current.is_empty() {
            return false;
        }
        let known = self.of_node(pods, node);
        let mut known = known.lock();
        if current.iter().any(|(key, _)| !known.contains_key(key)) {
            let live: HashMap<_, _> = pods.revisions_on_node(node, "").into_iter().collect();
            known.retain(|key, _| live.contains_key(key));
        }
        current.into_iter().any(|(key, revision)| {
            if let Some((_, references)) = known.get(&key).filter(|(read_at, _)| *read_at == revision) {
                return test(&key, references);
            }
            let Some(entry) = pods.get(&key) else { return false };
            let pod = references::decode(&entry);
            // It can have been recreated on another node since it was listed.
            if pod["spec"]["nodeName"] != node {
                return false;
            }
            let references = References::of(&pod);
            let holds = test(&key, &references);
            known.insert(key, (entry.revision, references));
            holds
        })
    }

    fn of_node(&self, pods: &Cache, node: &str) -> Arc<Mutex<NodePods>> {
        let mut all = self.0.lock();
        if let Some(known) = all.nodes.get(node) {
            return known.clone();
        }
        if all.nodes.len() >= all.clean_at {
            all.nodes.retain(|node, _| !pods.revisions_on_node(node, "").is_empty());
            all.clean_at = 2 * all.nodes.len() + SLACK;
        }
        all.nodes.entry(node.into()).or_default().clone()
    }
}

/// PVs by the PVC in their `claimRef`.
#[derive(Default)]
pub struct VolumesByClaim {
    revision: Option<u64>,
    /// Pairs of a PVC's key and a PV's name.
    pairs: BTreeSet<(String, String)>,
}

impl VolumesByClaim {
    /// Returns the PVs that are or were bound to the PVCs with these keys.
    pub fn candidates(&mut self, volumes: &Cache, claims: &[String]) -> Vec<Arc<Entry>> {
        self.update(volumes);
        let pairs = claims.iter().flat_map(|claim| {
            self.pairs.range((claim.clone(), String::new())..).take_while(move |(key, _)| key == claim)
        });
        pairs.filter_map(|(_, volume)| volumes.get(volume)).collect()
    }

    fn update(&mut self, volumes: &Cache) {
        // The revision is read first, so a concurrent change is read again instead of being missed.
        let since = self.revision.replace(volumes.revision()).filter(|_| self.pairs.len() <= 2 * volumes.len() + SLACK);
        let since = since.filter(|since| Some(*since) <= self.revision);
        let changed = since.and_then(|since| volumes.changed_since(since)).unwrap_or_else(|| {
            self.pairs.clear();
            volumes.all()
        });
        for entry in changed {
            let claim = &entry.value()["spec"]["claimRef"];
            self.pairs.insert((format!("{}/{}", text(&claim["namespace"]), text(&claim["name"])), entry.name().into()));
        }
    }
}
