//! The `DoNotSchedule` filter: no domain may have over `maxSkew` more matching pods than the domain with the fewest.

use std::any::Any;
use std::collections::BTreeMap;

use super::has_all_keys;
use crate::framework::{Cycle, Filter};
use crate::node::NodeInfo;
use crate::pod::{PodInfo, SpreadConstraint};
use crate::rejection::Rejection;
use crate::result_cache::CachedCounts;

/// The number of matching pods in each domain, per constraint.
///
/// Invariant: `min` is the minimum of `counts`, and is updated whenever a count changes.
pub struct SpreadFilter<'a> {
    cycle: Cycle<'a>,
    constraints: Vec<SpreadConstraint>,
    domains: Vec<Counts>,
}

#[derive(Default)]
struct Counts {
    counts: BTreeMap<Box<str>, i64>,
    min: i64,
    /// 1 if the incoming pod matches the selector itself.
    self_match: i64,
}

impl Counts {
    fn add(&mut self, value: &str, delta: i64) {
        match self.counts.get_mut(value) {
            Some(count) => *count += delta,
            None => {
                self.counts.insert(value.into(), delta);
            }
        }
    }

    fn update_min(&mut self) {
        self.min = self.counts.values().copied().min().unwrap_or(0);
    }
}

impl<'a> SpreadFilter<'a> {
    pub fn new(cycle: Cycle<'a>, constraints: Vec<SpreadConstraint>) -> Self {
        let counts = |of: &SpreadConstraint| Counts {
            self_match: of.selector.matches(&cycle.pod.labels).into(),
            ..Counts::default()
        };
        let mut domains: Vec<Counts> = constraints.iter().map(counts).collect();
        for node in cycle.snapshot.nodes().iter().filter(|n| has_all_keys(&constraints, &n.labels)) {
            for (constraint, domain) in constraints.iter().zip(&mut domains) {
                if let Some(value) = node.labels.get(&constraint.topology_key)
                    && constraint.includes_node(cycle.pod, node)
                {
                    domain.add(value, constraint.count(cycle.pod, node));
                }
            }
        }
        domains.iter_mut().for_each(Counts::update_min);
        SpreadFilter { cycle, constraints, domains }
    }

    /// Updates the cached counts of an equivalent pod. Returns `None` if the constraints have changed, as default ones
    /// do with the pod's Services or owner.
    pub fn from_cache(cycle: Cycle<'a>, constraints: &[SpreadConstraint], cached: CachedCounts<'a>) -> Option<Self> {
        let (counted, domains) = *cached.sums.downcast::<(Vec<SpreadConstraint>, Vec<Counts>)>().ok()?;
        if counted != constraints {
            return None;
        }
        let mut domains = SpreadFilter { cycle, constraints: counted, domains };
        for change in cached.pod_changes {
            domains.update_with_pod(&change.pod, &cycle.snapshot.nodes()[change.at], change.delta());
        }
        Some(domains)
    }

    fn update_with_pod(&mut self, other: &PodInfo, node: &NodeInfo, delta: i64) {
        if !has_all_keys(&self.constraints, &node.labels) {
            return;
        }
        let pod = self.cycle.pod;
        for (constraint, domain) in self.constraints.iter().zip(&mut self.domains) {
            if let Some(value) = node.labels.get(&constraint.topology_key)
                && constraint.selects_pod(pod, other)
                && constraint.includes_node(pod, node)
            {
                domain.add(value, delta);
                domain.update_min();
            }
        }
    }
}

impl Filter for SpreadFilter<'_> {
    fn filter(&self, node: &NodeInfo) -> Result<(), Rejection> {
        for (constraint, domain) in self.constraints.iter().zip(&self.domains) {
            let Some(value) = node.labels.get(&constraint.topology_key) else {
                let text = "node(s) didn't match pod topology spread constraints (missing required label)";
                return Err(Rejection::unresolvable(text));
            };
            let too_few = (domain.counts.len() as i64) < constraint.min_domains;
            let least = if too_few { 0 } else { domain.min };
            let here = domain.counts.get(value).copied().unwrap_or(0);
            if here + domain.self_match - least > constraint.max_skew {
                return Err(Rejection::unschedulable("node(s) didn't match pod topology spread constraints"));
            }
        }
        Ok(())
    }

    fn add_pod(&mut self, pod: &PodInfo, node: &NodeInfo) {
        self.update_with_pod(pod, node, 1);
    }

    fn remove_pod(&mut self, pod: &PodInfo, node: &NodeInfo) {
        self.update_with_pod(pod, node, -1);
    }

    fn into_cached_counts(self: Box<Self>) -> Option<Box<dyn Any + Send>> {
        Some(Box::new((self.constraints, self.domains)))
    }
}
