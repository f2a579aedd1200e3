//! Jobs and CronJobs.

use serde_json::Value;

use super::{
    Cell, NONE, UNSET, age, age_cell, age_column, column, condition_is_true, containers, label_selector, list, number,
    printer, text, text_or, with_selector,
};
use crate::table::Printer;
use crate::{duration, meta};

pub fn job() -> Printer {
    let columns = vec![
        column("Status", "string", "Status of the job."),
        column("Completions", "string", "The number of succeeded pods out of the desired completions."),
        column("Duration", "string", "Time required to complete the job."),
        age_column(),
    ];
    printer(with_selector(columns), |job| {
        let mut cells =
            vec![meta::name(job).into(), job_status(job).into(), completions(job).into(), job_duration(job), age(job)];
        cells.extend(containers(job, "/spec/template/spec"));
        cells.push(label_selector(job, "/spec/selector").into());
        cells
    })
}

fn job_status(job: &Value) -> &'static str {
    let is = |kind| condition_is_true(job, kind);
    match () {
        () if is("Complete") => "Complete",
        () if is("Failed") => "Failed",
        () if meta::is_deleting(job) => "Terminating",
        () if is("Suspended") => "Suspended",
        () if is("FailureTarget") => "FailureTarget",
        () if is("SuccessCriteriaMet") => "SuccessCriteriaMet",
        () => "Running",
    }
}

fn completions(job: &Value) -> String {
    let succeeded = number(job, "/status/succeeded");
    let parallelism = number(job, "/spec/parallelism");
    match job.pointer("/spec/completions").and_then(Value::as_i64) {
        Some(wanted) => format!("{succeeded}/{wanted}"),
        None if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
        None => format!("{succeeded}/1"),
    }
}

fn job_duration(job: &Value) -> Cell {
    let Some(start) = meta::time(text(job, "/status/startTime")) else { return "".into() };
    meta::time(text(job, "/status/completionTime"))
        .map_or(Cell::Age(start), |end| duration::age_since(start, end).into())
}

pub fn cron_job() -> Printer {
    let columns = vec![
        column("Schedule", "string", "The schedule in Cron format, see https://en.wikipedia.org/wiki/Cron."),
        column("Timezone", "string", "The time zone name for the given schedule."),
        column("Suspend", "boolean", "Whether subsequent executions are suspended."),
        column("Active", "integer", "The number of currently running jobs."),
        column("Last Schedule", "string", "When the job was last successfully scheduled."),
        age_column(),
    ];
    printer(with_selector(columns), |cron| {
        let last = text(cron, "/status/lastScheduleTime");
        let suspend = match cron.pointer("/spec/suspend").and_then(Value::as_bool) {
            Some(true) => "True",
            Some(false) => "False",
            None => UNSET,
        };
        let mut cells = vec![
            meta::name(cron).into(),
            text(cron, "/spec/schedule").into(),
            text_or(cron, "/spec/timeZone", NONE).into(),
            suspend.into(),
            list(cron, "/status/active").len().into(),
            if last.is_empty() { NONE.into() } else { age_cell(last) },
            age(cron),
        ];
        cells.extend(containers(cron, "/spec/jobTemplate/spec/template/spec"));
        cells.push(label_selector(cron, "/spec/jobTemplate/spec/selector").into());
        cells
    })
}
