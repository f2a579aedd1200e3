//! PodTopologySpread: spreads matching pods evenly across topology domains, as a filter (`DoNotSchedule`) or a score
//! (`ScheduleAnyway`).

mod filter;
mod score;
#[cfg(test)]
mod tests;

use k8s_openapi::api::core::v1 as core;
use serde::Deserialize;
use serde_json::Value;

use super::{ArgsError, parse_args};
use crate::event::Event;
use crate::framework::{Cycle, Plugin, PreFilter, Score};
use crate::labels::Labels;
use crate::node::{HOSTNAME_LABEL, NodeInfo, ZONE_LABEL};
use crate::pod::{PodInfo, SpreadConstraint, spread_constraint};
use crate::result_cache::CachedCounts;
use crate::selector::Selector;
use crate::snapshot::Snapshot;
use crate::taints::untolerated;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct Args {
    default_constraints: Vec<core::TopologySpreadConstraint>,
    defaulting_type: Option<DefaultingType>,
}

#[derive(Clone, Copy, Deserialize, PartialEq)]
enum DefaultingType {
    System,
    List,
}

struct PodTopologySpread {
    /// The constraints for pods that have none. Their selectors come from the pod's Services and owner.
    defaults: Vec<SpreadConstraint>,
    system_defaulted: bool,
}

pub fn build(args: &Value) -> Result<Box<dyn Plugin>, ArgsError> {
    let args: Args = parse_args(args)?;
    if args.defaulting_type == Some(DefaultingType::List) {
        return with_default_constraints(&args.default_constraints);
    }
    if !args.default_constraints.is_empty() {
        let text = "defaultConstraints: Invalid value: when .defaultingType is System, must be empty";
        return Err(ArgsError::Invalid(text.into()));
    }
    let defaults = vec![system_default(HOSTNAME_LABEL, 3), system_default(ZONE_LABEL, 5)];
    Ok(Box::new(PodTopologySpread { defaults, system_defaulted: true }))
}

fn with_default_constraints(constraints: &[core::TopologySpreadConstraint]) -> Result<Box<dyn Plugin>, ArgsError> {
    let constraint = |c: &core::TopologySpreadConstraint| spread_constraint(c, &Labels::default());
    let invalid = |c: &core::TopologySpreadConstraint| {
        c.max_skew <= 0
            || c.topology_key.is_empty()
            || c.label_selector.is_some()
            || !["DoNotSchedule", "ScheduleAnyway"].contains(&c.when_unsatisfiable.as_str())
    };
    if constraints.iter().any(invalid) {
        let text = "defaultConstraints: each requires a positive maxSkew, a topologyKey, a valid whenUnsatisfiable and \
             no labelSelector";
        return Err(ArgsError::Invalid(text.into()));
    }
    Ok(Box::new(PodTopologySpread { defaults: constraints.iter().map(constraint).collect(), system_defaulted: false }))
}

fn system_default(key: &str, max_skew: i64) -> SpreadConstraint {
    SpreadConstraint {
        max_skew,
        topology_key: key.into(),
        hard: false,
        selector: Selector::nothing(),
        min_domains: 1,
        honor_affinity: true,
        honor_taints: false,
    }
}

impl PodTopologySpread {
    fn constraints(&self, cycle: Cycle<'_>, hard: bool) -> Vec<SpreadConstraint> {
        let pod = cycle.pod;
        if !pod.spread.is_empty() {
            return pod.spread.iter().filter(|c| c.hard == hard).cloned().collect();
        }
        let mut defaults = self.defaults.iter().filter(|c| c.hard == hard).peekable();
        if defaults.peek().is_none() {
            return Vec::new();
        }
        let selector = default_selector(cycle.snapshot, pod);
        if selector.is_everything() {
            return Vec::new();
        }
        defaults.map(|c| SpreadConstraint { selector: selector.clone(), ..c.clone() }).collect()
    }
    fn scorer<'a>(
        &'a self,
        cycle: Cycle<'a>,
        feasible: &[&NodeInfo],
        cached: Option<CachedCounts<'a>>,
    ) -> Option<Box<dyn Score + 'a>> {
        let constraints = self.constraints(cycle, false);
        if constraints.is_empty() {
            return None;
        }
        let requires_all_keys = !cycle.pod.spread.is_empty() || !self.system_defaulted;
        let members = cached.and_then(|cached| score::DomainCounts::from_cache(cycle, &constraints, cached));
        let members = members.unwrap_or_else(|| score::DomainCounts::new(cycle, constraints, requires_all_keys));
        Some(Box::new(score::SpreadScorer::new(cycle, members, feasible)))
    }
}

/// Builds the selector of the default constraints from the Services that select the pod and the workload that owns it.
fn default_selector(snapshot: &Snapshot, pod: &PodInfo) -> Selector {
    let from = (pod.namespace.clone(), "".into());
    let services = snapshot.services.range(from..).take_while(|((namespace, _), _)| *namespace == pod.namespace);
    let selecting = services.map(|(_, selector)| selector).filter(|selector| selects(selector, &pod.labels));
    let merged = Selector::equal_to(selecting.flat_map(|labels| labels.iter()));
    let owner = pod.owner.as_ref();
    match owner.and_then(|owner| snapshot.workloads.get(&(pod.namespace.clone(), owner.clone()))) {
        Some(selector) => merged.intersect(selector),
        None => merged,
    }
}

/// A Service without a selector selects nothing.
fn selects(service: &Labels, labels: &Labels) -> bool {
    !service.is_empty() && service.iter().all(|(key, value)| labels.get(key) == Some(value))
}

impl SpreadConstraint {
    /// Whether the node counts for this constraint at all.
    fn includes_node(&self, pod: &PodInfo, node: &NodeInfo) -> bool {
        (!self.honor_affinity || pod.matches_node_affinity(&node.name, &node.labels))
            && (!self.honor_taints || untolerated(&node.taints, &pod.tolerations).is_none())
    }

    /// Counts the matching pods on the node, except terminating ones.
    fn count(&self, pod: &PodInfo, node: &NodeInfo) -> i64 {
        node.pods.iter().filter(|other| self.selects_pod(pod, other)).count() as i64
    }

    fn selects_pod(&self, pod: &PodInfo, other: &PodInfo) -> bool {
        !self.selector.is_everything()
            && !other.terminating
            && other.namespace == pod.namespace
            && self.selector.matches(&other.labels)
    }
}

fn has_all_keys(constraints: &[SpreadConstraint], labels: &Labels) -> bool {
    constraints.iter().all(|c| labels.contains(&c.topology_key))
}

impl Plugin for PodTopologySpread {
    fn pre_filter<'a>(&'a self, cycle: Cycle<'a>) -> PreFilter<'a> {
        let constraints = self.constraints(cycle, true);
        if constraints.is_empty() {
            return PreFilter::Skip;
        }
        PreFilter::Check(Box::new(filter::SpreadFilter::new(cycle, constraints)))
    }

    fn pre_filter_cached<'a>(&'a self, cycle: Cycle<'a>, cached: CachedCounts<'a>) -> PreFilter<'a> {
        let constraints = self.constraints(cycle, true);
        match filter::SpreadFilter::from_cache(cycle, &constraints, cached) {
            Some(domains) => PreFilter::Check(Box::new(domains)),
            None => self.pre_filter(cycle),
        }
    }

    fn pre_score<'a>(&'a self, cycle: Cycle<'a>, feasible: &[&NodeInfo]) -> Option<Box<dyn Score + 'a>> {
        self.scorer(cycle, feasible, None)
    }

    fn pre_score_cached<'a>(
        &'a self,
        cycle: Cycle<'a>,
        feasible: &[&NodeInfo],
        cached: CachedCounts<'a>,
    ) -> Option<Box<dyn Score + 'a>> {
        self.scorer(cycle, feasible, Some(cached))
    }

    fn queueing_hint(&self, pod: &PodInfo, event: Event<'_>) -> bool {
        let concerns = |other: &PodInfo| {
            let matches = |c: &SpreadConstraint| c.hard && c.selector.matches(&other.labels);
            pod.namespace == other.namespace && (pod.spread.is_empty() || pod.spread.iter().any(matches))
        };
        match event {
            Event::AssignedPodAdded(other) | Event::AssignedPodDeleted(other) => concerns(other),
            Event::AssignedPodUpdated { old, new } => {
                (old.labels != new.labels || old.terminating != new.terminating) && (concerns(old) || concerns(new))
            }
            // The node may have been the last of an empty domain, which held the minimum at zero.
            Event::NodeDeleted => true,
            _ => event.node_changed(|n| (&n.labels, &n.taints)),
        }
    }
}
