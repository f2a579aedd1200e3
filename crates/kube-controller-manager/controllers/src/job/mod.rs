//! Job: runs pods until enough of them have succeeded.
//!
//! Every pod has a finalizer until it is counted, so that it is counted exactly once. Counting takes three writes: (1)
//! add the pod's UID to `status.uncountedTerminatedPods`, (2) remove the finalizer, (3) remove the UID and increment
//! the counter. Each step is idempotent, so a crash between two is harmless. The terminal condition is written only
//! after the last pod has terminated and been counted.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::Pod;

use crate::controller_ref::claim;
use crate::meta::Meta;
use crate::plan::{Event, Guard, Kind, Op, Plan, Target};
use crate::pods::{self, TRACKING_FINALIZER};
use crate::selector;
pub use failure_backoff::FailureBackoff;
use policy::FailureAction;

mod count;
mod failure_backoff;
mod finish;
pub mod indexes;
mod manage;
pub mod metrics;
mod per_index;
mod policy;
#[cfg(test)]
mod tests;

pub(crate) const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";

pub struct ObservedState<'a> {
    pub job: &'a Job,
    /// The pods that the Job owns, and the orphans in its namespace.
    pub pods: &'a [Arc<Pod>],
}

struct JobSync<'a> {
    job: &'a Job,
    spec: &'a JobSpec,
    pods: Vec<Arc<Pod>>,
    /// The status as the plan will leave it.
    status: JobStatus,
    /// The Event for a new condition. It is emitted only if the status update succeeds.
    condition_event: Option<Event>,
    /// The pods in `status.uncountedTerminatedPods`.
    uncounted_succeeded: BTreeSet<String>,
    uncounted_failed: BTreeSet<String>,
    /// The indexes that have a succeeded pod, whether or not it has been counted. Empty unless the Job is Indexed.
    succeeded_indexes: BTreeSet<i32>,
    /// Indexes that are not retried. Empty without `backoffLimitPerIndex`.
    failed_indexes: BTreeSet<i32>,
    /// More pods have terminated than fit into the uncounted lists, so the number of missing pods is not known yet.
    has_unrecorded: bool,
    backoff_until: Option<jiff::Timestamp>,
    now: jiff::Timestamp,
    plan: Plan,
}

pub fn plan(observed: &ObservedState, failures: &mut FailureBackoff, now: jiff::Timestamp) -> Plan {
    let (job, Some(spec)) = (observed.job, &observed.job.spec) else { return Plan::default() };
    if external_manager(job).is_some() {
        return Plan::default();
    }
    if finished_condition(job).is_some() {
        let held = |pod: &&Arc<Pod>| pod.has_finalizer(TRACKING_FINALIZER) && pod.controlled_by(job.uid());
        return Plan {
            ops: observed.pods.iter().filter(held).map(|pod| remove_tracking_finalizer(pod).independent()).collect(),
            ..Plan::default()
        };
    }
    let claimed = claim(job, observed.pods, |labels| {
        spec.selector.as_ref().is_some_and(|wanted| !selector::is_empty(wanted) && selector::matches(wanted, labels))
    });
    // Adoption comes first, because a terminated pod is counted only once the cache shows its finalizer.
    if claimed.owned.iter().any(|pod| pod.controller().is_none()) {
        return Plan { ops: claimed.ops, ..Plan::default() };
    }
    let mut sync = JobSync::new(job, spec, claimed.owned, now);
    failures.record(&sync.pods, |pod| sync.counts_as_failed(pod));
    sync.backoff_until = failures.backoff_until();
    sync.plan.ops.extend(claimed.ops);
    sync.set_start_time();
    sync.count_finalized_pods();
    sync.collect_terminated();
    sync.sync_outcome();
    sync.plan_writes();
    sync.plan
}

fn external_manager(job: &Job) -> Option<&str> {
    job.spec.as_ref()?.managed_by.as_deref().filter(|name| *name != "kubernetes.io/job-controller")
}

/// Removes the finalizer from a pod that no Job will count. `job` looks up a Job by name, and may find a recreated one.
pub fn remove_orphan_finalizer(pod: &Pod, job: impl FnOnce(&str) -> Option<Arc<Job>>) -> Option<Op> {
    if !pod.has_finalizer(TRACKING_FINALIZER) {
        return None;
    }
    let Some(owner) = pod.controller() else { return Some(remove_tracking_finalizer(pod)) };
    let is_of_a_job = owner.kind == "Job" && owner.api_version == "batch/v1";
    (is_of_a_job && job(&owner.name).is_none_or(|job| job.uid() != owner.uid)).then(|| {
        let target = Target { kind: Kind::of::<Job>(), name: owner.name.clone(), ..Target::of(pod) };
        // The Job may not be in the cache yet.
        remove_tracking_finalizer(pod).guarded(Guard::Absent { target, uid: owner.uid.clone() })
    })
}

/// Whether the pod was deleted as surplus, or after it was counted. Its outcome no longer matters.
fn is_untracked_and_deleted(pod: &Pod) -> bool {
    pod.deleting() && !pod.has_finalizer(TRACKING_FINALIZER)
}

fn remove_tracking_finalizer(pod: &Pod) -> Op {
    let finalizers = pod.meta().finalizers.iter().flatten();
    let left: Vec<String> = finalizers.filter(|finalizer| *finalizer != TRACKING_FINALIZER).cloned().collect();
    Op::set_finalizers(pod, &left)
}

pub fn finished_condition(job: &Job) -> Option<&JobCondition> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|c| matches!(c.type_.as_str(), "Complete" | "Failed") && c.status == "True")
}

impl<'a> JobSync<'a> {
    fn new(job: &'a Job, spec: &'a JobSpec, pods: Vec<Arc<Pod>>, now: jiff::Timestamp) -> Self {
        let status = job.status.clone().unwrap_or_default();
        let uncounted = status.uncounted_terminated_pods.clone().unwrap_or_default();
        let [succeeded_indexes, failed_indexes] = [&status.completed_indexes, &status.failed_indexes]
            .map(|text| indexes::parse(text.as_deref().unwrap_or_default(), spec.completions.unwrap_or(0)));
        Self {
            job,
            spec,
            pods,
            uncounted_succeeded: uncounted.succeeded.into_iter().flatten().collect(),
            uncounted_failed: uncounted.failed.into_iter().flatten().collect(),
            succeeded_indexes,
            failed_indexes,
            condition_event: None,
            has_unrecorded: false,
            backoff_until: None,
            status,
            now,
            plan: Plan::default(),
        }
    }

    fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    fn failure_action(&self, pod: &Pod) -> FailureAction {
        policy::failure_action(self.spec.pod_failure_policy.as_ref(), pod)
    }

    /// Whether the Job's success or failure is decided, so that no more pods are created.
    fn is_outcome_decided(&self) -> bool {
        self.condition("SuccessCriteriaMet").is_some() || self.condition("FailureTarget").is_some()
    }

    fn is_suspended(&self) -> bool {
        self.spec.suspend == Some(true)
    }

    fn completions(&self) -> Option<i32> {
        self.spec.completions
    }

    fn active(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.iter().filter(|pod| pods::is_active(pod))
    }

    fn terminating(&self) -> i32 {
        to_i32(self.pods.iter().filter(|pod| pods::is_terminating(pod)).count())
    }

    /// Returns the number of succeeded pods, including uncounted ones.
    fn succeeded(&self) -> i32 {
        if self.is_indexed() {
            return to_i32(self.succeeded_indexes.len());
        }
        self.status.succeeded.unwrap_or_default() + to_i32(self.uncounted_succeeded.len())
    }

    fn failed(&self) -> i32 {
        self.status.failed.unwrap_or_default() + to_i32(self.uncounted_failed.len())
    }

    fn uncounted(&self) -> HashSet<&str> {
        self.uncounted_succeeded.iter().chain(&self.uncounted_failed).map(String::as_str).collect()
    }

    fn condition(&self, kind: &str) -> Option<&JobCondition> {
        self.status.conditions.iter().flatten().find(|condition| condition.type_ == kind && condition.status == "True")
    }
}

fn to_i32(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
