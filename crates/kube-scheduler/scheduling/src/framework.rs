//! The traits of the scheduling framework's extension points.
//!
//! A plugin inspects the pod and the cluster once per cycle, and returns an object with its precomputed state, which
//! then evaluates nodes. Unlike upstream, there is no shared `CycleState`. A plugin that does not apply to a pod is
//! skipped and costs nothing per node. The points with side effects, from `reserve` to `postBind`, are in the
//! `scheduler` crate's `Binder`.

pub(crate) mod attempt;

use std::any::Any;
use std::collections::BTreeSet;
use std::time::Duration;

use crate::event::Event;
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::post_filter::PostFilter;
use crate::rejection::Rejection;
use crate::result_cache::CachedCounts;
use crate::snapshot::Snapshot;
use attempt::Attempt;

/// Scores, once normalized, lie between zero and this.
pub(crate) const MAX_NODE_SCORE: i64 = 100;

/// The inputs of a scheduling cycle.
#[derive(Clone, Copy)]
pub struct Cycle<'a> {
    pub snapshot: &'a Snapshot,
    pub pod: &'a PodInfo,
}

/// The result of `preFilter`.
pub enum PreFilter<'a> {
    /// The plugin does not apply to this pod.
    Skip,
    /// Every node must be checked.
    Check(Box<dyn Filter + 'a>),
    /// Only these nodes can be feasible, and they must still be checked.
    Only(BTreeSet<&'a str>, Box<dyn Filter + 'a>),
    /// No node is feasible.
    Reject(Rejection),
}

/// Filters nodes for one pod.
pub trait Filter: Send + Sync {
    fn filter(&self, node: &NodeInfo) -> Result<(), Rejection>;

    /// The first error that [`Filter::filter`] met. It fails the scheduling attempt, even if other nodes fit.
    fn error(&self) -> Option<&str> {
        None
    }

    /// Whether the result depends only on the node, its pods and the fields that [`PodInfo::has_same_requirements`]
    /// compares. It can then be cached.
    fn is_node_local(&self) -> bool {
        false
    }

    /// Simulates adding `pod` to `node`. [`Filter::remove_pod`] must undo this exactly.
    fn add_pod(&mut self, _pod: &PodInfo, _node: &NodeInfo) {}

    /// Simulates removing `pod` from `node`.
    fn remove_pod(&mut self, _pod: &PodInfo, _node: &NodeInfo) {}

    /// Returns the pod counts to cache for equivalent pods: see [`CachedCounts`].
    fn into_cached_counts(self: Box<Self>) -> Option<Box<dyn Any + Send>> {
        None
    }
}

/// Ranks feasible nodes for one pod.
pub trait Score: Send + Sync {
    fn score(&self, node: &NodeInfo) -> i64;

    /// Like [`Filter::is_node_local`], for the score before normalization.
    fn is_node_local(&self) -> bool {
        false
    }

    /// Scales the raw scores of all feasible nodes to the range 0..=[`MAX_NODE_SCORE`].
    fn normalize(&self, _nodes: &[&NodeInfo], _scores: &mut [i64]) {}

    /// Returns the pod counts to cache for equivalent pods: see [`CachedCounts`].
    fn into_cached_counts(self: Box<Self>) -> Option<Box<dyn Any + Send>> {
        None
    }
}

/// Whether a pod that has been given a node may be bound to it now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Permit {
    Allow,
    /// Keep the node reserved, at most this long in total. The plugin runs again when its [`Plugin::queueing_hint`]
    /// returns true.
    Wait(Duration),
    Deny(Rejection),
}

/// A scheduler plugin. The default methods have no effect on the decision.
pub trait Plugin: Send + Sync {
    /// Whether the pod may enter the active queue at all.
    fn pre_enqueue(&self, _pod: &PodInfo) -> Result<(), Rejection> {
        Ok(())
    }

    /// `queueSort`: pods with a higher rank are tried first, and among equals the one that has waited longest.
    fn queue_rank(&self, _pod: &PodInfo) -> i64 {
        0
    }

    fn pre_filter<'a>(&'a self, _cycle: Cycle<'a>) -> PreFilter<'a> {
        PreFilter::Skip
    }

    /// Like [`Plugin::pre_filter`], but updates the counts from [`Filter::into_cached_counts`] instead of recounting.
    fn pre_filter_cached<'a>(&'a self, cycle: Cycle<'a>, _cached: CachedCounts<'a>) -> PreFilter<'a> {
        self.pre_filter(cycle)
    }

    fn pre_score<'a>(&'a self, _cycle: Cycle<'a>, _feasible: &[&NodeInfo]) -> Option<Box<dyn Score + 'a>> {
        None
    }

    /// Like [`Plugin::pre_score`], but updates the counts from [`Score::into_cached_counts`] instead of recounting.
    fn pre_score_cached<'a>(
        &'a self,
        cycle: Cycle<'a>,
        feasible: &[&NodeInfo],
        _cached: CachedCounts<'a>,
    ) -> Option<Box<dyn Score + 'a>> {
        self.pre_score(cycle, feasible)
    }

    /// Called when no node is feasible. It may preempt pods or release devices to make one feasible.
    fn post_filter(&self, _attempt: &mut Attempt<'_>) -> Option<PostFilter> {
        None
    }

    /// Called after `reserve`. The pod is among the pods of `node` only on later calls, while it waits.
    fn permit(&self, _cycle: Cycle<'_>, _node: &NodeInfo) -> Permit {
        Permit::Allow
    }

    /// The queueing hint: whether `event` may make a pod schedulable that this plugin rejected.
    fn queueing_hint(&self, _pod: &PodInfo, _event: Event<'_>) -> bool {
        true
    }
}

/// Scales the scores so that the highest becomes [`MAX_NODE_SCORE`]. With `reverse`, the lowest raw score is the best.
pub(crate) fn normalize_to_max(scores: &mut [i64], reverse: bool) {
    let max = scores.iter().copied().max().unwrap_or(0);
    for score in scores {
        let scaled = if max == 0 { 0 } else { *score * MAX_NODE_SCORE / max };
        *score = if reverse { MAX_NODE_SCORE - scaled } else { scaled };
    }
}
