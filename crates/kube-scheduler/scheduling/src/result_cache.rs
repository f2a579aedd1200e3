//! Caches plugin results for equivalent pods, such as replicas. It speeds up scheduling and changes no decision.
//!
//! Results of plugins that look at one node are cached by that node's version. Plugins that count pods across the
//! cluster keep their counts, and update them from the pods that were added or removed since.

use std::any::Any;
use std::collections::{BTreeMap, vec_deque};
use std::sync::Arc;

use crate::pod::PodInfo;
use crate::post_filter::Candidate;
use crate::rejection::Rejection;
use crate::snapshot::{PodChange, Snapshot};

/// How many sets of equivalent pods are cached. The least recently used is dropped.
const MAX_EQUIVALENCE_CLASSES: usize = 16;
/// How many distinct rejections are interned per set of pods. Most have two or three.
const MAX_INTERNED_REJECTIONS: usize = 64;

/// The plugin that rejected a node, and its reason.
pub(crate) type PluginRejection = (&'static str, Arc<Rejection>);

/// The pod counts that a plugin computed for an equivalent pod, and the pods that were added or removed since.
pub struct CachedCounts<'a> {
    pub sums: Box<dyn Any + Send>,
    pub pod_changes: vec_deque::Iter<'a, PodChange>,
}

#[derive(Default)]
pub struct ResultCache {
    classes: Lru<NodeLocalResults>,
    groups: Lru<PodCounts>,
}

impl ResultCache {
    pub(crate) fn for_pod(&mut self, pod: &PodInfo) -> (&mut NodeLocalResults, &mut PodCounts) {
        (
            self.classes.get_or_insert(pod, PodInfo::has_same_requirements),
            self.groups.get_or_insert(pod, PodInfo::is_equivalent),
        )
    }
}

/// An LRU cache with one `T` per set of equivalent pods, the most recently used first.
#[derive(Default)]
struct Lru<T>(Vec<(PodInfo, T)>);

impl<T: Default> Lru<T> {
    fn get_or_insert(&mut self, pod: &PodInfo, is_equivalent: fn(&PodInfo, &PodInfo) -> bool) -> &mut T {
        let at = self.0.iter().position(|(known, _)| is_equivalent(known, pod)).unwrap_or_else(|| {
            self.0.truncate(MAX_EQUIVALENCE_CLASSES - 1);
            self.0.push((pod.clone(), T::default()));
            self.0.len() - 1
        });
        self.0[..=at].rotate_right(1);
        &mut self.0[0].1
    }
}

/// The cached pod counts for pods that are equivalent to every plugin.
#[derive(Default)]
pub(crate) struct PodCounts {
    pub filters: CountsByPlugin,
    pub scores: CountsByPlugin,
}

/// Each plugin's counts, and the snapshot's number of pod changes when they were computed.
#[derive(Default)]
pub(crate) struct CountsByPlugin(Vec<(&'static str, u64, Box<dyn Any + Send>)>);

impl CountsByPlugin {
    /// Removes and returns a plugin's counts, if the snapshot still has all pod changes since.
    pub fn take<'a>(&mut self, plugin: &'static str, snapshot: &'a Snapshot) -> Option<CachedCounts<'a>> {
        let at = self.0.iter().position(|(of, ..)| *of == plugin)?;
        let (_, pod_changes, sums) = self.0.swap_remove(at);
        Some(CachedCounts { sums, pod_changes: snapshot.pod_changes_since(pod_changes)? })
    }

    pub fn put(&mut self, plugin: &'static str, snapshot: &Snapshot, sums: Box<dyn Any + Send>) {
        self.0.push((plugin, snapshot.pod_change_count(), sums));
    }
}

/// The cached results for pods that are equivalent to the plugins that look at one node.
#[derive(Default)]
pub(crate) struct NodeLocalResults {
    /// Results of the filter plugins that look at one node.
    pub verdicts: ByNode<u64, Result<(), PluginRejection>>,
    /// Scores of the plugins that look at one node, before normalization.
    pub scores: BTreeMap<&'static str, ByNode<u64, i64>>,
    /// Preemption candidates by node, used only if every filter looks at one node.
    pub candidates: ByNode<(u64, u64), Result<Arc<Candidate>, Arc<Rejection>>>,
    rejections: Vec<Arc<Rejection>>,
}

impl NodeLocalResults {
    /// Interns a rejection, so that equal ones share an allocation.
    pub fn intern(&mut self, rejection: Rejection) -> Arc<Rejection> {
        if let Some(known) = self.rejections.iter().find(|known| ***known == rejection) {
            return known.clone();
        }
        let new = Arc::new(rejection);
        if self.rejections.len() < MAX_INTERNED_REJECTIONS {
            self.rejections.push(new.clone());
        }
        new
    }
}

/// Values by node index, each with the node version for which it was computed.
pub(crate) struct ByNode<V, T>(Vec<Option<(V, T)>>);

impl<V, T> Default for ByNode<V, T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<V: PartialEq, T> ByNode<V, T> {
    pub fn get(&self, at: usize, version: V) -> Option<&T> {
        let (of, known) = self.0.get(at)?.as_ref()?;
        (*of == version).then_some(known)
    }

    pub fn put(&mut self, at: usize, version: V, found: T) {
        if self.0.len() <= at {
            self.0.resize_with(at + 1, || None);
        }
        self.0[at] = Some((version, found));
    }
}

impl ByNode<u64, i64> {
    #[inline]
    pub(crate) fn get_or_compute(&mut self, at: usize, version: u64, find: impl FnOnce() -> i64) -> i64 {
        self.get(at, version).copied().unwrap_or_else(|| {
            let found = find();
            self.put(at, version, found);
            found
        })
    }
}
