//! Jobs and CronJobs.

use serde_json::Value;

use crate::investigation::Investigation;
use crate::object::Object as _;
use crate::pod_set::PodSet;
use crate::report::Cause;
use crate::source::JOB;
use crate::{admission, text};

pub fn check(cx: &mut Investigation<'_>, job: &Value) {
    if job.condition("Complete", "True").or(job.condition("SuccessCriteriaMet", "True")).is_some() {
        return cx.note("completed successfully");
    }
    if let Some(condition) = job.condition("Failed", "True").or(job.condition("FailureTarget", "True")) {
        return report_failure(cx, job, condition);
    }
    if job.flag("/spec/suspend") || job.at("/spec/parallelism") == 0 {
        return cx.note("is suspended");
    }
    // Failed attempts matter only while no later attempt is running.
    let is_idle = job.int("/status/active") == 0;
    let Some(pods) = PodSet::of(cx, job, &mut |pod| pod.is_owned_by(job) && (is_idle || !pod.is_finished())) else {
        return;
    };
    let remaining = job.at("/spec/completions").as_i64().map_or(i64::MAX, |all| all - job.int("/status/succeeded"));
    let is_rejected =
        pods.active < remaining.min(job.int("/spec/parallelism")) && cx.finds(|cx| admission::check(cx, job));
    if pods.follow(cx) || is_rejected {
        return;
    }
    if pods.active == 0 {
        cx.unexplained("has not finished and has no active pod")
    } else {
        cx.note("is still running")
    }
}

fn report_failure(cx: &mut Investigation<'_>, job: &Value, condition: &Value) {
    // At the deadline the Job kills its pods, so their exit codes are not the cause.
    if condition["reason"] != "DeadlineExceeded"
        && PodSet::of(cx, job, &mut |pod| pod.is_owned_by(job)).is_some_and(|pods| pods.follow(cx))
    {
        return cx.note(&format!("failed and will not retry ({})", text::reason(condition)));
    }
    cx.report(Cause::JobFailed, &format!("The Job failed with reason {}", condition.text("/reason")))
        .fact(text::condition(condition))
        .fix("A failed Job does not retry. Remove the cause or raise the limit, then recreate the Job.");
}

pub fn check_cron_job(cx: &mut Investigation<'_>, cron_job: &Value) {
    if cron_job.flag("/spec/suspend") {
        return cx.note("is suspended");
    }
    admission::check(cx, cron_job);
    let created = |job: &Value| job.time("/metadata/creationTimestamp");
    let mut latest: Option<Value> = None;
    let listed = cx.list(JOB.within(cron_job.namespace()), &mut |job| {
        if job.is_owned_by(cron_job) && latest.as_ref().is_none_or(|latest| created(latest) < created(&job)) {
            latest = Some(job);
        }
    });
    // The history limits may have removed a later, successful Job.
    let success = cron_job.time("/status/lastSuccessfulTime");
    match latest.filter(|job| job.condition("Failed", "True").is_none() || created(job) >= success) {
        _ if listed.is_none() => {}
        Some(job) => _ = cx.follow(&job),
        None if cron_job.time("/status/lastScheduleTime") > success => {
            cx.unexplained("has no record that its last Job succeeded, and that Job was deleted");
        }
        None if success.is_none() => cx.note("has not run yet"),
        None => {}
    }
}
