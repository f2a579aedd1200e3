//! Jobs and CronJobs.

use serde_json::Value;

use crate::checks::admission::rejection;
use crate::cluster::object::Object as _;
use crate::cluster::source::{JOB, POD};
use crate::cluster::table::Key;
use crate::evidence::investigation::Investigation;
use crate::evidence::pod_set::PodSet;
use crate::findings::problem::Certainty;
use crate::findings::report::Cause;
use crate::syntax::text;

pub fn check(cx: &mut Investigation<'_>, job: &Value) {
    if job.condition("Complete", "True").or(job.condition("SuccessCriteriaMet", "True")).is_some() {
        if !cx.is_scan() {
            cx.optional(|cx| diagnose_finished_pod(cx, job, "Succeeded"));
        }
        return cx.note("completed successfully");
    }
    if let Some(condition) = job.condition("Failed", "True").or(job.condition("FailureTarget", "True")) {
        return report_failure(cx, job, condition);
    }
    if job.flag("/spec/suspend") || job.at("/spec/parallelism") == 0 {
        if !cx.is_scan() && !job.flag("/spec/suspend") {
            cx.suspect(Certainty::Latent, Cause::NeverRuns, "The Job starts no pods, because it sets parallelism: 0");
        }
        return cx.note("is suspended");
    }
    // Failed attempts are a certain cause only while no later attempt is running.
    let is_idle = job.int("/status/active") == 0;
    let mut half_done = None;
    let mut keep = |pod: &Value| {
        let has_exit = pod.items("/status/containerStatuses").any(|it| it.at("/state/terminated/exitCode") == 0);
        if has_exit && pod.phase() == "Running" {
            half_done = Some(pod.clone());
        }
        pod.is_owned_by(job) && (is_idle || !pod.is_finished())
    };
    let Some(pods) = PodSet::of(cx, job, &mut keep) else { return };
    let remaining = job.at("/spec/completions").as_i64().map_or(i64::MAX, |all| all - job.int("/status/succeeded"));
    let is_rejected =
        pods.active < remaining.min(job.int("/spec/parallelism")) && cx.finds_cause(|cx| rejection::check(cx, job));
    if pods.diagnose_examples(cx) || is_rejected {
        return;
    }
    half_done.iter().for_each(|pod| check_blocking_sidecar(cx, pod));
    cx.optional(|cx| pods.diagnose_healthy_pods(cx));
    if job.int("/status/failed") > job.int("/status/succeeded") {
        let certainty = if job.int("/status/failed") > 1 { Certainty::Symptom } else { Certainty::Advice };
        cx.cap_certainty(certainty, |cx| diagnose_finished_pod(cx, job, "Failed"));
    }
    if pods.active == 0 {
        cx.note_unexplained("has not finished and has no active pod")
    } else {
        cx.note("is still running")
    }
}

/// Examines one of the Job's pods in that phase.
fn diagnose_finished_pod(cx: &mut Investigation<'_>, job: &Value, phase: &str) {
    let mut example = None;
    cx.list(POD.within(job.namespace()).labels(&job.selector().to_string()), &mut |pod| {
        if pod.phase() == phase && pod.is_owned_by(job) {
            example = Some(pod);
        }
    });
    cx.follow_all(example.as_slice());
}

fn check_blocking_sidecar(cx: &mut Investigation<'_>, pod: &Value) {
    let [done, running] = ["/state/terminated", "/state/running"].map(|state| {
        text::list(pod.items("/status/containerStatuses").filter(|it| it.has(state)).map(|it| it.text("/name")))
    });
    let summary = format!("Container {done} has finished, but {running} keeps running, so the Job cannot complete");
    cx.suspect(Certainty::Symptom, Cause::NeverFinishes, &summary)
        .fix("Declare a sidecar in initContainers with restartPolicy: Always.");
}

fn report_failure(cx: &mut Investigation<'_>, job: &Value, condition: &Value) {
    // At the deadline the Job kills its pods, so their exit codes are not the cause.
    if condition["reason"] != "DeadlineExceeded"
        && PodSet::of(cx, job, &mut |pod| pod.is_owned_by(job)).is_some_and(|pods| pods.diagnose_examples(cx))
    {
        return cx.note(&format!("failed and will not retry ({})", text::reason(condition)));
    }
    let limit = if condition["reason"] == "DeadlineExceeded" { "activeDeadlineSeconds" } else { "backoffLimit" };
    let loses_logs = job.text("/spec/template/spec/restartPolicy") == "OnFailure";
    cx.report(Cause::JobFailed, &format!("The Job failed with reason {}", condition.text("/reason")))
        .fact(text::condition(condition))
        .facts(job["spec"].get(limit).map(|value| format!("{limit} is {value}")))
        .facts(
            loses_logs
                .then(|| "Its pods and their logs were deleted. With restartPolicy: Never, they are kept".to_owned()),
        )
        .fix("A failed Job does not retry. Remove the cause or raise the limit, then recreate the Job.");
}

pub fn check_cron_job(cx: &mut Investigation<'_>, cron_job: &Value) {
    if cron_job.flag("/spec/suspend") {
        return cx.note("is suspended");
    }
    rejection::check(cx, cron_job);
    let (mut latest, mut failed): (Option<Value>, Option<Value>) = (None, None);
    let listed = cx.list_by_index(JOB.within(cron_job.namespace()), &[Key::Parent(cron_job.uid())], &mut |job| {
        if !job.is_owned_by(cron_job) {
            return;
        }
        if job.condition("Failed", "True").is_some() && failed.as_ref().and_then(Value::created) < job.created() {
            failed = Some(job.clone());
        }
        if latest.as_ref().is_none_or(|latest| latest.created() < job.created()) {
            latest = Some(job);
        }
    });
    // The history limits may have removed a later, successful Job.
    let success = cron_job.time("/status/lastSuccessfulTime");
    match latest.filter(|job| job.condition("Failed", "True").is_none() || job.created() >= success) {
        _ if listed.is_none() => {}
        Some(job) => {
            // While the latest Job is unfinished, an earlier failure may still apply.
            let has_cause = cx.follow(&job);
            if !has_cause && job.condition("Complete", "True").is_none() {
                failed.take_if(|failed| failed.created() < success);
                cx.cap_certainty(Certainty::Symptom, |cx| cx.follow_all(failed.as_slice()));
            }
        }
        None if cron_job.time("/status/lastScheduleTime") > success => {
            cx.note_unexplained("has no record that its last Job succeeded, and that Job was deleted");
        }
        None if success.is_none() => cx.note("has not run yet"),
        None => {}
    }
}
