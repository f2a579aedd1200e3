//! Tracks the node of every assumed or bound pod, like the pod states of upstream's scheduler cache.
//!
//! A pod is *assumed* from the moment its binding is decided, so that the next scheduling cycle counts its requests.
//! The assumption does not expire. It ends when the informer reports the pod as bound or deleted, or when binding
//! fails.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use scheduling::{PodInfo, Snapshot};

/// A pod that is still terminating this long after its grace period counts as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// Every pod in the cache is also on its node in the snapshot that the methods receive.
#[derive(Default)]
pub(crate) struct PodCache {
    by_uid: HashMap<Box<str>, PodState>,
    /// The terminating pods that are not stuck yet, by the time at which they will be.
    terminating: BTreeSet<(Instant, Box<str>)>,
}

struct PodState {
    node: Box<str>,
    pod: Arc<PodInfo>,
    assumed: bool,
    stuck_at: Option<Instant>,
}

impl PodCache {
    /// Adds a pod to `node` before its binding is written, and removes its nomination.
    pub fn assume(&mut self, snapshot: &mut Snapshot, pod: &Arc<PodInfo>, node: &str) {
        snapshot.remove_nomination(&pod.uid);
        snapshot.add_pod(node, pod.clone());
        self.by_uid
            .insert(pod.uid.clone(), PodState { node: node.into(), pod: pod.clone(), assumed: true, stuck_at: None });
    }

    /// Adds or updates a pod that the informer reports as bound. Returns its previous version, unless that was assumed.
    pub fn add_bound(&mut self, snapshot: &mut Snapshot, pod: &Arc<PodInfo>, now: Instant) -> Option<Arc<PodInfo>> {
        let known = self.by_uid.get(&pod.uid);
        let old = known.filter(|old| !old.assumed).map(|old| old.pod.clone());
        // A later deletion can shorten the grace period.
        let deadline = pod.terminating.then(|| now + Duration::from_secs(pod.grace_seconds.into()) + STUCK_AFTER);
        let stuck_at = known.and_then(|old| old.stuck_at).into_iter().chain(deadline).min();
        self.remove(snapshot, &pod.uid);
        let pod = if stuck_at.is_some_and(|at| at <= now) {
            Arc::new(PodInfo { is_stuck: true, ..PodInfo::clone(pod) })
        } else {
            self.terminating.extend(stuck_at.map(|at| (at, pod.uid.clone())));
            pod.clone()
        };
        snapshot.add_pod(&pod.node_name, pod.clone());
        self.by_uid.insert(pod.uid.clone(), PodState { node: pod.node_name.clone(), pod, assumed: false, stuck_at });
        old
    }

    /// When the next terminating pod will count as stuck.
    pub fn next_stuck_time(&self) -> Option<Instant> {
        self.terminating.first().map(|(at, _)| *at)
    }

    /// Marks the next pod that has become stuck, and returns it.
    pub fn mark_next_stuck(&mut self, snapshot: &mut Snapshot, now: Instant) -> Option<Arc<PodInfo>> {
        let (_, uid) = self.terminating.first().filter(|(at, _)| *at <= now)?;
        let pod = self.by_uid[uid].pod.clone();
        self.add_bound(snapshot, &pod, now)
    }

    /// Removes an assumed or bound pod from its node, and returns it.
    pub fn remove(&mut self, snapshot: &mut Snapshot, uid: &str) -> Option<Arc<PodInfo>> {
        let state = self.by_uid.remove(uid)?;
        if let Some(at) = state.stuck_at {
            self.terminating.remove(&(at, uid.into()));
        }
        snapshot.remove_pod(&state.node, uid)
    }

    /// Whether the pod is assumed or bound.
    pub fn contains(&self, uid: &str) -> bool {
        self.by_uid.contains_key(uid)
    }

    /// Returns the node of an assumed pod, and `None` once the informer has confirmed the binding.
    pub fn assumed_node(&self, uid: &str) -> Option<&str> {
        self.by_uid.get(uid).filter(|state| state.assumed).map(|state| &*state.node)
    }

    pub fn pod_count(&self) -> usize {
        self.by_uid.len()
    }

    pub fn assumed_count(&self) -> usize {
        self.by_uid.values().filter(|state| state.assumed).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, milli_cpu, on, pod};

    #[test]
    fn an_assumed_pod_uses_its_node_instead_of_its_nomination() {
        let (mut cache, mut snapshot, pod) = (PodCache::default(), cluster(&["a"]), pod("p", 600, 0));
        snapshot.nominate("a", pod.clone());
        cache.assume(&mut snapshot, &pod, "a");
        assert_eq!((cache.assumed_node("p"), snapshot.nomination("p")), (Some("a"), None));
        assert_eq!(milli_cpu(&snapshot, "a"), 600);
        assert!(cache.remove(&mut snapshot, "p").is_some());
        assert_eq!((cache.contains("p"), milli_cpu(&snapshot, "a")), (false, 0));
    }

    #[test]
    fn a_pod_bound_to_another_node_leaves_the_assumed_one() {
        let (mut cache, mut snapshot, pod) = (PodCache::default(), cluster(&["a", "b"]), pod("p", 600, 0));
        cache.assume(&mut snapshot, &pod, "a");
        assert!(cache.add_bound(&mut snapshot, &on(&pod, "b"), Instant::now()).is_none(), "the first report is an add");
        assert!(cache.add_bound(&mut snapshot, &on(&pod, "b"), Instant::now()).is_some(), "the second is an update");
        assert_eq!((milli_cpu(&snapshot, "a"), milli_cpu(&snapshot, "b")), (0, 600));
        assert_eq!((cache.pod_count(), cache.assumed_count()), (1, 0));
    }
}
