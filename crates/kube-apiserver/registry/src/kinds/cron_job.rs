//! CronJob.

use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, JobSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::defaults::{fill, fill_text};
use crate::strategy::{Context, Strategy};
use crate::validation::{Error, ErrorList, cron, maybe_non_negative, metadata, one_of, spec, text};

/// A Job's name is the CronJob's name plus the scheduled minute, and must still fit into a label value.
const MAX_NAME_LENGTH: usize = 52;

pub struct Rules;

impl Strategy for Rules {
    type Object = CronJob;

    const PREPARE_KEEPS_SPEC: bool = true;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut CronJob) {
        let spec = &mut object.spec;
        fill_text(&mut spec.concurrency_policy, "Allow");
        fill(&mut spec.suspend, false);
        fill(&mut spec.successful_jobs_history_limit, 3);
        fill(&mut spec.failed_jobs_history_limit, 1);
        fill(&mut spec.job_template.metadata, ObjectMeta::default());
        // The Job gets its own defaults when it is created. Only nested fields are defaulted here.
        super::job::nested_defaults(spec.job_template.spec.get_or_insert_with(JobSpec::default));
        object.status.get_or_insert_default();
    }

    fn prepare_create(&self, object: &mut CronJob, _ctx: &Context) {
        object.status = Some(CronJobStatus::default());
    }

    fn prepare_update(&self, new: &mut CronJob, old: &CronJob, ctx: &Context) {
        super::reset_spec_or_status!(new, old, ctx);
    }

    fn validate_create(&self, object: &CronJob, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        let name = text(&object.metadata.name);
        if name.len() > MAX_NAME_LENGTH {
            let detail = format!("must be no more than {MAX_NAME_LENGTH} characters");
            errs.push(Error::invalid(&metadata().child("name"), name, &detail));
        }
        validate(&object.spec, false, &mut errs);
        errs
    }

    fn validate_update(&self, new: &CronJob, old: &CronJob, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if !ctx.status {
            validate(&new.spec, old.spec.schedule.contains("TZ"), &mut errs);
        }
        errs
    }

    fn warnings(&self, object: &CronJob) -> Vec<String> {
        super::job::spec_warnings(
            &object.metadata,
            object.spec.job_template.spec.as_ref(),
            &spec().child("jobTemplate.spec"),
        )
    }
}

fn validate(s: &CronJobSpec, had_zone: bool, errs: &mut ErrorList) {
    let at = spec().child("schedule");
    if s.schedule.is_empty() {
        errs.push(Error::required(&at, ""));
    } else {
        validate_schedule(s, had_zone, errs);
    }
    validate_time_zone(s, errs);
    maybe_non_negative(s.starting_deadline_seconds, &spec().child("startingDeadlineSeconds"), errs);
    one_of(text(&s.concurrency_policy), &["Allow", "Forbid", "Replace"], &spec().child("concurrencyPolicy"), errs);
    maybe_non_negative(s.successful_jobs_history_limit, &spec().child("successfulJobsHistoryLimit"), errs);
    maybe_non_negative(s.failed_jobs_history_limit, &spec().child("failedJobsHistoryLimit"), errs);
    let path = spec().child("jobTemplate");
    let job = s.job_template.spec.clone().unwrap_or_default();
    let path = path.child("spec");
    if let Some(s) = &job.selector {
        errs.push(Error::invalid(
            &path.child("selector"),
            crate::validation::json(s),
            "`selector` will be auto-generated",
        ));
    }
    if job.manual_selector == Some(true) {
        let supported = ["nil", "false"];
        errs.push(Error::not_supported(&path.child("manualSelector"), true, &supported));
    }
    super::job::validate_job_spec(&job, &path, errs);
}

/// Validates the schedule. It may contain a time zone only if the stored one already does.
fn validate_schedule(s: &CronJobSpec, had_zone: bool, errs: &mut ErrorList) {
    let at = spec().child("schedule");
    if let Err(why) = cron::parse(without_zone(&s.schedule)) {
        errs.push(Error::invalid(&at, s.schedule.as_str(), &why));
    }
    if s.schedule.contains("TZ") {
        let detail = match (had_zone, &s.time_zone) {
            (true, None) => return,
            (true, Some(_)) => "cannot use both timeZone field and TZ or CRON_TZ in schedule",
            (false, _) => "cannot use TZ or CRON_TZ in schedule, use timeZone field instead",
        };
        errs.push(Error::invalid(&at, s.schedule.as_str(), detail));
    }
}

fn without_zone(schedule: &str) -> &str {
    let zoned = schedule.starts_with("TZ=") || schedule.starts_with("CRON_TZ=");
    if zoned { schedule.split_once(' ').map_or("", |(_, rest)| rest.trim()) } else { schedule }
}

/// Checks a name against the bundled time zone database, which the controller uses too, so the host's files do not
/// matter. The lookup ignores case, so the name is compared too.
fn is_time_zone(name: &str) -> bool {
    jiff::tz::TimeZoneDatabase::bundled().get(name).is_ok_and(|zone| zone.iana_name() == Some(name))
}

fn validate_time_zone(s: &CronJobSpec, errs: &mut ErrorList) {
    let at = spec().child("timeZone");
    match s.time_zone.as_deref() {
        Some("") => errs.push(Error::invalid(&at, "", "timeZone must be nil or non-empty string")),
        Some(zone) if zone.eq_ignore_ascii_case("local") => {
            let detail = "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
            errs.push(Error::invalid(&at, zone, detail));
        }
        Some(zone) if !is_time_zone(zone) => {
            errs.push(Error::invalid(&at, zone, &format!("unknown time zone {zone}")));
        }
        _ => {}
    }
}
