//! The Job controller's metric samples.

use std::time::Duration;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;

use super::{TRACKING_FINALIZER, external_manager, finished_condition};
use crate::meta::Meta;
use crate::metrics::{
    EXTERNAL_JOBS, JOB_FINALIZERS, JOB_INDEXES, JOB_PODS_FINISHED, JOB_SYNC_DURATION, JOB_SYNCS, JOBS_FINISHED, Sample,
};
use crate::plan::{Op, Plan};
use crate::pods;

fn with_completion_mode(sample: Sample, job: &Job) -> Sample {
    let mode = job.spec.as_ref().and_then(|spec| spec.completion_mode.as_deref());
    sample.with("completion_mode", mode.unwrap_or("NonIndexed"))
}

/// Returns samples for the pods, indexes and Job that a status update records as finished.
pub(super) fn finished_samples(old: &Job, new: &Job) -> Vec<Sample> {
    let counts = |job: &Job| job.status.as_ref().map_or([0; 2], |of| [of.succeeded, of.failed].map(|n| n.unwrap_or(0)));
    let pods = ["succeeded", "failed"].into_iter().zip(counts(new).into_iter().zip(counts(old)));
    let pods = pods.filter(|(_, (is, was))| is > was);
    let pods = pods
        .map(|(result, (is, was))| with_completion_mode(JOB_PODS_FINISHED.of(is - was), new).with("result", result));
    let job = finished_condition(new).map(|end| {
        let result = if end.type_ == "Complete" { "succeeded" } else { "failed" };
        with_completion_mode(JOBS_FINISHED.of(1), new)
            .with("reason", end.reason.as_deref().unwrap_or_default())
            .with("result", result)
    });
    pods.chain(job).chain(finished_index_samples(old, new)).collect()
}

fn finished_index_samples(old: &Job, new: &Job) -> Vec<Sample> {
    let counts = |job: &Job| {
        let texts = job
            .status
            .as_ref()
            .map_or([None; 2], |of| [&of.completed_indexes, &of.failed_indexes].map(Option::as_deref));
        texts.map(|text| super::to_i32(super::indexes::parse(text.unwrap_or_default(), i32::MAX).len()))
    };
    let limit = if new.spec.as_ref().is_some_and(|spec| spec.backoff_limit_per_index.is_some()) {
        "perIndex"
    } else {
        "global"
    };
    let all = ["succeeded", "failed"].into_iter().zip(counts(new).into_iter().zip(counts(old)));
    let sample = |(status, (is, was)): (_, (i32, i32))| {
        JOB_INDEXES.of(is - was).with("backoffLimit", limit).with("status", status)
    };
    all.filter(|(_, (is, was))| is > was).map(sample).collect()
}

/// Returns the count and duration samples for an executed plan.
pub fn sync_samples(job: &Job, plan: &Plan, failed: bool, took: Duration) -> Vec<Sample> {
    let action = match () {
        () if plan.ops.iter().any(Op::is_create) => "pods_created",
        () if plan.ops.iter().any(Op::is_delete) => "pods_deleted",
        () => "tracking",
    };
    let result = if failed { "error" } else { "success" };
    let both = [JOB_SYNCS.of(1), JOB_SYNC_DURATION.of(took.as_secs_f64())];
    both.map(|sample| with_completion_mode(sample.with("action", action), job).with("result", result)).into()
}

pub fn external_manager_samples(old: Option<&Job>, new: Option<&Job>) -> Vec<Sample> {
    let manager = new.filter(|_| old.is_none()).and_then(external_manager);
    Vec::from_iter(manager.map(|name| EXTERNAL_JOBS.of(1).with("controller_name", name)))
}

pub fn finalizer_samples(old: Option<&Pod>, new: Option<&Pod>) -> Vec<Sample> {
    match [old, new].map(|pod| pod.is_some_and(|pod| pod.has_finalizer(TRACKING_FINALIZER) && pods::is_terminal(pod))) {
        [false, true] => vec![JOB_FINALIZERS.of(1).with("event", "add")],
        [true, false] => vec![JOB_FINALIZERS.of(1).with("event", "delete")],
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_what_is_new_is_counted() {
        let job = |status: Value| serde_json::from_value(json!({"status": status})).expect("a job");
        let done = json!([{"type": "Complete", "status": "True", "reason": "CompletionsReached"}]);
        let (old, new) =
            (json!({"succeeded": 1, "failed": 2}), json!({"succeeded": 3, "failed": 2, "conditions": done}));
        let mode = |sample: Sample| sample.with("completion_mode", "NonIndexed");
        let expected = [
            mode(JOB_PODS_FINISHED.of(2)).with("result", "succeeded"),
            mode(JOBS_FINISHED.of(1)).with("reason", "CompletionsReached").with("result", "succeeded"),
        ];
        assert_eq!(finished_samples(&job(old), &job(new)), expected);
    }
}
