//! CronJobs whose runs do not start or cannot finish.

use controllers::schedule::{Schedule, time_zone};
use jiff::tz::TimeZone;
use serde_json::{Value, json};

use crate::cluster::object::{Object as _, elapsed};
use crate::cluster::source::{PVC, SERVICE_ACCOUNT};
use crate::evidence::events::{Event, Events};
use crate::evidence::investigation::Investigation;
use crate::evidence::{missing, references};
use crate::findings::problem::Certainty;
use crate::findings::report::Cause;
use crate::syntax::text;

const LATE_SECONDS: i64 = 10;
/// Without `timeZone`, the schedule follows the controller's own zone, which is unknown.
const MAX_ZONE_OFFSET_SECONDS: i64 = 24 * 3600;

pub fn check(cx: &mut Investigation<'_>, cron_job: &Value) {
    if cron_job.flag("/spec/suspend") {
        return;
    }
    check_schedule(cx, cron_job);
    let spec = cron_job.at("/spec/jobTemplate/spec/template/spec");
    let namespace = cron_job.namespace();
    references::check(cx, &json!({"metadata": {"namespace": namespace}, "spec": spec}));
    if let Some(name) = spec["serviceAccountName"].as_str() {
        missing::require(cx, Cause::MissingReference, SERVICE_ACCOUNT, namespace, name);
    }
    for name in spec.items("/volumes").filter_map(|volume| volume.at("/persistentVolumeClaim/claimName").as_str()) {
        missing::require(cx, Cause::MissingPVC, PVC, namespace, name);
    }
}

fn check_schedule(cx: &mut Investigation<'_>, cron_job: &Value) -> Option<()> {
    let (text, zone) = (cron_job.text("/spec/schedule"), time_zone(cron_job.text("/spec/timeZone")).ok());
    let is_exact = zone.is_some() || text.starts_with("@every") || text.ends_with(" * * * *");
    let (schedule, zone) = (Schedule::parse(text).ok()?, zone.unwrap_or(TimeZone::UTC));
    let last = cron_job.time("/status/lastScheduleTime").or(cron_job.created())?;
    let Some(due) = schedule.next(last, &zone) else {
        cx.report(Cause::NeverRuns, &format!("The schedule {text:?} never fires, because it matches no date"))
            .fix("Correct spec.schedule. Its fields are minute, hour, day of month, month and day of week.");
        return None;
    };
    let (late, active) = (elapsed(Some(due), cx.now), cron_job.items("/status/active").len());
    let (policy, running) = (cron_job.text("/spec/concurrencyPolicy"), cron_job.text("/status/active/0/name"));
    let deadline = cron_job.at("/spec/startingDeadlineSeconds").as_i64();
    let is_late = late > LATE_SECONDS + if is_exact { 0 } else { MAX_ZONE_OFFSET_SECONDS };
    let limit = "Find out why the Job takes so long, and bound it with activeDeadlineSeconds.";
    if is_late && active > 0 && policy == "Forbid" {
        let summary = format!("Job {running} is still running, and concurrencyPolicy: Forbid skips the later runs");
        cx.suspect(Certainty::Symptom, Cause::NeverRuns, &summary).fix(limit);
    } else if is_late {
        let warning = Events::of(cx, cron_job).latest(|event| event.is_warning).map(Event::describe);
        cx.suspect(
            Certainty::Latent,
            Cause::NeverRuns,
            &format!("The CronJob missed a run {} ago", text::duration(late)),
        )
        .facts(deadline.map(|seconds| format!("startingDeadlineSeconds is {seconds}")))
        .facts(warning)
        .fix("Check the starting deadline, and that kube-controller-manager is running.");
    } else if deadline == Some(0) {
        cx.suspect(
            Certainty::Latent,
            Cause::NeverRuns,
            "With startingDeadlineSeconds: 0, every run is too late to start",
        )
        .fix("Raise or remove the deadline.");
    } else if active > 1 {
        let certainty = if active > 2 { Certainty::Latent } else { Certainty::Advice };
        cx.suspect(
            certainty,
            Cause::NeverFinishes,
            &format!("{active} runs overlap under concurrencyPolicy: {policy}"),
        )
        .fix(limit);
    } else if policy == "Replace" && active > 0 {
        let since = cron_job.time("/status/lastSuccessfulTime").or(cron_job.created())?;
        if is_exact && schedule.next(since, &zone)? < last {
            let summary =
                "The previous run did not succeed; concurrencyPolicy: Replace deletes a Job when the next is due";
            cx.suspect(Certainty::Symptom, Cause::NeverFinishes, summary).fix("Run it less often, or use Forbid.");
        }
    }
    Some(())
}
