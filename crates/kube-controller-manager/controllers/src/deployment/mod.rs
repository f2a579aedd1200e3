//! Deployment: rolls its ReplicaSets from one template to the next.
//!
//! There is one ReplicaSet per template. The one with the Deployment's template is the new one, and all others are old.
//! `sets` finds them and assigns revisions, `rolling` scales them, and `status` reports progress. In a rollback, the
//! client restores an earlier template, so an old ReplicaSet becomes the new one and gets the next revision.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use k8s_openapi::api::core::v1::Pod;

use crate::controller_ref::claim;
use crate::meta::{Meta, Rounding, scaled_value};
use crate::plan::{Failure, Op, Plan, reference, warning};
use crate::{pods, selector};

mod rollback;
mod rolling;
mod sets;
mod status;
#[cfg(test)]
mod tests;

pub use sets::{DESIRED_REPLICAS, MAX_REPLICAS, POD_TEMPLATE_HASH, REVISION, REVISION_HISTORY};

pub struct Observed<'a> {
    pub deployment: &'a Deployment,
    /// The ReplicaSets that the Deployment owns, and the orphans in its namespace.
    pub sets: &'a [Arc<ReplicaSet>],
    /// Pods of the ReplicaSets it owns.
    pub pods: &'a [Arc<Pod>],
    /// Whether a ReplicaSet with this name exists, whoever owns it.
    pub name_taken: &'a dyn Fn(&str) -> bool,
    pub failure: Option<&'a Failure>,
}

/// The working state of one Deployment sync.
struct Rollout<'a> {
    deployment: &'a Deployment,
    replicas: i32,
    max_surge: i32,
    max_unavailable: i32,
    /// `None` as long as no ReplicaSet has the current template.
    new: Option<ReplicaSet>,
    old: Vec<ReplicaSet>,
    pods: &'a [Arc<Pod>],
    failure: Option<&'a Failure>,
    now: jiff::Timestamp,
    plan: Plan,
    /// The new value of the Deployment's revision annotation, if it has changed.
    revision: Option<String>,
    status: k8s_openapi::api::apps::v1::DeploymentStatus,
}

pub fn plan(observed: &Observed, now: jiff::Timestamp) -> Plan {
    let deployment = observed.deployment;
    let spec = &deployment.spec;
    if selector::is_empty(&spec.selector) {
        return reject_empty_selector(deployment);
    }
    let claimed = claim(deployment, observed.sets, |labels| selector::matches(&spec.selector, labels));
    let mut rollout = Rollout::new(observed, &claimed.owned, now);
    rollout.plan.ops.extend(claimed.ops);
    if deployment.deleting() {
        rollout.write_status_only();
        return rollout.plan;
    }
    rollout.sync_paused_condition();
    let paused = spec.paused == Some(true);

    if !paused && let Some(back) = rollback::requested_rollback(deployment, &claimed.owned) {
        rollout.plan.push(back);
    } else if paused || rollout.is_scaling() {
        rollout.sync_revisions();
        rollout.scale_all();
        if paused {
            rollout.prune_old_sets();
        }
        rollout.write_status_only();
    } else if uses_recreate(deployment) {
        rollout.recreate(observed);
    } else {
        rollout.rolling_update(observed);
    }
    rollout.plan
}

pub fn uses_recreate(deployment: &Deployment) -> bool {
    deployment.spec.strategy.as_ref().and_then(|strategy| strategy.type_.as_deref()) == Some("Recreate")
}

fn reject_empty_selector(deployment: &Deployment) -> Plan {
    let mut plan = Plan::default();
    let seen = deployment.status.as_ref().and_then(|status| status.observed_generation);
    if seen.unwrap_or_default() < deployment.generation() {
        let message = "This deployment is selecting all pods. A non-empty selector is required.";
        plan.events.push(warning(&reference(deployment), "SelectingAll", message));
        let mut copy = deployment.clone();
        copy.status.get_or_insert_default().observed_generation = deployment.meta().generation;
        plan.push(Op::update_status(&copy));
    }
    plan
}

impl<'a> Rollout<'a> {
    fn new(observed: &Observed<'a>, owned: &[Arc<ReplicaSet>], now: jiff::Timestamp) -> Self {
        let deployment = observed.deployment;
        let replicas = deployment.spec.replicas.unwrap_or(1);
        let (max_surge, max_unavailable) = surge_and_unavailable(deployment, replicas);
        let (new, old) = sets::split_new_and_old(deployment, owned);
        Self {
            deployment,
            replicas,
            max_surge,
            max_unavailable,
            new,
            old,
            pods: observed.pods,
            failure: observed.failure,
            now,
            plan: Plan::default(),
            revision: None,
            status: deployment.status.clone().unwrap_or_default(),
        }
    }

    fn all(&self) -> impl Iterator<Item = &ReplicaSet> {
        self.old.iter().chain(&self.new)
    }

    fn total_replicas(&self) -> i32 {
        self.all().map(sets::replicas).sum()
    }

    fn recreate(&mut self, observed: &Observed) {
        self.sync_revisions();
        let shrunk = self.scale_down_all_old();
        let old_pods = self
            .pods
            .iter()
            .any(|pod| !pods::is_terminal(pod) && !self.new.as_ref().is_some_and(|new| pod.controlled_by(new.uid())));
        // A ReplicaSet's status may count pods that are not in the pod cache yet.
        if !shrunk && !old_pods && self.old.iter().all(sets::is_settled_and_empty) {
            if self.new.is_none() {
                self.create_new(observed.name_taken);
            } else {
                self.scale_new(self.replicas);
            }
        }
        if self.is_complete() {
            self.prune_old_sets();
        }
        self.write_rollout_status();
    }

    fn rolling_update(&mut self, observed: &Observed) {
        self.sync_revisions();
        if self.new.is_none() {
            self.create_new(observed.name_taken);
        } else if !self.grow_new() {
            self.shrink_old();
        }
        if self.is_complete() {
            self.prune_old_sets();
        }
        self.write_rollout_status();
    }
}

/// Resolves maxSurge and maxUnavailable. If both are zero the rollout could not proceed, so one pod may be unavailable.
fn surge_and_unavailable(deployment: &Deployment, replicas: i32) -> (i32, i32) {
    if uses_recreate(deployment) {
        return (0, 0);
    }
    let strategy = deployment.spec.strategy.as_ref();
    let rolling = strategy.and_then(|strategy| strategy.rolling_update.clone()).unwrap_or_default();
    let surge = rolling.max_surge.map_or(0, |value| scaled_value(&value, replicas, Rounding::Up));
    let unavailable = rolling.max_unavailable.map_or(0, |value| scaled_value(&value, replicas, Rounding::Down));
    if surge == 0 && unavailable == 0 {
        (0, replicas.min(1))
    } else {
        (surge.min(i32::MAX - replicas), unavailable.min(replicas))
    }
}
