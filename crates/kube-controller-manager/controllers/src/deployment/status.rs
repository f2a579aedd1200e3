//! A Deployment's status: counts, and the conditions Available, Progressing and ReplicaFailure.

use k8s_openapi::api::apps::v1::{Deployment, DeploymentCondition, DeploymentStatus, ReplicaSetStatus};

use super::Rollout;
use crate::meta::{Meta, after_seconds, is_from_wrong_clock, nonzero, time};
use crate::plan::Op;

pub const PROGRESSING: &str = "Progressing";
const AVAILABLE: &str = "Available";
const REPLICA_FAILURE: &str = "ReplicaFailure";
const NEW_SET_AVAILABLE: &str = "NewReplicaSetAvailable";
const TIMED_OUT: &str = "ProgressDeadlineExceeded";
/// This value of `progressDeadlineSeconds` disables the deadline.
const NO_DEADLINE: i32 = i32::MAX;

impl Rollout<'_> {
    fn deadline(&self) -> Option<i32> {
        let seconds = self.deployment.spec.progress_deadline_seconds;
        seconds.filter(|seconds| *seconds != NO_DEADLINE)
    }

    pub(super) fn has_deadline(&self) -> bool {
        self.deadline().is_some()
    }

    pub(super) fn status_condition(&self, kind: &str) -> Option<&DeploymentCondition> {
        find_condition(&self.status, kind)
    }

    pub(super) fn set_progressing(&mut self, status: &str, reason: &str, message: String) {
        let now = self.now;
        set_condition(&mut self.status, PROGRESSING, status, reason, message, now);
    }

    /// Sets the Progressing condition on pause and resume, so that a paused rollout does not exceed its progress
    /// deadline.
    pub(super) fn sync_paused_condition(&mut self) {
        if !self.has_deadline() {
            return;
        }
        let paused = self.deployment.spec.paused == Some(true);
        let reason = self.status_condition(PROGRESSING).and_then(|condition| condition.reason.clone());
        match (paused, reason.as_deref()) {
            (_, Some(TIMED_OUT)) => {}
            (true, Some("DeploymentPaused")) => {}
            (true, _) => self.set_progressing("Unknown", "DeploymentPaused", "Deployment is paused".into()),
            (false, Some("DeploymentPaused")) => {
                self.set_progressing("Unknown", "DeploymentResumed", "Deployment is resumed".into());
            }
            (false, _) => {}
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        is_rollout_complete(self.deployment, self.replicas, &self.replica_counts())
    }

    fn replica_counts(&self) -> DeploymentStatus {
        let status = |set: &k8s_openapi::api::apps::v1::ReplicaSet| set.status.clone().unwrap_or_default();
        let sum = |count: fn(ReplicaSetStatus) -> i32| self.all().map(|set| count(status(set))).sum::<i32>();
        let available = sum(|status| status.available_replicas.unwrap_or_default());
        DeploymentStatus {
            observed_generation: self.deployment.meta().generation,
            replicas: nonzero(sum(|status| status.replicas)),
            updated_replicas: nonzero(self.new.as_ref().map_or(0, |new| status(new).replicas)),
            ready_replicas: nonzero(sum(|status| status.ready_replicas.unwrap_or_default())),
            available_replicas: nonzero(available),
            unavailable_replicas: nonzero((self.total_replicas() - available).max(0)),
            terminating_replicas: Some(sum(|status| status.terminating_replicas.unwrap_or_default())),
            collision_count: self.status.collision_count,
            conditions: self.status.conditions.clone(),
        }
    }

    fn calculate_status(&self) -> DeploymentStatus {
        let mut status = self.replica_counts();
        let available = status.available_replicas.unwrap_or_default();
        let (value, reason, message) = if available >= self.replicas - self.max_unavailable {
            ("True", "MinimumReplicasAvailable", "Deployment has minimum availability.")
        } else {
            ("False", "MinimumReplicasUnavailable", "Deployment does not have minimum availability.")
        };
        set_condition(&mut status, AVAILABLE, value, reason, message.into(), self.now);
        status
    }

    /// Writes the counts without evaluating progress, for a Deployment that is being scaled, paused or deleted.
    pub(super) fn write_status_only(&mut self) {
        let status = self.calculate_status();
        self.write_status(status);
    }

    pub(super) fn write_rollout_status(&mut self) {
        let mut status = self.calculate_status();
        let current = self.status_condition(PROGRESSING).cloned();
        let settled = status.replicas.unwrap_or_default() == status.updated_replicas.unwrap_or_default()
            && current.as_ref().and_then(|condition| condition.reason.as_deref()) == Some(NEW_SET_AVAILABLE);
        let is_refused = self.failure.is_some() && self.plan.ops.iter().any(Op::is_create);
        if !self.has_deadline() {
            remove_condition(&mut status, PROGRESSING);
        } else if !settled && !is_refused {
            self.update_progress(&mut status, current.as_ref());
            self.requeue_for_deadline(&status);
        }
        self.copy_replica_failure(&mut status);
        self.write_status(status);
    }

    fn update_progress(&mut self, status: &mut DeploymentStatus, current: Option<&DeploymentCondition>) {
        let made = self.plan.ops.iter().find(|op| op.is_create()).map(|op| &*op.target.name);
        let subject = match self.new.as_ref().map(|new| new.name()).or(made) {
            Some(new) => format!("ReplicaSet \"{new}\""),
            None => format!("Deployment \"{}\"", self.deployment.name()),
        };
        let before = self.deployment.status.clone().unwrap_or_default();
        if is_rollout_complete(self.deployment, self.replicas, status) {
            let message = format!("{subject} has successfully progressed.");
            set_condition(status, PROGRESSING, "True", NEW_SET_AVAILABLE, message, self.now);
        } else if has_progressed(&before, status) || current.is_some_and(|it| self.is_waiting_on_wrong_clock(it)) {
            let message = format!("{subject} is progressing.");
            let since = current
                .filter(|condition| condition.status.as_deref() == Some("True"))
                .and_then(|condition| condition.last_transition_time.clone());
            remove_condition(status, PROGRESSING);
            set_condition(status, PROGRESSING, "True", "ReplicaSetUpdated", message, self.now);
            if let (Some(since), Some(condition)) = (since, find_condition_mut(status, PROGRESSING)) {
                condition.last_transition_time = Some(since);
            }
        } else if self.timed_out(status) {
            let message = format!("{subject} has timed out progressing.");
            set_condition(status, PROGRESSING, "False", TIMED_OUT, message, self.now);
        }
    }

    /// Whether the deadline counts from a time in the future, and so must start again.
    fn is_waiting_on_wrong_clock(&self, progressing: &DeploymentCondition) -> bool {
        progressing.status.as_deref() == Some("True")
            && progressing.reason.as_deref() != Some(NEW_SET_AVAILABLE)
            && progressing.last_update_time.as_ref().is_some_and(|from| is_from_wrong_clock(from.0, self.now))
    }

    fn timed_out(&self, status: &DeploymentStatus) -> bool {
        let (Some(deadline), Some(condition)) = (self.deadline(), find_condition(status, PROGRESSING)) else {
            return false;
        };
        match condition.reason.as_deref() {
            Some(NEW_SET_AVAILABLE) => false,
            Some(TIMED_OUT) => true,
            _ => condition
                .last_update_time
                .as_ref()
                .is_some_and(|from| after_seconds(from.0, i64::from(deadline)) < self.now),
        }
    }

    /// Copies a ReplicaSet's ReplicaFailure condition to the Deployment, preferring the new ReplicaSet's.
    fn copy_replica_failure(&self, status: &mut DeploymentStatus) {
        let failure = self.new.iter().chain(&self.old).find_map(|set| {
            let conditions = set.status.as_ref()?.conditions.as_ref()?;
            conditions.iter().find(|condition| condition.type_.as_deref() == Some(REPLICA_FAILURE)).cloned()
        });
        match failure {
            Some(failure) => set_condition(
                status,
                REPLICA_FAILURE,
                failure.status.as_deref().unwrap_or_default(),
                &failure.reason.unwrap_or_default(),
                failure.message.unwrap_or_default(),
                self.now,
            ),
            None => remove_condition(status, REPLICA_FAILURE),
        }
    }

    fn write_status(&mut self, mut status: DeploymentStatus) {
        status.conditions = status.conditions.filter(|conditions| !conditions.is_empty());
        if self.deployment.status.as_ref() != Some(&status) || self.revision.is_some() {
            let mut copy = Deployment { status: Some(status), ..self.deployment.clone() };
            // An annotation that is written through the status subresource does not increment the generation.
            if let Some(number) = self.revision.take() {
                copy.metadata.annotations.get_or_insert_default().insert(super::REVISION.to_owned(), number);
            }
            self.plan.ops.insert(0, Op::update_status(&copy).tolerate_conflict().tolerate_denial());
        }
    }

    fn requeue_for_deadline(&mut self, status: &DeploymentStatus) {
        let (Some(deadline), Some(condition)) = (self.deadline(), find_condition(status, PROGRESSING)) else { return };
        let waiting = !matches!(condition.reason.as_deref(), Some(NEW_SET_AVAILABLE | TIMED_OUT | "DeploymentPaused"));
        if let (true, Some(from)) = (waiting, &condition.last_update_time) {
            let at = after_seconds(from.0, i64::from(deadline) + 1);
            self.plan.requeue_at(at.max(self.now), self.now);
        }
    }
}

fn is_rollout_complete(deployment: &Deployment, replicas: i32, status: &DeploymentStatus) -> bool {
    status.updated_replicas.unwrap_or_default() == replicas
        && status.replicas.unwrap_or_default() == replicas
        && status.available_replicas.unwrap_or_default() == replicas
        && status.observed_generation.unwrap_or_default() >= deployment.generation()
}

fn has_progressed(before: &DeploymentStatus, after: &DeploymentStatus) -> bool {
    let count = |count: Option<i32>| count.unwrap_or_default();
    let old = |status: &DeploymentStatus| count(status.replicas) - count(status.updated_replicas);
    count(after.updated_replicas) > count(before.updated_replicas)
        || old(after) < old(before)
        || count(after.ready_replicas) > count(before.ready_replicas)
        || count(after.available_replicas) > count(before.available_replicas)
}

fn find_condition<'a>(status: &'a DeploymentStatus, kind: &str) -> Option<&'a DeploymentCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_.as_deref() == Some(kind))
}

fn find_condition_mut<'a>(status: &'a mut DeploymentStatus, kind: &str) -> Option<&'a mut DeploymentCondition> {
    status.conditions.iter_mut().flatten().find(|condition| condition.type_.as_deref() == Some(kind))
}

fn remove_condition(status: &mut DeploymentStatus, kind: &str) {
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|condition| condition.type_.as_deref() != Some(kind));
    }
}

/// Does nothing if the status and reason are unchanged. The transition time changes only with the status.
fn set_condition(
    status: &mut DeploymentStatus,
    kind: &str,
    value: &str,
    reason: &str,
    message: String,
    now: jiff::Timestamp,
) {
    let current = find_condition(status, kind).cloned();
    if current.as_ref().is_some_and(|old| old.status.as_deref() == Some(value) && old.reason.as_deref() == Some(reason))
    {
        return;
    }
    let since = current.filter(|old| old.status.as_deref() == Some(value)).and_then(|old| old.last_transition_time);
    remove_condition(status, kind);
    status.conditions.get_or_insert_default().push(DeploymentCondition {
        type_: Some(kind.into()),
        status: Some(value.into()),
        reason: Some(reason.into()),
        message: Some(message),
        last_update_time: Some(time(now)),
        last_transition_time: Some(since.unwrap_or_else(|| time(now))),
    });
}
