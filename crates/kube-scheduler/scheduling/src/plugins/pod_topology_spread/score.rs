//! ScheduleAnyway: the fewer matching pods in a node's domains, the higher its score.

use std::any::Any;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::has_all_keys;
use crate::framework::{Cycle, MAX_NODE_SCORE, Score};
use crate::node::{HOSTNAME_LABEL, NodeInfo};
use crate::pod::{PodInfo, SpreadConstraint};
use crate::pod_index::NodeCounts;
use crate::result_cache::CachedCounts;

/// The number of matching pods in each domain, per constraint, across all nodes.
pub struct DomainCounts {
    constraints: Vec<SpreadConstraint>,
    /// Whether nodes that lack any of the topology keys are ignored.
    requires_all_keys: bool,
    /// One map per constraint. It is empty for the hostname key, whose pods are counted on each node during scoring.
    counts: Vec<HashMap<Box<str>, i64>>,
}

impl DomainCounts {
    pub fn new(cycle: Cycle<'_>, constraints: Vec<SpreadConstraint>, requires_all_keys: bool) -> Self {
        let counts = constraints.iter().map(|_| HashMap::new()).collect();
        let mut members = DomainCounts { constraints, requires_all_keys, counts };
        for node in cycle.snapshot.nodes_in(members.nodes_with_matches(cycle)) {
            members.add(cycle.pod, node, |constraint| constraint.count(cycle.pod, node));
        }
        members
    }

    /// Updates the cached counts of an equivalent pod. Returns `None` if the constraints have changed, as default ones
    /// do with the pod's Services or owner.
    pub fn from_cache(cycle: Cycle<'_>, constraints: &[SpreadConstraint], cached: CachedCounts<'_>) -> Option<Self> {
        let mut members = *cached.sums.downcast::<DomainCounts>().ok()?;
        if members.constraints != constraints {
            return None;
        }
        for change in cached.pod_changes {
            let one = |constraint: &SpreadConstraint| {
                if constraint.selects_pod(cycle.pod, &change.pod) { change.delta() } else { 0 }
            };
            members.add(cycle.pod, &cycle.snapshot.nodes()[change.at], one);
        }
        Some(members)
    }

    /// Returns the nodes that may have matching pods, if all constraints have the same selector, as the default ones
    /// do.
    fn nodes_with_matches<'a>(&self, cycle: Cycle<'a>) -> Option<&'a NodeCounts> {
        let selector = &self.constraints.first()?.selector;
        let agree = self.constraints.iter().all(|constraint| constraint.selector == *selector);
        cycle.snapshot.pod_index().nodes_for_selector(&cycle.pod.namespace, selector).filter(|_| agree)
    }

    fn is_counted(&self, node: &NodeInfo) -> bool {
        !self.requires_all_keys || has_all_keys(&self.constraints, &node.labels)
    }

    fn add(&mut self, pod: &PodInfo, node: &NodeInfo, count: impl Fn(&SpreadConstraint) -> i64) {
        if !self.is_counted(node) {
            return;
        }
        for (constraint, counts) in self.constraints.iter().zip(&mut self.counts) {
            let more = if is_hostname(constraint) { 0 } else { count(constraint) };
            if more == 0 || !constraint.includes_node(pod, node) {
                continue;
            }
            let value = node.labels.get(&constraint.topology_key).unwrap_or_default();
            match counts.get_mut(value) {
                Some(count) => *count += more,
                None => drop(counts.insert(value.into(), more)),
            }
        }
    }
}

pub struct SpreadScorer<'a> {
    cycle: Cycle<'a>,
    members: DomainCounts,
    hosts: Option<&'a NodeCounts>,
    /// One weight per constraint. It grows with the number of domains, so that a few large domains do not outweigh many
    /// small ones.
    weights: Vec<f64>,
    /// Feasible nodes that lack a topology key; they score zero.
    ignored: BTreeSet<Arc<str>>,
}

impl<'a> SpreadScorer<'a> {
    pub fn new(cycle: Cycle<'a>, members: DomainCounts, feasible: &[&NodeInfo]) -> Self {
        let (scored, ignored): (Vec<&NodeInfo>, Vec<&NodeInfo>) = feasible.iter().partition(|n| members.is_counted(n));
        let weight = |constraint: &SpreadConstraint| {
            let values = scored.iter().map(|n| n.labels.get(&constraint.topology_key).unwrap_or_default());
            // Insert the values one by one, because `collect` would first sort those of all nodes, which is slower.
            let mut seen = BTreeSet::new();
            let domains = || values.filter(|value| seen.insert(*value)).count();
            let size = if is_hostname(constraint) { scored.len() } else { domains() };
            ((size + 2) as f64).ln()
        };
        let weights = members.constraints.iter().map(weight).collect();
        SpreadScorer {
            cycle,
            hosts: members.nodes_with_matches(cycle),
            members,
            weights,
            ignored: ignored.into_iter().map(|n| n.name.clone()).collect(),
        }
    }
}

fn is_hostname(constraint: &SpreadConstraint) -> bool {
    &*constraint.topology_key == HOSTNAME_LABEL
}

impl Score for SpreadScorer<'_> {
    fn score(&self, node: &NodeInfo) -> i64 {
        if self.ignored.contains(&node.name) {
            return 0;
        }
        let mut score = 0.0;
        let DomainCounts { constraints, counts, .. } = &self.members;
        for ((constraint, counts), weight) in constraints.iter().zip(counts).zip(&self.weights) {
            let Some(value) = node.labels.get(&constraint.topology_key) else { continue };
            let count = match is_hostname(constraint) {
                true if self.hosts.is_some_and(|hosts| !hosts.contains_key(&*node.name)) => 0,
                true => constraint.count(self.cycle.pod, node),
                false => counts.get(value).copied().unwrap_or(0),
            };
            score += count as f64 * weight + (constraint.max_skew - 1) as f64;
        }
        score.round() as i64
    }

    fn normalize(&self, nodes: &[&NodeInfo], scores: &mut [i64]) {
        let counted = scores.iter().zip(nodes).filter(|(_, node)| !self.ignored.contains(&node.name));
        let counted = counted.map(|(score, _)| *score);
        let (min, max) = (counted.clone().min().unwrap_or(0), counted.max().unwrap_or(0));
        for (score, node) in scores.iter_mut().zip(nodes) {
            *score = match (self.ignored.contains(&node.name), max) {
                (true, _) => 0,
                (false, 0) => MAX_NODE_SCORE,
                (false, max) => MAX_NODE_SCORE * (max + min - *score) / max,
            };
        }
    }

    fn into_cached_counts(self: Box<Self>) -> Option<Box<dyn Any + Send>> {
        Some(Box::new(self.members))
    }
}
