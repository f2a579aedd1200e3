//! Queues one pass over all candidates after a pod finishes, is orphaned or is stuck terminating, or a node is deleted.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Change, Key};
use controllers::meta::Meta;
use controllers::pod_gc::{self, ObservedState, QUARANTINE};
use controllers::{Failure, Plan, pods};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

use super::{Built, Setup, built};
use crate::index::Index;
use crate::informers::Caches;
use crate::work::Controller;

/// The delay before a pass, which batches pods that finish together.
const BATCH_DELAY: Duration = Duration::from_secs(5);

struct PodGcController {
    caches: Caches,
    by_node: Index<Pod>,
    /// Pods that have finished or are being deleted. All have the same index key.
    finished_or_terminating: Index<Pod>,
    threshold: i32,
    /// Nodes that pods are bound to but that are not in the cache, and since when.
    missing: Mutex<HashMap<String, Timestamp>>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("podgc");
    let finished_or_terminating =
        Index::new(&mut setup.informers.pods, |pod| (pod.deleting() || pods::is_terminal(pod)).then(String::new));
    let (queue, nodes) = (work.clone(), setup.caches.nodes.clone());
    setup.informers.pods.on_change(move |change| {
        let pod = change.object();
        let node = pods::node_name(pod);
        let known = nodes.get(&Key::new("", node));
        let is_orphaned = !node.is_empty() && known.is_none();
        let is_stuck = pod.deleting() && known.is_none_or(|node| pod_gc::is_out_of_service(&node));
        if !matches!(change, Change::Deleted(_)) && (is_orphaned || is_stuck || pods::is_terminal(pod)) {
            queue.add_after(Key::default(), BATCH_DELAY);
        }
    });
    let queue = work.clone();
    setup.informers.nodes.on_change(move |change| {
        if matches!(change, Change::Deleted(_)) || pod_gc::is_out_of_service(change.object()) {
            queue.add_after(Key::default(), BATCH_DELAY);
        }
    });
    let (caches, threshold) = (setup.caches.clone(), setup.flags.terminated_pod_gc_threshold);
    built(
        work,
        1,
        PodGcController {
            caches,
            by_node: setup.indexes.pods_by_node.clone(),
            finished_or_terminating,
            threshold,
            missing: Mutex::default(),
        },
    )
}

impl Controller for PodGcController {
    fn plan(&self, _key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        let all = self.candidates();
        let missing = self.track_missing_nodes(&all, now);
        let observed = ObservedState {
            pods: &all,
            node: &|name| self.caches.nodes.get(&Key::new("", name)),
            is_quarantine_over: &|name| {
                missing.get(name).is_some_and(|since| since.checked_add(QUARANTINE).is_ok_and(|end| end <= now))
            },
            terminated_threshold: self.threshold,
        };
        let mut plan = pod_gc::plan(&observed, now);
        let waits =
            missing.values().filter_map(|since| since.checked_add(QUARANTINE).ok()).filter(|at| *at > now).min();
        if let Some(at) = waits {
            plan.requeue_at(at, now);
        }
        plan
    }
}

impl PodGcController {
    /// Returns the pods that a plan could delete: finished and terminating ones, and those on unknown nodes.
    fn candidates(&self) -> Vec<Arc<Pod>> {
        let unknown =
            self.by_node.bucket_keys().into_iter().filter(|node| self.caches.nodes.get(&Key::new("", node)).is_none());
        let mut all = self.finished_or_terminating.get("");
        all.extend(unknown.flat_map(|node| self.by_node.get(&node)));
        all.sort_by(|a, b| a.uid().cmp(b.uid()));
        all.dedup_by(|a, b| a.uid() == b.uid());
        all
    }

    fn track_missing_nodes(&self, all: &[Arc<Pod>], now: Timestamp) -> HashMap<String, Timestamp> {
        let mut missing = self.missing.lock();
        let known = |name: &str| name.is_empty() || self.caches.nodes.get(&Key::new("", name)).is_some();
        let named: HashMap<String, Timestamp> = all
            .iter()
            .map(|pod| pods::node_name(pod))
            .filter(|name| !known(name))
            .map(|name| (name.to_owned(), missing.get(name).copied().unwrap_or(now)))
            .collect();
        missing.clone_from(&named);
        named
    }
}
