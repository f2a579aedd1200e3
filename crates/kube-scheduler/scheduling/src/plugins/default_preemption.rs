//! DefaultPreemption: when a pod fits on no node, chooses a node and the lower-priority pods to evict from it.
//!
//! 1. `ineligibility_reason` checks that the pod may preempt (upstream's `PodEligibleToPreemptOthers`).
//! 2. `dry_run` visits the nodes where eviction can help, until it has enough candidates (`DryRunPreemption`).
//! 3. `select_victims` chooses the victims on each of them (`SelectVictimsOnNode`).
//! 4. [`best_candidate`] picks the candidate with the lowest cost (`pickOneNodeForPreemption`).
//!
//! Nothing is evicted here. The daemon nominates the node and deletes the victims: see `core/preemption.rs` in the
//! `scheduler` crate.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;

use super::{ArgsError, parse_args};
use crate::diagnosis::Diagnosis;
use crate::event::Event;
use crate::framework::Plugin;
use crate::framework::attempt::Attempt;
use crate::node::NodeInfo;
use crate::pod::PodInfo;
use crate::post_filter::{Candidate, best_candidate};
use crate::post_filter::{Nomination, PostFilter, more_important_first};
use crate::rejection::Rejection;
use crate::seed::mix;
use crate::snapshot::{PdbInfo, Snapshot};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct DefaultPreemption {
    min_candidate_nodes_percentage: usize,
    min_candidate_nodes_absolute: usize,
}

impl Default for DefaultPreemption {
    fn default() -> Self {
        DefaultPreemption { min_candidate_nodes_percentage: 10, min_candidate_nodes_absolute: 100 }
    }
}

pub fn build(args: &Value) -> Result<Box<dyn Plugin>, ArgsError> {
    let plugin: DefaultPreemption = parse_args(args)?;
    if plugin.min_candidate_nodes_percentage > 100 {
        return Err(ArgsError::Invalid("minCandidateNodesPercentage: not in valid range [0, 100]".into()));
    }
    if plugin.min_candidate_nodes_percentage == 0 && plugin.min_candidate_nodes_absolute == 0 {
        let text = "minCandidateNodesPercentage and minCandidateNodesAbsolute cannot both be zero";
        return Err(ArgsError::Invalid(text.into()));
    }
    Ok(Box::new(plugin))
}

pub const NAME: &str = "DefaultPreemption";

impl Plugin for DefaultPreemption {
    fn post_filter(&self, attempt: &mut Attempt<'_>) -> Option<PostFilter> {
        let mut result = self.preempt(attempt);
        result.attempted = true;
        if !result.message.is_empty() {
            result.message = format!("preemption: {}", result.message);
        }
        Some(result)
    }

    fn queueing_hint(&self, _pod: &PodInfo, _event: Event<'_>) -> bool {
        false
    }
}

impl DefaultPreemption {
    fn preempt(&self, attempt: &mut Attempt<'_>) -> PostFilter {
        if let Some(message) = ineligibility_reason(attempt) {
            return PostFilter { message: message.into(), ..PostFilter::default() };
        }
        let nodes = resolvable_nodes(attempt);
        let (candidates, diagnosis) = self.dry_run(attempt, &nodes);
        match best_candidate(&candidates) {
            Some(candidate) => PostFilter {
                nomination: Nomination::Set(candidate.node.clone()),
                victims: candidate.victims.clone(),
                candidates,
                ..PostFilter::default()
            },
            // With no other node to go to, the pod keeps its claim on the room that a stuck victim may yet free.
            None if nominated_node(attempt).is_some_and(|node| node.pods.iter().any(|pod| pod.is_stuck)) => {
                PostFilter { message: diagnosis.message(), ..PostFilter::default() }
            }
            None => PostFilter { message: diagnosis.message(), nomination: Nomination::Clear, ..PostFilter::default() },
        }
    }

    /// Selects victims node by node, from an offset that the seed determines. Stops once there are enough candidates
    /// and at least one of them violates no PodDisruptionBudget.
    fn dry_run(&self, attempt: &mut Attempt<'_>, nodes: &[u32]) -> (Vec<Arc<Candidate>>, Diagnosis) {
        let unhelpful = Rejection::unresolvable("Preemption is not helpful for scheduling");
        let mut diagnosis = Diagnosis::new(attempt.diagnosis.all_nodes);
        diagnosis.unevaluated = Some(unhelpful);
        let share = nodes.len() * self.min_candidate_nodes_percentage / 100;
        let enough = share.max(self.min_candidate_nodes_absolute).min(nodes.len());
        let start = if nodes.is_empty() { 0 } else { mix(attempt.seed) as usize % nodes.len() };
        let (mut candidates, mut non_violating) = (Vec::new(), false);
        for at in nodes[start..].iter().chain(&nodes[..start]) {
            match attempt.preemption_candidate(*at as usize, select_victims) {
                // The pod fits without victims, so only an extender rejected this node.
                Ok(candidate) if candidate.victims.is_empty() => {}
                Ok(candidate) => {
                    non_violating |= candidate.violations() == 0;
                    candidates.push(candidate);
                }
                Err(rejection) => diagnosis.reject(*at as usize, NAME, &rejection),
            }
            if non_violating && candidates.len() >= enough {
                break;
            }
        }
        (candidates, diagnosis)
    }
}

/// Returns why the pod may not preempt now, if there is a reason.
fn ineligibility_reason(attempt: &Attempt<'_>) -> Option<&'static str> {
    let pod = attempt.cycle.pod;
    if pod.never_preempts {
        return Some("not eligible due to preemptionPolicy=Never.");
    }
    let is_terminating_victim = |p: &&Arc<PodInfo>| p.priority < pod.priority && p.preempted && !p.is_stuck;
    let waits = nominated_node(attempt)?.pods.iter().any(|p| is_terminating_victim(&p));
    waits.then_some("not eligible due to a terminating pod on the nominated node.")
}

/// Returns the pod's nominated node, unless evicting pods from it can no longer help.
fn nominated_node<'a>(attempt: &Attempt<'a>) -> Option<&'a NodeInfo> {
    let (pod, snapshot) = (attempt.cycle.pod, attempt.cycle.snapshot);
    // The snapshot has the nomination first: the pod's status is written only after the last eviction.
    let at = snapshot.node_index(snapshot.nomination(&pod.uid).unwrap_or(&pod.nominated_node))?;
    attempt.diagnosis.for_node(at).is_none_or(|it| it.rejection.resolvable).then(|| &*snapshot.nodes()[at])
}

/// Returns the indexes of the nodes that failed a filter as `Unschedulable`, not `UnschedulableAndUnresolvable`.
fn resolvable_nodes(attempt: &Attempt<'_>) -> Vec<u32> {
    if let Some(rejection) = &attempt.diagnosis.pre_filter {
        return if rejection.resolvable { attempt.cycle.snapshot.zone_order().to_vec() } else { Vec::new() };
    }
    attempt.diagnosis.resolvable_nodes()
}

/// Chooses the victims on one node.
///
/// Removes every pod of lower priority, except stuck ones, from a copy of the node. If the preemptor then fits,
/// [`reprieve`] adds back as many as possible, and the rest are the victims. The filters' state is restored afterwards.
fn select_victims(attempt: &mut Attempt<'_>, node: &NodeInfo) -> Result<Candidate, Rejection> {
    let priority = attempt.cycle.pod.priority;
    let mut potential: Vec<Arc<PodInfo>> =
        node.pods.iter().filter(|p| p.priority < priority && !p.is_stuck).cloned().collect();
    if potential.is_empty() {
        return Err(Rejection::unresolvable("No preemption victims found for incoming pod"));
    }
    potential.sort_by(more_important_first);
    let mut emptied = node.clone();
    potential.iter().for_each(|victim| attempt.remove_pod(victim, &mut emptied));
    let result = match attempt.fits(&emptied) {
        Ok(()) => Ok(reprieve(attempt, &mut emptied, &potential)),
        Err((plugin, rejection)) => {
            // An earlier filter masked this failure. Record the plugin, so that its queueing hint can requeue the pod.
            attempt.diagnosis.plugins.insert(plugin);
            Err(rejection)
        }
    };
    restore_victims(attempt, &mut emptied, &potential);
    let (victims, violations) = result?;
    Ok(Candidate::new(node.name.clone(), victims, violations))
}

/// Adds the potential victims back one at a time, and keeps each one with which the preemptor still fits. Pods that a
/// PodDisruptionBudget protects go first, then the others, each from the most important down.
///
/// Returns the pods that could not be kept, and how many of them are protected.
fn reprieve(attempt: &mut Attempt<'_>, node: &mut NodeInfo, potential: &[Arc<PodInfo>]) -> (Vec<Arc<PodInfo>>, usize) {
    let (violating, non_violating) = split_by_budget(potential, attempt.cycle.snapshot);
    let protected = violating.len();
    let (mut victims, mut violations) = (Vec::new(), 0);
    for (i, pod) in violating.into_iter().chain(non_violating).enumerate() {
        attempt.add_pod(pod.clone(), node);
        if attempt.fits(node).is_err() {
            attempt.remove_pod(&pod, node);
            violations += usize::from(i < protected);
            victims.push(pod);
        }
    }
    (victims, violations)
}

/// Adds the victims back, which undoes their removal in the state of the filters.
fn restore_victims(attempt: &mut Attempt<'_>, node: &mut NodeInfo, potential: &[Arc<PodInfo>]) {
    for pod in potential {
        if !node.pods.iter().any(|p| p.uid == pod.uid) {
            attempt.add_pod(pod.clone(), node);
        }
    }
}

/// Splits pods into those whose eviction would violate a PodDisruptionBudget and the rest. Allowed disruptions are
/// used up in the order of `pods`.
fn split_by_budget(pods: &[Arc<PodInfo>], snapshot: &Snapshot) -> (Vec<Arc<PodInfo>>, Vec<Arc<PodInfo>>) {
    let mut left: Vec<(&str, &PdbInfo, i32)> =
        snapshot.budgets().iter().map(|((namespace, _), b)| (&**namespace, b, b.allowed)).collect();
    pods.iter().cloned().partition(|pod| {
        let mut violated = false;
        for (namespace, budget, allowed) in &mut left {
            let covers = *namespace == &*pod.namespace
                && !pod.labels.is_empty()
                && !budget.selector.is_everything()
                && budget.selector.matches(&pod.labels)
                && !budget.disrupted.contains(&pod.name);
            if covers {
                *allowed -= 1;
                violated |= *allowed < 0;
            }
        }
        violated
    })
}

/// Describes the result for each node, in the snapshot's order, for `kubeadm explain`. Empty if the pod may not
/// preempt.
pub(crate) fn explain_nodes(attempt: &mut Attempt<'_>, post: &PostFilter) -> Vec<String> {
    if ineligibility_reason(attempt).is_some() {
        return Vec::new();
    }
    let (nodes, chosen) = (attempt.cycle.snapshot.nodes(), best_candidate(&post.candidates));
    let mut messages = vec!["preemption would not help".to_owned(); nodes.len()];
    for at in resolvable_nodes(attempt).into_iter().map(|at| at as usize) {
        messages[at] = match select_victims(attempt, &nodes[at]) {
            Ok(candidate) => {
                let was_considered = post.candidates.iter().any(|weighed| weighed.node == candidate.node);
                let victims = Vec::from_iter(candidate.victims.iter().map(|victim| victim.key())).join(", ");
                match chosen.as_ref().filter(|_| was_considered) {
                    Some(chosen) if chosen.node == candidate.node => {
                        format!("would evict {victims}, which is the least disruptive option")
                    }
                    Some(chosen) => format!("would evict {victims}, {}", candidate.losing_criterion(chosen)),
                    None => format!("would evict {victims}, but enough candidate nodes were already found"),
                }
            }
            Err(rejection) => format!("preemption is not possible: {rejection}"),
        };
    }
    messages
}
