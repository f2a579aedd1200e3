//! Creates and deletes a Job's pods.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, EnvVar, EnvVarSource, ObjectFieldSelector, Pod};

use super::{COMPLETION_INDEX, JobSync, TRACKING_FINALIZER, indexes, remove_tracking_finalizer, to_i32};
use crate::meta::{Meta, after_seconds, is_from_wrong_clock};
use crate::metrics::JOB_PODS_CREATED;
use crate::plan::{Guard, Op, Target};
use crate::pods;

const MAX_CHANGES_PER_SYNC: usize = 500;
/// The API server truncates a longer `generateName`, which would cut off the index.
const MAX_GENERATE_NAME: usize = 58;
/// After the n-th consecutive failure, the next pod is delayed by 10 s * 2^(n-1), up to ten minutes.
const BACKOFF_SECONDS: i64 = 10;
const MAX_BACKOFF_SECONDS: i64 = 600;

impl JobSync<'_> {
    pub(super) fn manage_pods(&mut self) {
        if self.is_suspended() {
            let active: Vec<Arc<Pod>> = self.active().take(MAX_CHANGES_PER_SYNC).cloned().collect();
            self.delete_uncounted(&active);
            return;
        }
        let active: Vec<Arc<Pod>> = self.active().cloned().collect();
        let wanted = self.desired_active(to_i32(active.len()));
        let surplus = self.surplus_pods(&active, wanted);
        if !surplus.is_empty() {
            self.delete_uncounted(&surplus);
            return;
        }
        let replaces_only_failed = self.spec.pod_replacement_policy.as_deref() == Some("Failed");
        let occupied = to_i32(active.len()) + if replaces_only_failed { self.terminating() } else { 0 };
        let missing = usize::try_from(wanted - occupied).unwrap_or_default().min(MAX_CHANGES_PER_SYNC);
        if missing == 0 || self.has_unrecorded {
            return;
        }
        if self.spec.backoff_limit_per_index.is_some() {
            self.start_indexed_pods(missing);
            return;
        }
        if let Some(at) = self.backoff_until.filter(|at| self.is_backing_off(*at)) {
            self.plan.requeue_at(at, self.now);
            return;
        }
        let ops: Vec<Op> = if self.is_indexed() {
            self.free_indexes().take(missing).map(|index| self.create_pod(Some(index), None)).collect()
        } else {
            std::iter::repeat_n(self.create_pod(None, None), missing).collect()
        };
        self.plan.ops.extend(ops);
    }

    /// Starts pods with a backoff per index. An index in backoff keeps its parallelism slot, so that a broken Job does
    /// not run through all the other indexes.
    fn start_indexed_pods(&mut self, missing: usize) {
        let latest = self.latest_failures();
        let due =
            |index: &i32| latest.get(index).map(|failed| self.retry_time(failed)).filter(|at| self.is_backing_off(*at));
        let next = latest.keys().filter_map(due).min();
        let ops: Vec<Op> = self
            .free_indexes()
            .take(missing)
            .filter(|index| due(index).is_none())
            .map(|index| self.create_pod(Some(index), latest.get(&index).map(|pod| pod.as_ref())))
            .collect();
        self.plan.ops.extend(ops);
        if let Some(at) = next {
            self.plan.requeue_at(at, self.now);
        }
    }

    /// A backoff that ends later than the longest can has started on a node whose clock is ahead, and is skipped.
    fn is_backing_off(&self, until: Timestamp) -> bool {
        until > self.now && !is_from_wrong_clock(after_seconds(until, -MAX_BACKOFF_SECONDS), self.now)
    }

    fn desired_active(&self, active: i32) -> i32 {
        let parallelism = self.spec.parallelism.unwrap_or(1);
        match self.completions() {
            // In a work queue Job, the first success means that the work is done. Running pods may finish.
            None if self.succeeded() > 0 => active,
            None => parallelism,
            Some(completions) => {
                (completions - self.succeeded() - to_i32(self.failed_indexes.len())).clamp(0, parallelism)
            }
        }
    }

    /// Returns the pods to delete: those with a duplicate or finished index, then those with the least progress.
    fn surplus_pods(&self, active: &[Arc<Pod>], wanted: i32) -> Vec<Arc<Pod>> {
        let mut ranked: Vec<Arc<Pod>> = active.to_vec();
        ranked.sort_by_cached_key(|pod| progress_rank(pod));
        let mut surplus = Vec::new();
        if self.is_indexed() {
            let mut seen: BTreeSet<i32> = self.succeeded_indexes.union(&self.failed_indexes).copied().collect();
            let completions = self.completions().unwrap_or_default();
            // Iterate from the most to the least progress, so that the better of two duplicates stays.
            let keep =
                |pod: &Arc<Pod>| indexes::of_pod(pod).is_some_and(|index| index < completions && seen.insert(index));
            let kept: Vec<bool> = ranked.iter().rev().map(keep).collect();
            let (stay, go): (Vec<_>, Vec<_>) = ranked.into_iter().rev().zip(kept).partition(|(_, keep)| *keep);
            surplus.extend(go.into_iter().map(|(pod, _)| pod));
            ranked = stay.into_iter().rev().map(|(pod, _)| pod).collect();
        }
        let too_many = ranked.len().saturating_sub(usize::try_from(wanted).unwrap_or_default());
        surplus.extend(ranked.into_iter().take(too_many));
        surplus.truncate(MAX_CHANGES_PER_SYNC);
        surplus
    }

    fn free_indexes(&self) -> impl Iterator<Item = i32> {
        let replaces_only_failed = self.spec.pod_replacement_policy.as_deref() == Some("Failed");
        let busy: BTreeSet<i32> = self
            .pods
            .iter()
            .filter(|pod| pods::is_active(pod) || replaces_only_failed && pods::is_terminating(pod))
            .filter_map(|pod| indexes::of_pod(pod))
            .collect();
        let taken = [busy, self.succeeded_indexes.clone(), self.failed_indexes.clone()];
        let free = move |index: &i32| !taken.iter().any(|taken| taken.contains(index));
        (0..self.completions().unwrap_or_default()).filter(free)
    }

    pub(super) fn delete_active_pods(&mut self) {
        let active: Vec<Arc<Pod>> = self.active().take(MAX_CHANGES_PER_SYNC).cloned().collect();
        self.delete(&active);
    }

    /// Deletes pods without counting them as failed, by removing their finalizers first.
    fn delete_uncounted(&mut self, pods: &[Arc<Pod>]) {
        let tracked = pods.iter().filter(|pod| pod.has_finalizer(TRACKING_FINALIZER));
        self.plan.ops.extend(tracked.map(|pod| remove_tracking_finalizer(pod).independent()));
        self.delete(pods);
    }

    fn delete(&mut self, victims: &[Arc<Pod>]) {
        self.plan.ops.extend(victims.iter().map(|pod| pods::delete(pod, self.job)));
    }

    /// Creates one pod. `failed` is the pod that it replaces.
    fn create_pod(&self, index: Option<i32>, failed: Option<&Pod>) -> Op {
        let mut pod = pods::from_template(&self.spec.template, self.job);
        pod.metadata.finalizers.get_or_insert_default().push(TRACKING_FINALIZER.into());
        if let Some(index) = index {
            set_completion_index(&mut pod, self.job.name(), index);
            self.annotate_failure_counts(&mut pod, failed);
        }

        let reason = match (self.failed(), self.spec.pod_replacement_policy.as_deref()) {
            (0, _) => "new",
            (_, Some("Failed")) => "recreate_failed",
            _ => "recreate_terminating_or_failed",
        };
        let created = JOB_PODS_CREATED.of(1).with("reason", reason);
        // Check that the Job still exists. A deleted Job's pods vanish uncounted, so a stale cache would rerun them.
        pods::create(&pod, self.job)
            .guarded(Guard::Alive { target: Target::of(self.job), uid: self.job.uid().to_owned() })
            .with_samples([created.clone().with("status", "succeeded")])
            .with_failure_samples([created.with("status", "failed")])
    }
}

/// Ranks pods by the progress that deleting them would lose. A pod without the finalizer ranks lowest, because its
/// result would not be counted.
fn progress_rank(pod: &Pod) -> impl Ord + use<> {
    let stage = (!pods::node_name(pod).is_empty(), pods::phase_rank(pod), pods::is_ready(pod));
    let freshness = (pods::ready_since(pod), pods::max_restart_counts(pod), pod.created());
    (pod.has_finalizer(TRACKING_FINALIZER), stage, Reverse(freshness), pod.uid().to_owned())
}

/// Returns when to retry after `failures` consecutive failures, the latest at `last`.
pub(super) fn backoff(last: Timestamp, failures: usize) -> Timestamp {
    let exponent = u32::try_from(failures).unwrap_or(u32::MAX).saturating_sub(1);
    let delay = 2_i64.checked_pow(exponent).unwrap_or(i64::MAX).saturating_mul(BACKOFF_SECONDS);
    after_seconds(last, delay.min(MAX_BACKOFF_SECONDS))
}

fn set_completion_index(pod: &mut Pod, job: &str, index: i32) {
    let meta = &mut pod.metadata;
    meta.annotations.get_or_insert_default().insert(COMPLETION_INDEX.into(), index.to_string());
    meta.labels.get_or_insert_default().insert(COMPLETION_INDEX.into(), index.to_string());
    let suffix = format!("-{index}-");
    let kept: String = job.chars().take(MAX_GENERATE_NAME.saturating_sub(suffix.len())).collect();
    meta.generate_name = Some(kept + &suffix);
    let spec = pod.spec.get_or_insert_default();
    spec.hostname = Some(format!("{job}-{index}"));
    let containers = spec.init_containers.iter_mut().flatten().chain(&mut spec.containers);
    for container in containers {
        let env = container.env.get_or_insert_default();
        if !env.iter().any(|variable| variable.name == "JOB_COMPLETION_INDEX") {
            env.push(completion_index_env());
        }
    }
}

fn completion_index_env() -> EnvVar {
    let field = ObjectFieldSelector { api_version: None, field_path: format!("metadata.labels['{COMPLETION_INDEX}']") };
    EnvVar {
        name: "JOB_COMPLETION_INDEX".into(),
        value: None,
        value_from: Some(EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() }),
    }
}

/// Returns when the pod's last container terminated or, if none ran, when the pod became unready, was deleted or was
/// created.
pub(super) fn finished_at(pod: &Pod) -> Timestamp {
    let end = |container: &ContainerStatus| container.state.as_ref()?.terminated.as_ref()?.finished_at.clone();
    let ended = pod.status.as_ref().and_then(|status| {
        let last = status.container_statuses.iter().flatten().filter_map(end).max()?;
        // Sidecars are stopped after the others.
        status.init_container_statuses.iter().flatten().filter_map(end).chain([last]).max()
    });
    let unready = pods::condition(pod, "Ready").filter(|condition| condition.status == "False");
    let known = ended.or(unready.and_then(|condition| condition.last_transition_time.clone())).map(|time| time.0);
    let grace = pod.meta().deletion_grace_period_seconds.unwrap_or_default();
    let deleted = pod.meta().deletion_timestamp.as_ref().map(|gone_by| after_seconds(gone_by.0, -grace));
    known.or(deleted).unwrap_or_else(|| pod.created())
}
