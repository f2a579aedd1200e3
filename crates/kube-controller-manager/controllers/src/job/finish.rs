//! Decides when a Job has finished, and sets its conditions.
//!
//! The interim condition (`SuccessCriteriaMet` or `FailureTarget`) comes first. From then on no pod is created, and
//! active pods are deleted. The terminal condition follows once every pod has terminated and been counted.

use k8s_openapi::api::batch::v1::{Job, JobCondition};

use super::JobSync;
use super::policy::{FailureAction, fulfilled};
use crate::meta::{Meta, after_seconds, nonzero, time};
use crate::plan::{Op, normal, reference, warning};
use crate::pods;

/// All reasons of the `Failed` condition.
const FAILURE_REASONS: [&str; 5] =
    ["BackoffLimitExceeded", "DeadlineExceeded", "PodFailurePolicy", "MaxFailedIndexesExceeded", "FailedIndexes"];

impl JobSync<'_> {
    pub(super) fn set_start_time(&mut self) {
        if self.status.start_time.is_none() && !self.is_suspended() {
            self.status.start_time = Some(time(self.now));
        }
    }

    pub(super) fn sync_outcome(&mut self) {
        if !self.is_outcome_decided() {
            self.decide_outcome();
        }
        if self.is_outcome_decided() {
            // A suspended Job has no start time, but a finished Job must have one.
            self.status.start_time.get_or_insert_with(|| time(self.now));
            if self.condition("FailureTarget").is_some() {
                self.fail_remaining_pods();
            }
            self.delete_active_pods();
            self.set_terminal_condition();
        } else if !self.job.deleting() {
            self.sync_suspension();
            self.manage_pods();
        }
    }

    fn decide_outcome(&mut self) {
        if let Some((reason, message)) = self.failure_reason() {
            self.set_condition("FailureTarget", "True", reason, &message);
        } else if let Some(rule) = self.spec.success_policy.as_ref().and_then(|p| fulfilled(p, &self.succeeded_indexes))
        {
            let message = format!("Matched rules at index {rule}");
            self.set_condition("SuccessCriteriaMet", "True", "SuccessPolicy", &message);
        } else if self.reached_completions() {
            let message = "Reached expected number of succeeded pods";
            self.set_condition("SuccessCriteriaMet", "True", "CompletionsReached", message);
        }
    }

    fn reached_completions(&self) -> bool {
        let idle = self.active().next().is_none();
        match self.completions() {
            Some(completions) => self.succeeded() >= completions && idle,
            None => self.succeeded() > 0 && idle,
        }
    }

    fn failure_reason(&mut self) -> Option<(&'static str, String)> {
        let mut pods = self.pods.iter().filter(|pod| !super::is_untracked_and_deleted(pod));
        let failing = pods.find_map(|pod| match self.failure_action(pod) {
            FailureAction::FailJob(why) => Some(why),
            _ => None,
        });
        if let Some(why) = failing {
            return Some(("PodFailurePolicy", why));
        }
        self.exceeded_limit().or_else(|| self.failed_indexes_reason())
    }

    /// Returns the reason and message if the Job has exceeded its backoff limit or its deadline.
    fn exceeded_limit(&mut self) -> Option<(&'static str, String)> {
        let limit = self.spec.backoff_limit.unwrap_or(6);
        if self.failed() > limit || self.restarted_too_often(limit) {
            return Some(("BackoffLimitExceeded", "Job has reached the specified backoff limit".to_owned()));
        }
        let (Some(deadline), Some(start)) = (self.spec.active_deadline_seconds, &self.status.start_time) else {
            return None;
        };
        if self.is_suspended() {
            return None;
        }
        let at = after_seconds(start.0, deadline);
        if at <= self.now {
            return Some(("DeadlineExceeded", "Job was active longer than specified deadline".to_owned()));
        }
        self.plan.warn_of_wrong_clock(&reference(self.job), "activeDeadlineSeconds", start.0, self.now);
        self.plan.requeue_at(at, self.now);
        None
    }

    /// Whether container restarts have reached the backoff limit. They count only with `restartPolicy: OnFailure`.
    fn restarted_too_often(&self, limit: i32) -> bool {
        let policy = self.spec.template.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref());
        if policy != Some("OnFailure") {
            return false;
        }
        let restarts: i32 = self
            .pods
            .iter()
            .filter(|pod| matches!(pods::phase(pod), "Running" | "Pending"))
            .map(|pod| total_restarts(pod))
            .sum();
        if limit == 0 { restarts > 0 } else { restarts >= limit }
    }

    fn set_terminal_condition(&mut self) {
        let busy = self.active().next().is_some() || self.terminating() > 0;
        if busy || !self.uncounted_failed.is_empty() || !self.uncounted_succeeded.is_empty() {
            return;
        }
        let about = reference(self.job);
        if let Some(target) = self.condition("FailureTarget").cloned() {
            let (reason, message) = (target.reason.unwrap_or_default(), target.message.unwrap_or_default());
            self.set_condition("Failed", "True", &reason, &message);
            let known = FAILURE_REASONS.iter().find(|known| **known == reason).unwrap_or(&FAILURE_REASONS[0]);
            self.condition_event = Some(warning(&about, known, message));
        } else {
            // The start time may come from an earlier leader whose clock was ahead.
            self.status.completion_time = Some(time(self.now)).max(self.status.start_time.clone());
            let met = self.condition("SuccessCriteriaMet").cloned();
            let (reason, message) = met.map(|met| (met.reason, met.message)).unwrap_or_default();
            self.set_condition("Complete", "True", &reason.unwrap_or_default(), &message.unwrap_or_default());
            if self.completions().is_some_and(|wanted| self.succeeded() > wanted) {
                let message = "Too many succeeded pods running after completion count reached";
                self.plan.events.push(warning(&about, "TooManySucceededPods", message));
            }
            self.condition_event = Some(normal(&about, "Completed", "Job completed"));
        }
    }

    fn sync_suspension(&mut self) {
        let about = reference(self.job);
        let known = self.status.conditions.iter().flatten().find(|c| c.type_ == "Suspended").map(|c| c.status.clone());
        match (self.is_suspended(), known.as_deref()) {
            (true, Some("True")) => {}
            (true, _) => {
                self.set_condition("Suspended", "True", "JobSuspended", "Job suspended");
                self.status.start_time = None;
                self.condition_event = Some(normal(&about, "Suspended", "Job suspended"));
            }
            (false, Some("True")) => {
                self.set_condition("Suspended", "False", "JobResumed", "Job resumed");
                self.status.start_time = Some(time(self.now));
                self.condition_event = Some(normal(&about, "Resumed", "Job resumed"));
            }
            (false, _) => {}
        }
    }

    fn set_condition(&mut self, kind: &str, value: &str, reason: &str, message: &str) {
        let conditions = self.status.conditions.get_or_insert_default();
        conditions.retain(|condition| condition.type_ != kind);
        conditions.push(JobCondition {
            type_: kind.into(),
            status: value.into(),
            reason: Some(reason.into()),
            message: Some(message.into()),
            last_probe_time: Some(time(self.now)),
            last_transition_time: Some(time(self.now)),
        });
    }

    /// Orders the writes: the status, then the finalizers of the pods that it records, then pod creations and
    /// deletions.
    pub(super) fn plan_writes(&mut self) {
        let later = std::mem::take(&mut self.plan.ops);
        self.status.active = nonzero(super::to_i32(self.active().count()));
        let ready = self.active().filter(|pod| pods::is_ready(pod)).count();
        self.status.ready = Some(super::to_i32(ready));
        self.status.terminating = Some(self.terminating());
        self.store_uncounted();
        let old = self.job.status.clone().unwrap_or_default();
        if old != self.status {
            let changed = Job { status: Some(self.status.clone()), ..self.job.clone() };
            let mut op = Op::update_status(&changed).with_samples(super::metrics::finished_samples(self.job, &changed));
            op.events.success = self.condition_event.take();
            // If an outcome cannot be stored, no pods are deleted for it: their failures could lead to another outcome.
            self.plan.push(if self.is_outcome_decided() { op } else { op.tolerate_denial() });
        }
        self.remove_recorded_finalizers();
        self.plan.ops.extend(later);
    }
}

fn total_restarts(pod: &k8s_openapi::api::core::v1::Pod) -> i32 {
    let Some(status) = &pod.status else { return 0 };
    let all = status.init_container_statuses.iter().flatten().chain(status.container_statuses.iter().flatten());
    all.map(|container| container.restart_count).sum()
}
