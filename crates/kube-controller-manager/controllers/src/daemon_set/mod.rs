//! DaemonSet: one pod on every eligible node.
//!
//! Pods are pinned to their node by a node affinity on `metadata.name`, and go through the scheduler. `placement`
//! decides which nodes need a pod, and `update` replaces the pods of older templates.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, DaemonSetStatus};
use k8s_openapi::api::core::v1::{Node, Pod};

use crate::backoff::Backoff;
use crate::controller_ref::claim;
use crate::meta::{Meta, nonzero};
use crate::plan::{Op, Plan, normal, reference, warning};
use crate::{pods, revision, selector};

pub mod placement;
#[cfg(test)]
mod tests;
mod update;

const BURST_REPLICAS: usize = 250;
/// The maximum delay before a failed pod is replaced. The delay starts at 1 s and doubles.
const MAX_FAILED_POD_BACKOFF: Duration = Duration::from_secs(15 * 60);

pub struct ObservedState<'a> {
    pub set: &'a DaemonSet,
    pub nodes: &'a [Arc<Node>],
    /// The pods that the DaemonSet owns, and the orphans in its namespace.
    pub pods: &'a [Arc<Pod>],
    pub revisions: &'a [Arc<ControllerRevision>],
    pub name_taken: &'a dyn Fn(&str) -> bool,
}

/// Pods by the node that they are bound or pinned to, oldest first.
type PodsByNode<'a> = BTreeMap<String, Vec<&'a Arc<Pod>>>;

struct DaemonSetSync<'a> {
    set: &'a DaemonSet,
    nodes: &'a [Arc<Node>],
    by_node: PodsByNode<'a>,
    hash: String,
    /// The number of nodes that should run a pod.
    desired: i32,
    now: jiff::Timestamp,
    changes: PodChanges<'a>,
}

/// The nodes that need a new pod, and the pods to delete.
#[derive(Default)]
struct PodChanges<'a> {
    create: Vec<String>,
    delete: BTreeMap<String, &'a Arc<Pod>>,
}

/// Returns the backoff key of a node. It includes the generation, because a spec change may fix the failures.
fn backoff_key(set: &DaemonSet, node: &str) -> String {
    format!("{}/{}/{node}", set.uid(), set.generation())
}

pub fn new_backoff() -> Backoff {
    Backoff::new(Duration::from_secs(1), MAX_FAILED_POD_BACKOFF)
}

pub fn plan(observed: &ObservedState, backoff: &mut Backoff, now: jiff::Timestamp) -> Plan {
    let mut plan = Plan::default();
    let (set, spec) = (observed.set, &observed.set.spec);
    if selector::is_empty(&spec.selector) {
        let message = "This daemon set is selecting all pods. A non-empty selector is required.";
        plan.events.push(warning(&reference(set), "SelectingAll", message));
        return plan;
    }
    if set.deleting() {
        return plan;
    }
    let history = claim(set, observed.revisions, |labels| selector::matches(&spec.selector, labels));
    plan.ops.extend(history.ops);
    let collisions = set.status.as_ref().and_then(|status| status.collision_count);
    let Some(ensured) = revision::ensure(set, &spec.template, &history.owned, collisions, observed.name_taken) else {
        return raise_collision_count(set, plan);
    };
    plan.ops.extend(ensured.op);
    let current = ensured.revision;
    let claimed = claim(set, observed.pods, |labels| selector::matches(&spec.selector, labels));
    plan.ops.extend(claimed.ops);
    let hash = revision::hash_of(&current).to_owned();
    let by_node = by_node(&claimed.owned);
    let desired = observed.nodes.iter().map(|node| i32::from(placement::eligibility(set, node).should_run)).sum();
    let mut sync =
        DaemonSetSync { desired, set, nodes: observed.nodes, by_node, hash, now, changes: PodChanges::default() };
    sync.write_status(&mut plan);
    pods::await_availability(&claimed.owned, sync.min_ready_seconds(), now, &mut plan);
    sync.sync_nodes(backoff, &mut plan);
    sync.rolling_update();
    sync.write_changes(&mut plan);
    plan.ops.extend(clean_up(&history.owned, &current, &claimed.owned, spec.revision_history_limit.unwrap_or(10)));
    plan
}

/// Deletes old revisions beyond the history limit. Those that still have pods are kept and, unlike a StatefulSet's,
/// count towards the limit.
fn clean_up(
    history: &[Arc<ControllerRevision>],
    current: &ControllerRevision,
    pods: &[Arc<Pod>],
    limit: i32,
) -> Vec<Op> {
    let old = Vec::from_iter(history.iter().filter(|revision| revision.name() != current.name()).cloned());
    let live = |revision: &ControllerRevision| {
        pods.iter().any(|pod| pod.label(revision::HASH_LABEL) == Some(revision::hash_of(revision)))
    };
    let kept: i32 = old.iter().map(|revision| i32::from(live(revision))).sum();
    revision::prune_history(&old, &live, limit.saturating_sub(kept).max(0))
}

fn raise_collision_count(set: &DaemonSet, mut plan: Plan) -> Plan {
    let mut copy = set.clone();
    let count = copy.status.get_or_insert_default().collision_count.get_or_insert_default();
    *count += 1;
    plan.push(Op::update_status(&copy));
    plan
}

/// Groups pods by node, omitting finished pods that only wait for their finalizers.
fn by_node(pods: &[Arc<Pod>]) -> PodsByNode<'_> {
    let mut map = PodsByNode::new();
    for pod in pods.iter().filter(|pod| !(pod.deleting() && pods::is_terminal(pod))) {
        map.entry(placement::target_node(pod)).or_default().push(pod);
    }
    // An adopted pod may have no target node. It is ignored until it is scheduled.
    map.remove("");
    for pods in map.values_mut() {
        pods.sort_by_key(|pod| (pods::node_name(pod).is_empty(), pod.created(), pod.name().to_owned()));
    }
    map
}

impl<'a> DaemonSetSync<'a> {
    fn min_ready_seconds(&self) -> i32 {
        self.set.spec.min_ready_seconds.unwrap_or_default()
    }

    fn available(&self, pod: &Pod) -> bool {
        pods::is_available(pod, self.min_ready_seconds(), self.now)
    }

    fn updated(&self, pod: &Pod) -> bool {
        pod.label(revision::HASH_LABEL) == Some(self.hash.as_str())
    }

    /// Creates missing pods, and deletes finished pods, duplicates and pods on ineligible nodes.
    fn sync_nodes(&mut self, backoff: &mut Backoff, plan: &mut Plan) {
        for node in self.nodes {
            let verdict = placement::eligibility(self.set, node);
            let pods = self.by_node.get(node.name()).cloned().unwrap_or_default();
            let vacant = pods.is_empty() || (pods.iter().all(|pod| pod.deleting()) && self.max_surge() > 0);
            if verdict.should_run && vacant {
                self.changes.create.push(node.name().to_owned());
            } else if verdict.should_continue {
                self.prune_node_pods(node.name(), &pods, backoff, plan);
            } else {
                pods.iter().filter(|pod| !pod.deleting()).for_each(|pod| self.changes.delete(pod));
            }
        }
        // Deletes unbound pods whose node is gone. The pod garbage collector deletes the bound ones.
        let known: HashSet<&str> = self.nodes.iter().map(|node| node.name()).collect();
        for (_, pods) in self.by_node.iter().filter(|(node, _)| !known.contains(node.as_str())) {
            let unbound = pods.iter().filter(|pod| pods::node_name(pod).is_empty() && !pod.deleting());
            unbound.for_each(|pod| self.changes.delete(pod));
        }
    }

    fn prune_node_pods(&mut self, node: &str, pods: &[&'a Arc<Pod>], backoff: &mut Backoff, plan: &mut Plan) {
        let about = reference(self.set);
        let mut running = Vec::new();
        for pod in pods.iter().filter(|pod| !pod.deleting()) {
            let place = format!("{}/{} on node {node}", pod.namespace(), pod.name());
            if pods::is_failed(pod) {
                let key = backoff_key(self.set, node);
                if let Some(left) = backoff.remaining(&key, self.now) {
                    plan.requeue(left);
                    continue;
                }
                backoff.next(&key, self.now);
                let message = format!("Found failed daemon pod {place}, will try to kill it");
                plan.events.push(warning(&about, "FailedDaemonPod", message));
                self.changes.delete(pod);
            } else if pods::is_succeeded(pod) {
                let message = format!("Found succeeded daemon pod {place}, will try to delete it");
                plan.events.push(normal(&about, "SucceededDaemonPod", message));
                self.changes.delete(pod);
            } else {
                running.push(*pod);
            }
        }
        if self.max_surge() == 0 {
            running.iter().skip(1).for_each(|pod| self.changes.delete(pod));
        } else {
            self.prune_surge_pods(&running);
        }
    }

    /// Deletes a node's surplus pods during a surge. The node keeps one old and one new pod, until the new one is
    /// available or the old one is no longer ready.
    fn prune_surge_pods(&mut self, running: &[&'a Arc<Pod>]) {
        let (new, old): (Vec<&Arc<Pod>>, Vec<&Arc<Pod>>) = running.iter().copied().partition(|pod| self.updated(pod));
        new.iter().skip(1).chain(old.iter().skip(1)).for_each(|pod| self.changes.delete(pod));
        if let (Some(new), Some(old)) = (new.first(), old.first())
            && (!pods::is_ready(old) || self.available(new))
        {
            self.changes.delete(old);
        }
    }

    fn write_changes(mut self, plan: &mut Plan) {
        let deleted = self.changes.delete.into_values().take(BURST_REPLICAS);
        plan.ops.extend(deleted.map(|pod| pods::delete(pod, self.set).independent()));
        // Batched creation stops at the first failure, so rotate the order to keep one node from blocking the others.
        let turn = (self.now.subsec_millisecond().unsigned_abs() as usize).checked_rem(self.changes.create.len());
        self.changes.create.rotate_left(turn.unwrap_or(0));
        for node in self.changes.create.into_iter().take(BURST_REPLICAS) {
            plan.push(pods::create(&placement::pod_for(self.set, &node, &self.hash), self.set));
        }
    }

    fn write_status(&self, plan: &mut Plan) {
        let mut status = DaemonSetStatus {
            observed_generation: self.set.meta().generation,
            collision_count: self.set.status.as_ref().and_then(|status| status.collision_count),
            conditions: self.set.status.as_ref().and_then(|status| status.conditions.clone()),
            ..DaemonSetStatus::default()
        };
        let (mut updated, mut available) = (0, 0);
        for node in self.nodes {
            let pods = self.by_node.get(node.name());
            if !placement::eligibility(self.set, node).should_run {
                status.number_misscheduled += i32::from(pods.is_some());
                continue;
            }
            status.desired_number_scheduled += 1;
            let Some(pod) = pods.and_then(|pods| pods.first()) else { continue };
            status.current_number_scheduled += 1;
            status.number_ready += i32::from(pods::is_ready(pod));
            available += i32::from(self.available(pod));
            updated += i32::from(self.updated(pod));
        }
        status.updated_number_scheduled = nonzero(updated);
        status.number_available = nonzero(available);
        status.number_unavailable = nonzero(status.desired_number_scheduled - available);
        if self.set.status.as_ref() != Some(&status) {
            plan.push(Op::update_status(&DaemonSet { status: Some(status), ..self.set.clone() }).tolerate_denial());
        }
    }
}

impl<'a> PodChanges<'a> {
    fn delete(&mut self, pod: &'a Arc<Pod>) {
        self.delete.insert(pod.name().to_owned(), pod);
    }
}
