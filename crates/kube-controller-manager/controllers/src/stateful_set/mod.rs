//! StatefulSet: pods with an ordinal, a stable name and their own storage.
//!
//! `OrderedReady` handles one pod at a time, and only while all lower ordinals are available: upwards when creating,
//! and downwards when deleting or updating. `Parallel` does not wait. An ordinal never has two pods, because a name can
//! be reused only after its pod is gone.

use std::collections::BTreeMap;
use std::sync::Arc;

use features::{Features, Version};
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet, StatefulSetSpec, StatefulSetStatus};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use crate::controller_ref::claim;
use crate::meta::{Meta, nonzero};
use crate::plan::{Op, Plan, normal, reference, warning};
use crate::revision::{self, HASH_LABEL};
use crate::{pods, rejected_pods, selector};

mod expansion;
pub mod identity;
mod retention;
#[cfg(test)]
mod tests;
mod update;

pub use update::max_unavailable;

/// The maximum number of writes per plan. The next sync continues.
const MAX_WRITES: usize = 500;

pub struct Observed<'a> {
    pub set: &'a StatefulSet,
    /// The pods that the StatefulSet owns, and the orphans in its namespace.
    pub pods: &'a [Arc<Pod>],
    pub revisions: &'a [Arc<ControllerRevision>],
    pub name_taken: &'a dyn Fn(&str) -> bool,
    /// The PVCs in the namespace. May be empty if there are no claim templates.
    pub claims: &'a [Arc<PersistentVolumeClaim>],
}

struct StatefulSetSync<'a> {
    set: &'a StatefulSet,
    spec: &'a StatefulSetSpec,
    /// The pods within the desired ordinals. `condemned` has those outside.
    replicas: BTreeMap<i32, &'a Arc<Pod>>,
    condemned: BTreeMap<i32, &'a Arc<Pod>>,
    current: ControllerRevision,
    update: ControllerRevision,
    /// The PVCs whose names may belong to this StatefulSet, by name.
    claims: BTreeMap<&'a str, &'a PersistentVolumeClaim>,
    now: jiff::Timestamp,
}

/// Plans the next step of a StatefulSet. `can_expand` reports whether a StorageClass allows volume expansion.
pub fn plan(features: Features, observed: &Observed, can_expand: &dyn Fn(&str) -> bool, now: jiff::Timestamp) -> Plan {
    let mut plan = Plan::default();
    let (set, spec) = (observed.set, &observed.set.spec);
    if selector::is_empty(&spec.selector) {
        return plan;
    }
    let history = claim(set, observed.revisions, |labels| selector::matches(&spec.selector, labels));
    plan.ops.extend(history.ops);
    let collisions = set.status.as_ref().and_then(|status| status.collision_count);
    let Some(ensured) = revision::ensure(set, &spec.template, &history.owned, collisions, observed.name_taken) else {
        return if set.deleting() { plan } else { raise_collision_count(set, plan) };
    };
    plan.ops.extend(ensured.op.filter(|_| !set.deleting()));
    let update = ensured.revision;
    let claimed = claim_pods(set, spec, observed.pods, &mut plan);
    let sync = StatefulSetSync::new(observed, spec, &claimed, current(set, &history.owned, &update), update, now);
    sync.write_status(features.version(), &claimed, &mut plan);
    pods::await_availability(&claimed, sync.min_ready_seconds(), now, &mut plan);
    let live = |revision: &ControllerRevision| sync.is_revision_in_use(revision, &claimed);
    let limit = spec.revision_history_limit.unwrap_or(10);
    plan.ops.extend(revision::prune_history(&history.owned, &live, limit).into_iter().map(Op::independent));
    if !set.deleting() {
        sync.sync_pods(&mut plan);
        sync.expand_claims(can_expand, &mut plan);
    }
    plan
}

/// Claims the pods whose names consist of the StatefulSet's name and an ordinal, and releases the others.
fn claim_pods(set: &StatefulSet, spec: &StatefulSetSpec, pods: &[Arc<Pod>], plan: &mut Plan) -> Vec<Arc<Pod>> {
    let (members, others): (Vec<_>, Vec<_>) =
        pods.iter().cloned().partition(|pod| identity::ordinal_of(set.name(), pod.name()).is_some());
    plan.ops.extend(claim(set, &others, |_| false).ops);
    let claimed = claim(set, &members, |labels| selector::matches(&spec.selector, labels));
    plan.ops.extend(claimed.ops);
    claimed.owned
}

fn raise_collision_count(set: &StatefulSet, mut plan: Plan) -> Plan {
    let mut copy = set.clone();
    *copy.status.get_or_insert_default().collision_count.get_or_insert_default() += 1;
    plan.push(Op::update_status(&copy));
    plan
}

/// Returns the revision in `status.currentRevision`, or else the update revision.
fn current(set: &StatefulSet, history: &[Arc<ControllerRevision>], update: &ControllerRevision) -> ControllerRevision {
    let name = set.status.as_ref().and_then(|status| status.current_revision.as_deref());
    let found = history.iter().find(|revision| Some(revision.name()) == name);
    found.map_or_else(|| update.clone(), |revision| (**revision).clone())
}

/// A replica's state, which decides whether other replicas must wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Health {
    Finished,
    Terminating,
    NotReady,
    Ready,
    Available,
}

impl<'a> StatefulSetSync<'a> {
    fn new(
        observed: &Observed<'a>,
        spec: &'a StatefulSetSpec,
        pods: &'a [Arc<Pod>],
        current: ControllerRevision,
        update: ControllerRevision,
        now: jiff::Timestamp,
    ) -> Self {
        let range = identity::ordinals(spec);
        let (mut replicas, mut condemned) = (BTreeMap::new(), BTreeMap::new());
        for pod in pods {
            let Some(ordinal) = identity::ordinal_of(observed.set.name(), pod.name()) else { continue };
            if range.contains(&ordinal) { &mut replicas } else { &mut condemned }.insert(ordinal, pod);
        }
        let (set, infix) = (observed.set, format!("-{}-", observed.set.name()));
        let claims = observed.claims.iter().filter(|claim| claim.name().contains(&infix));
        let claims = claims.map(|claim| (claim.name(), claim.as_ref())).collect();
        Self { set, spec, replicas, condemned, current, update, claims, now }
    }

    fn ordered(&self) -> bool {
        self.spec.pod_management_policy.as_deref() != Some("Parallel")
    }

    fn min_ready_seconds(&self) -> i32 {
        self.spec.min_ready_seconds.unwrap_or_default()
    }

    fn health(&self, pod: &Pod) -> Health {
        if pod.deleting() {
            Health::Terminating
        } else if pods::is_terminal(pod) {
            Health::Finished
        } else if pods::phase(pod) != "Running" || !pods::is_ready(pod) {
            Health::NotReady
        } else if pods::is_available(pod, self.min_ready_seconds(), self.now) {
            Health::Available
        } else {
            Health::Ready
        }
    }

    fn sync_pods(&self, plan: &mut Plan) {
        self.update_pvc_owners(plan);
        let active_pods = self.replicas.iter().filter(|(_, pod)| pods::is_active(pod));
        plan.ops.extend(
            active_pods
                .filter_map(|(ordinal, pod)| identity::repair_labels(self.set, pod, *ordinal))
                .map(Op::tolerate_denial),
        );
        if self.create_replicas(plan) && self.scale_down(plan) {
            self.rolling_update(plan);
        }
    }

    /// Creates missing pods and replaces finished ones. Returns whether scaling down may start.
    fn create_replicas(&self, plan: &mut Plan) -> bool {
        for ordinal in identity::ordinals(self.spec) {
            let settled = match self.replicas.get(&ordinal) {
                None if self.awaits_old_claims(ordinal, plan) => false,
                None => {
                    self.create(ordinal, plan);
                    false
                }
                Some(pod) => match self.health(pod) {
                    Health::Finished => {
                        match rejected_pods::replacement_delayed_until(pod, self.now) {
                            Some(until) => plan.requeue_at(until, self.now),
                            None => plan.push(self.delete_pod(pod).tolerate_denial()),
                        }
                        false
                    }
                    Health::NotReady if self.is_left_by_abandoned_rollout(ordinal, pod) => {
                        // The resourceVersion precondition keeps a pod that has become ready since it was cached.
                        plan.push(Op { verb: Op::delete_unchanged(pod.as_ref()).verb, ..self.delete_pod(pod) });
                        false
                    }
                    Health::Terminating | Health::NotReady => {
                        self.ensure_claims(ordinal, pod, plan);
                        false
                    }
                    Health::Ready => false,
                    Health::Available => true,
                },
            };
            if !settled && (self.ordered() || plan.ops.len() >= MAX_WRITES) {
                return false;
            }
        }
        true
    }

    /// Deletes the pods beyond the wanted ordinals, the highest first.
    fn scale_down(&self, plan: &mut Plan) -> bool {
        // The lowest unhealthy pod may be deleted although the set is not healthy, because it may be the cause.
        let unhealthy = |pod: &Arc<Pod>| self.health(pod) != Health::Available;
        let first_unhealthy =
            self.replicas.values().chain(self.condemned.values()).find(|pod| unhealthy(pod)).map(|pod| pod.name());
        for pod in self.condemned.values().rev() {
            let health = self.health(pod);
            if health == Health::Terminating {
                if self.ordered() {
                    return false;
                }
                continue;
            }
            if self.ordered() && unhealthy(pod) && first_unhealthy != Some(pod.name()) {
                return false;
            }
            plan.push(self.delete_pod(pod));
            if self.ordered() {
                return false;
            }
        }
        true
    }

    fn delete_pod(&self, pod: &Pod) -> Op {
        let about = reference(self.set);
        let subject = format!("delete Pod {} in StatefulSet {}", pod.name(), self.set.name());
        Op::delete(pod)
            .depending_on(self.claims_of(pod))
            .on_success(normal(&about, "SuccessfulDelete", format!("{subject} successful")))
            .on_failure(warning(&about, "FailedDelete", format!("{subject} failed error: {{error}}")))
    }

    fn create(&self, ordinal: i32, plan: &mut Plan) {
        self.create_claims(ordinal, plan);
        let about = reference(self.set);
        let pod = self.pod_for(ordinal);
        let subject = format!("create Pod {} in StatefulSet {}", pod.name(), self.set.name());
        plan.push(
            Op::create(&pod)
                .on_success(normal(&about, "SuccessfulCreate", format!("{subject} successful")))
                .on_failure(warning(&about, "FailedCreate", format!("{subject} failed error: {{error}}"))),
        );
    }

    fn ensure_claims(&self, ordinal: i32, pod: &Pod, plan: &mut Plan) {
        if pods::phase(pod) == "Pending" && !pod.deleting() {
            self.create_claims(ordinal, plan);
        }
    }

    fn create_claims(&self, ordinal: i32, plan: &mut Plan) {
        let about = reference(self.set);
        for claim in identity::claims(self.set, self.spec, ordinal) {
            if self.claims.contains_key(claim.name()) {
                continue;
            }
            let pod = identity::pod_name(self.set.name(), ordinal);
            let (what, whose) =
                (format!("create Claim {}", claim.name()), format!("Pod {pod} in StatefulSet {}", self.set.name()));
            let pod_message = format!("create {whose} failed error: failed to create PVC {}: {{error}}", claim.name());
            plan.push(
                Op::create(&claim)
                    .tolerate_exists()
                    .on_success(normal(&about, "SuccessfulCreate", format!("{what} {whose} success")))
                    .on_failure(warning(&about, "FailedCreate", format!("{what} for {whose} failed error: {{error}}")))
                    .on_failure(warning(&about, "FailedCreate", pod_message)),
            );
        }
    }

    fn is_revision_in_use(&self, revision: &ControllerRevision, pods: &[Arc<Pod>]) -> bool {
        let name = revision.name();
        name == self.current.name()
            || name == self.update.name()
            || pods.iter().any(|pod| pod.label(HASH_LABEL) == Some(name))
    }

    fn write_status(&self, version: Version, pods: &[Arc<Pod>], plan: &mut Plan) {
        let count = |test: &dyn Fn(&Pod) -> bool| {
            i32::try_from(pods.iter().filter(|pod| test(pod)).count()).unwrap_or(i32::MAX)
        };
        let of = |revision: &str, pod: &Pod| !pod.deleting() && pod.label(HASH_LABEL) == Some(revision);
        let running = |pod: &Pod| pods::phase(pod) == "Running" && pods::is_ready(pod);
        let replicas = count(&|_| true);
        let ready = count(&running);
        let updated = count(&|pod| of(self.update.name(), pod));
        // While pods are missing, the remaining ones do not show that the rollout is complete.
        let has_all_replicas = replicas == self.spec.replicas.unwrap_or(1);
        // Before 1.37, `currentRevision` never advances with the OnDelete strategy.
        let advances = self.is_rolling() || version >= Version::V1_37;
        let settled = has_all_replicas && updated == replicas && ready == replicas && advances && !self.set.deleting();
        let current_name = if settled { self.update.name() } else { self.current.name() };
        let available = count(&|pod| running(pod) && pods::is_available(pod, self.min_ready_seconds(), self.now));
        let status = StatefulSetStatus {
            replicas,
            ready_replicas: nonzero(ready),
            available_replicas: Some(available),
            current_replicas: nonzero(count(&|pod| of(current_name, pod))),
            updated_replicas: nonzero(updated),
            current_revision: Some(current_name.to_owned()),
            update_revision: Some(self.update.name().to_owned()),
            observed_generation: self.set.meta().generation,
            collision_count: Some(self.set.status.as_ref().and_then(|old| old.collision_count).unwrap_or_default()),
            conditions: self.set.status.as_ref().and_then(|status| status.conditions.clone()),
        };
        if self.set.status.as_ref() != Some(&status) {
            plan.push(Op::update_status(&StatefulSet { status: Some(status), ..self.set.clone() }).tolerate_denial());
        }
    }
}
