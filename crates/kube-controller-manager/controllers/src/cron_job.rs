//! CronJob: starts at most one Job for each scheduled time.
//!
//! A Job's name contains its scheduled time, so a second attempt, even by another leader, fails with a name conflict.

use std::sync::Arc;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};

use crate::job::finished_condition;
use crate::meta::{Meta, after_seconds, controller_reference};
use crate::metrics::CRON_SKEW;
use crate::plan::{Guard, Op, Plan, Propagation, normal, reference, warning};
use crate::schedule::{Schedule, time_zone};

const SCHEDULED_TIMESTAMP: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// More missed starts than this cause a warning. In any case, only the latest one is started.
const TOO_MANY_MISSED: u32 = 100;
/// A last start that is further in the future than this was recorded by a wrong clock, and is ignored. A smaller step
/// of the clock only pauses the schedule, so that no scheduled time starts a second Job.
const MAX_CLOCK_STEP_SECONDS: i64 = 10 * 60;

pub struct ObservedState<'a> {
    pub cron_job: &'a CronJob,
    /// The Jobs that the CronJob owns.
    pub jobs: &'a [Arc<Job>],
    /// The controller manager's time zone, used if the CronJob sets none.
    pub local_zone: &'a TimeZone,
}

struct CronJobSync<'a> {
    cron_job: &'a CronJob,
    spec: &'a CronJobSpec,
    jobs: &'a [Arc<Job>],
    local_zone: &'a TimeZone,
    about: ObjectReference,
    status: CronJobStatus,
    now: Timestamp,
    plan: Plan,
}

pub fn plan(observed: &ObservedState, now: Timestamp) -> Plan {
    let mut sync = CronJobSync {
        cron_job: observed.cron_job,
        spec: &observed.cron_job.spec,
        jobs: observed.jobs,
        local_zone: observed.local_zone,
        about: reference(observed.cron_job),
        status: observed.cron_job.status.clone().unwrap_or_default(),
        now,
        plan: Plan::default(),
    };
    sync.update_status_from_jobs();
    sync.emit_warnings();
    // Until `lastScheduleTime` is stored, the Job is the only record of its run, so cleanup and scheduling wait for the
    // next sync.
    let recorded = observed.cron_job.status.as_ref().and_then(|status| status.last_schedule_time.as_ref());
    // A finished Job is also recorded first, because the creation of the next one may be rejected.
    let active = |status: &CronJobStatus| status.active.as_ref().map_or(0, Vec::len);
    let has_ended = active(&sync.status) < observed.cron_job.status.as_ref().map_or(0, active);
    if recorded == sync.status.last_schedule_time.as_ref() && !has_ended {
        sync.prune_finished_jobs();
        sync.plan = sync.plan.all_independent();
        if !sync.cron_job.deleting() {
            sync.schedule();
        }
    }
    sync.write_status();
    sync.plan
}

/// Whether a Job counts for the concurrency policy. A manually created Job does not. A scheduled one does, even before
/// `status.active` lists it.
fn is_active(cron_job: &CronJob, job: &Job) -> bool {
    let mut listed = cron_job.status.iter().flat_map(|status| status.active.iter().flatten());
    finished_condition(job).is_none()
        && (scheduled_for(cron_job, job).is_some() || listed.any(|entry| entry.uid.as_deref() == Some(job.uid())))
}

/// Returns a Job's scheduled time, if the CronJob created it.
fn scheduled_for(cron_job: &CronJob, job: &Job) -> Option<Timestamp> {
    job.annotation(SCHEDULED_TIMESTAMP)?.parse().ok().filter(|due| job.name() == job_name(cron_job, *due))
}

/// Splits a `TZ=` or `CRON_TZ=` prefix off the schedule. Older Kubernetes versions accepted those, and such CronJobs
/// stay valid.
fn split_time_zone(spec: &CronJobSpec) -> (Option<&str>, &str) {
    let zoned = spec.schedule.strip_prefix("TZ=").or_else(|| spec.schedule.strip_prefix("CRON_TZ="));
    match zoned.and_then(|rest| rest.split_once(' ')) {
        Some((zone, times)) => (Some(zone), times),
        None => (spec.time_zone.as_deref(), spec.schedule.as_str()),
    }
}

/// Returns the Job name for a scheduled time, which ends in the minutes since the epoch.
fn job_name(cron_job: &CronJob, scheduled: Timestamp) -> String {
    format!("{}-{}", cron_job.name(), scheduled.as_second() / 60)
}

impl CronJobSync<'_> {
    /// Updates the status from the Jobs. A finished Job gets one Event, when it leaves the active list.
    fn update_status_from_jobs(&mut self) {
        for entry in self.status.active.take().unwrap_or_default() {
            let job = self.jobs.iter().find(|job| Some(job.uid()) == entry.uid.as_deref());
            let name = entry.name.as_deref().unwrap_or_default();
            match job.map(|job| (job, finished_condition(job))) {
                None => {
                    let message = format!("Active job went missing: {name}");
                    self.plan.events.push(normal(&self.about, "MissingJob", message));
                }
                Some((_, Some(condition))) => {
                    let message = format!("Saw completed job: {name}, condition: {}", condition.type_);
                    self.plan.events.push(normal(&self.about, "SawCompletedJob", message));
                }
                Some((_, None)) => {}
            }
        }
        let mut active: Vec<&Arc<Job>> = self.jobs.iter().filter(|job| is_active(self.cron_job, job)).collect();
        active.sort_by_key(|job| (job.created(), job.name().to_owned()));
        let active: Vec<ObjectReference> = active
            .into_iter()
            .map(|job| reference(job.as_ref()))
            .map(|entry| ObjectReference { resource_version: None, ..entry })
            .collect();
        self.status.active = (!active.is_empty()).then_some(active);
        let started =
            self.jobs.iter().filter_map(|job| scheduled_for(self.cron_job, job)).filter(|due| *due <= self.now);
        self.status.last_schedule_time = started.map(Time).chain(self.status.last_schedule_time.take()).max();
        let complete = self.jobs.iter().filter(|job| finished_condition(job).is_some_and(|c| c.type_ == "Complete"));
        let finished = complete.filter_map(|job| job.status.as_ref()?.completion_time.clone());
        let all = finished.chain(self.status.last_successful_time.clone());
        self.status.last_successful_time = all.max_by_key(|time| (!self.is_in_future(time.0), time.0));
    }

    fn emit_warnings(&mut self) {
        if self.is_in_future(self.recorded_start()) {
            let message = format!(
                "The last start or creation time, {}, is in the future and is ignored. Check the control plane's clocks",
                self.recorded_start()
            );
            self.plan.events.push(warning(&self.about, "ClockSkew", message));
        }
        let unexpected =
            self.jobs.iter().filter(|job| finished_condition(job).is_none() && !is_active(self.cron_job, job));
        // Unlike upstream, only the newest unexpected Job is reported.
        if let Some(job) = unexpected.max_by_key(|job| (job.created(), job.name())) {
            let message = format!("Saw a job that the controller did not create or forgot: {}", job.name());
            self.plan.events.push(warning(&self.about, "UnexpectedJob", message));
        }
        if self.spec.schedule.contains("TZ") {
            let message = format!(
                "CRON_TZ or TZ used in schedule {:?} is not officially supported, see \
                 https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details",
                self.spec.schedule
            );
            self.plan.events.push(warning(&self.about, "UnsupportedSchedule", message));
        }
    }

    /// Deletes the oldest finished jobs beyond the history limits.
    fn prune_finished_jobs(&mut self) {
        let limits = [
            ("Complete", self.spec.successful_jobs_history_limit.unwrap_or(3)),
            ("Failed", self.spec.failed_jobs_history_limit.unwrap_or(1)),
        ];
        for (kind, limit) in limits {
            let mut finished: Vec<&Arc<Job>> = self
                .jobs
                .iter()
                .filter(|job| !job.deleting())
                .filter(|job| finished_condition(job).is_some_and(|condition| condition.type_ == kind))
                .collect();
            finished.sort_by_key(|job| {
                (job.status.as_ref().and_then(|status| status.start_time.clone()), job.name().to_owned())
            });
            let surplus = finished.len().saturating_sub(usize::try_from(limit).unwrap_or_default());
            for job in finished.into_iter().take(surplus) {
                self.delete(job);
            }
        }
    }

    fn delete(&mut self, job: &Job) {
        let message = format!("Deleted job {}", job.name());
        self.plan.push(
            Op::delete(job)
                .propagation(Propagation::Background)
                .on_success(normal(&self.about, "SuccessfulDelete", message))
                .on_failure(warning(&self.about, "FailedDelete", "Deleted job: {error}")),
        );
    }

    fn schedule(&mut self) {
        if self.spec.suspend == Some(true) {
            return;
        }
        let (zone_name, times) = split_time_zone(self.spec);
        let zone = match zone_name.map(time_zone).transpose() {
            Ok(zone) => zone.unwrap_or_else(|| self.local_zone.clone()),
            Err(error) => {
                let name = zone_name.unwrap_or_default();
                let message = format!("invalid timeZone: \"{name}\": {error}");
                self.plan.events.push(warning(&self.about, "UnknownTimeZone", message));
                return;
            }
        };
        match Schedule::parse(times) {
            Err(error) => {
                let message = format!("unparseable schedule: \"{}\" : {error}", self.spec.schedule);
                self.plan.events.push(warning(&self.about, "UnparseableSchedule", message));
            }
            Ok(schedule) => self.start_due_and_requeue(&schedule, &zone),
        }
    }

    fn start_due_and_requeue(&mut self, schedule: &Schedule, zone: &TimeZone) {
        if let Some(due) = self.latest_due_time(schedule, zone) {
            self.start_job(due);
        }
        match schedule.next(schedule.search_start(self.last_start(), self.now), zone) {
            Some(next) => self.plan.requeue_at(next, self.now),
            None => {
                let why = "time difference between two schedules is less than 1 second";
                let message = format!("invalid schedule: {} : {why}", self.spec.schedule);
                self.plan.events.push(warning(&self.about, "InvalidSchedule", message));
            }
        }
    }

    fn recorded_start(&self) -> Timestamp {
        self.status.last_schedule_time.as_ref().map_or(self.cron_job.created(), |time| time.0)
    }

    fn is_in_future(&self, time: Timestamp) -> bool {
        time > after_seconds(self.now, MAX_CLOCK_STEP_SECONDS)
    }

    /// If the recorded time is wrong, only the last minute counts as not started. The next Job then corrects the record.
    fn last_start(&self) -> Timestamp {
        Some(self.recorded_start()).filter(|time| !self.is_in_future(*time)).unwrap_or(after_seconds(self.now, -60))
    }

    /// Returns the latest scheduled time since the last start. After many missed times, it skips ahead.
    fn latest_due_time(&mut self, schedule: &Schedule, zone: &TimeZone) -> Option<Timestamp> {
        let mut earliest = self.last_start();
        if let Some(deadline) = self.spec.starting_deadline_seconds
            && after_seconds(earliest, deadline) < self.now
        {
            earliest = schedule.search_start(earliest, after_seconds(self.now, -deadline));
        }
        let (mut latest, mut missed) = (None, 0);
        let mut at = earliest;
        while let Some(next) = schedule.next(at, zone).filter(|next| *next <= self.now) {
            (latest, at, missed) = (Some(next), next, missed + 1);
            if missed == TOO_MANY_MISSED + 1 {
                let message = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check \
                               clock skew";
                self.plan.events.push(warning(&self.about, "TooManyMissedTimes", message));
                at = self.recent_search_start(schedule, zone, at);
            }
        }
        latest
    }

    /// Finds a recent point to search from, by doubling the look-back until it contains a scheduled time. A long outage
    /// therefore costs few steps.
    fn recent_search_start(&self, schedule: &Schedule, zone: &TimeZone, from: Timestamp) -> Timestamp {
        let mut back = 60;
        loop {
            let start = schedule.search_start(from, after_seconds(self.now, -back));
            if start <= from {
                return from;
            }
            if schedule.next(start, zone).is_some_and(|next| next <= self.now) {
                return start;
            }
            back *= 2;
        }
    }

    fn start_job(&mut self, due: Timestamp) {
        let too_late =
            self.spec.starting_deadline_seconds.is_some_and(|deadline| after_seconds(due, deadline) < self.now);
        if too_late {
            let message = format!("Missed scheduled time to start a job: {}", due.strftime("%a, %d %b %Y %T +0000"));
            self.plan.events.push(warning(&self.about, "MissSchedule", message));
            return;
        }
        let name = job_name(self.cron_job, due);
        if self.jobs.iter().any(|job| job.name() == name) {
            self.status.last_schedule_time = Some(Time(due));
            return;
        }
        let policy = self.spec.concurrency_policy.as_deref().unwrap_or("Allow");
        let running: Vec<Arc<Job>> = self.jobs.iter().filter(|job| is_active(self.cron_job, job)).cloned().collect();
        if policy == "Forbid" && !running.is_empty() {
            let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
            self.plan.events.push(normal(&self.about, "JobAlreadyActive", message));
            return;
        }
        if policy == "Replace" {
            running.iter().filter(|job| !job.deleting()).for_each(|job| self.delete(job));
            // Clearing the list avoids `MissingJob` events for the replaced Jobs.
            self.status.active = None;
        }
        let job = self.job_for(due, name);
        let message = format!("Created job {}", job.name());
        self.plan.push(
            Op::create(&job)
                .with_samples([CRON_SKEW.elapsed(due, self.now)])
                .tolerate_exists()
                .guarded(Guard::unchanged(self.cron_job))
                .on_success(normal(&self.about, "SuccessfulCreate", message))
                .on_failure(warning(&self.about, "FailedCreate", "Error creating job: {error}")),
        );
        self.status.last_schedule_time = Some(Time(due));
    }

    fn job_for(&self, due: Timestamp, name: String) -> Job {
        let template = self.spec.job_template.clone();
        let meta = template.metadata.unwrap_or_default();
        let mut annotations = meta.annotations.unwrap_or_default();
        annotations.insert(SCHEDULED_TIMESTAMP.into(), self.format_in_zone(due));
        Job {
            metadata: ObjectMeta {
                name: Some(name),
                namespace: self.cron_job.meta().namespace.clone(),
                labels: meta.labels,
                annotations: Some(annotations),
                owner_references: Some(vec![controller_reference(self.cron_job)]),
                ..ObjectMeta::default()
            },
            spec: template.spec,
            status: None,
        }
    }

    fn format_in_zone(&self, due: Timestamp) -> String {
        let zone = self.spec.time_zone.as_deref().and_then(|name| time_zone(name).ok());
        match zone {
            Some(zone) => due.to_zoned(zone).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string().replace("+00:00", "Z"),
            None => due.to_string(),
        }
    }

    fn write_status(&mut self) {
        if self.cron_job.status.clone().unwrap_or_default() != self.status {
            let copy = CronJob { status: Some(self.status.clone()), ..self.cron_job.clone() };
            self.plan.push(Op::update_status(&copy));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{event_lines, object, status, writes};
    use serde_json::{Value, json};

    fn cron_job(spec: Value) -> CronJob {
        let mut full = json!({
            "schedule": "*/10 * * * *",
            "jobTemplate": {"spec": {"template": {"spec": {"containers": []}}}},
        });
        full.as_object_mut().expect("an object").extend(spec.as_object().expect("an object").clone());
        object(json!({
            "metadata": {"name": "c", "namespace": "ns", "uid": "u", "creationTimestamp": "2026-01-01T00:05:00Z"},
            "spec": full, "status": {"active": [{"name": "old", "uid": "uid-old"}]},
        }))
    }

    fn job(name: &str, finished: Option<&str>) -> Arc<Job> {
        let conditions: Vec<Value> = finished.iter().map(|kind| json!({"type": kind, "status": "True"})).collect();
        Arc::new(object(json!({
            "metadata": {"name": name, "namespace": "ns", "uid": format!("uid-{name}")},
            "spec": {"template": {}}, "status": {"conditions": conditions},
        })))
    }

    fn run(spec: Value, jobs: &[Arc<Job>], now: &str) -> Plan {
        let mut cron_job = cron_job(spec);
        cron_job.status.take_if(|_| jobs.iter().all(|job| job.name() != "old"));
        plan(
            &ObservedState { cron_job: &cron_job, jobs, local_zone: &TimeZone::UTC },
            now.parse().expect("a timestamp"),
        )
    }

    fn check(spec: Value, jobs: &[Arc<Job>], now: &str, expected: &[&str]) {
        assert_eq!(writes(&run(spec, jobs, now)), expected, "at {now}");
    }

    #[test]
    fn each_scheduled_time_starts_one_job() {
        check(json!({}), &[], "2026-01-01T00:09:59Z", &[]);
        // 2026-01-01T00:10 is minute 29453770 of the epoch.
        check(json!({}), &[], "2026-01-01T00:10:00Z", &["create jobs/c-29453770"]);
        check(json!({}), &[job("c-29453770", Some("Complete"))], "2026-01-01T00:10:01Z", &[]);
        check(json!({"suspend": true}), &[], "2026-01-01T00:10:00Z", &[]);
        // After an outage, only the latest missed run is started.
        check(json!({}), &[], "2026-01-01T00:35:00Z", &["create jobs/c-29453790"]);
        check(json!({"startingDeadlineSeconds": 60}), &[], "2026-01-01T00:35:00Z", &[]);
        let plan = run(json!({}), &[], "2026-01-01T00:12:00Z");
        assert_eq!(plan.requeue_after.map(|after| after.as_secs()), Some(480));
        assert_eq!(status(&plan).expect("written")["lastScheduleTime"], "2026-01-01T00:10:00Z");
    }

    #[test]
    fn a_time_in_the_future_does_not_stop_the_schedule() {
        // The CronJob was created a year after this.
        let plan = run(json!({}), &[], "2025-01-01T00:12:00Z");
        assert_eq!((writes(&plan).len(), plan.requeue_after.map(|after| after.as_secs())), (0, Some(480)));
        assert!(event_lines(&plan)[0].starts_with("ClockSkew"));
        let plan = run(json!({}), &[], "2025-01-01T00:20:01Z");
        assert_eq!(writes(&plan), ["create jobs/c-28928180"]);
        assert_eq!(status(&plan).expect("written")["lastScheduleTime"], "2025-01-01T00:20:00Z");
    }

    #[test]
    fn concurrency_policies() {
        let running = [job("old", None)];
        let now = "2026-01-01T00:10:00Z";
        check(json!({"concurrencyPolicy": "Forbid"}), &running, now, &[]);
        check(json!({"concurrencyPolicy": "Allow"}), &running, now, &["create jobs/c-29453770"]);
        let expected = ["delete jobs/old", "create jobs/c-29453770"];
        check(json!({"concurrencyPolicy": "Replace"}), &running, now, &expected);
    }

    #[test]
    fn history_is_limited() {
        let jobs: Vec<Arc<Job>> = ["a", "b", "d"].iter().map(|name| job(name, Some("Failed"))).collect();
        check(json!({}), &jobs, "2026-01-01T00:06:00Z", &["delete jobs/a", "delete jobs/b"]);
    }

    #[test]
    fn an_invalid_schedule_or_time_zone_emits_an_event() {
        let plan = run(json!({"schedule": "x"}), &[], "2026-01-01T00:10:00Z");
        assert!(event_lines(&plan)[0].starts_with("UnparseableSchedule: unparseable schedule: \"x\" : "));
        let plan = run(json!({"timeZone": "Mars"}), &[], "2026-01-01T00:10:00Z");
        assert!(event_lines(&plan)[0].starts_with("UnknownTimeZone"));
    }

    #[test]
    fn a_long_outage_costs_few_steps() {
        let plan = run(json!({"schedule": "* * * * *"}), &[], "2027-06-01T00:00:00Z");
        assert_eq!(writes(&plan).len(), 1);
        assert!(event_lines(&plan).iter().any(|line| line.starts_with("TooManyMissedTimes")));
    }

    #[test]
    fn only_its_own_jobs_are_active() {
        let now = "2026-01-01T00:10:00Z";
        for policy in ["Forbid", "Replace"] {
            let plan = run(json!({"concurrencyPolicy": policy}), &[job("by-hand", None)], now);
            assert_eq!(writes(&plan), ["create jobs/c-29453770"]);
            assert!(event_lines(&plan)[0].starts_with("UnexpectedJob"));
        }
        let mut unlisted = job("c-29453770", None);
        Arc::make_mut(&mut unlisted).metadata.annotations = object(json!({SCHEDULED_TIMESTAMP: now}));
        let plan = run(json!({}), &[unlisted], now);
        assert_eq!(status(&plan).expect("written")["active"][0]["name"], "c-29453770");
    }

    #[test]
    fn a_sync_does_not_restart_an_interval_schedule() {
        for now in ["2026-01-01T01:04:00Z", "2026-01-01T02:04:00Z"] {
            let plan = run(json!({"schedule": "@every 1h"}), &[], now);
            assert_eq!(plan.requeue_after.map(|after| after.as_secs()), Some(60));
        }
    }

    #[test]
    fn a_huge_deadline_is_no_deadline_and_100_missed_starts_cause_no_warning() {
        let spec = json!({"schedule": "* * * * *", "startingDeadlineSeconds": i64::MAX});
        assert_eq!(event_lines(&run(spec, &[], "2026-01-01T01:45:00Z")), ["SuccessfulCreate: Created job c-29453865"]);
    }

    #[test]
    fn a_schedule_may_begin_with_its_zone() {
        let spec = json!({"schedule": "CRON_TZ=Asia/Tokyo 10 9 * * *"});
        check(spec, &[], "2026-01-01T00:10:00Z", &["create jobs/c-29453770"]);
    }

    #[test]
    fn a_schedule_without_a_zone_is_in_the_managers() {
        let local_zone = &time_zone("Asia/Tokyo").expect("a zone");
        for (zone, expected) in [(None, 1), (Some("Etc/UTC"), 0)] {
            let mut cron_job = cron_job(json!({"schedule": "10 9 * * *", "timeZone": zone}));
            cron_job.status = None;
            let now = "2026-01-01T00:10:00Z".parse().expect("a timestamp");
            let plan = plan(&ObservedState { cron_job: &cron_job, jobs: &[], local_zone }, now);
            assert_eq!(plan.ops.iter().filter(|op| op.is_create()).count(), expected);
        }
    }

    #[test]
    fn a_period_stays_in_step_however_much_is_missed() {
        for deadline in [None, Some(600)] {
            let spec = json!({"schedule": "@every 1h", "startingDeadlineSeconds": deadline});
            let plan = run(spec, &[], "2026-02-01T00:07:00Z");
            assert_eq!(status(&plan).expect("written")["lastScheduleTime"], "2026-02-01T00:05:00Z");
            assert_eq!(plan.requeue_after.map(|after| after.as_secs()), Some(58 * 60));
        }
    }

    #[test]
    fn the_end_of_a_job_is_written_before_the_next_can_be_refused() {
        let plan = run(json!({}), &[job("old", Some("Complete"))], "2026-01-01T00:10:00Z");
        assert!(writes(&plan).is_empty() && status(&plan).expect("written")["active"].is_null());
    }
}
