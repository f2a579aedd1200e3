//! Validates the status of a Job. Any controller may manage a Job, and clients rely on these rules: an interim
//! condition precedes the terminal one, neither is ever removed, and a finished Job has no active pods.

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};

use super::{Error, ErrorList, IMMUTABLE, items, job_policy, json, maybe_non_negative, non_negative, status, text};

const CRITERIA_MET: &str = "SuccessCriteriaMet";
const FAILURE_TARGET: &str = "FailureTarget";
/// A true condition, another condition, and whether that one is then required or forbidden.
const CONDITION_RULES: [(&str, &str, bool, &str); 6] = [
    ("Complete", "Failed", false, "cannot set Complete=True and Failed=true conditions"),
    ("Complete", FAILURE_TARGET, false, "cannot set Complete=True and FailureTarget=true conditions"),
    (CRITERIA_MET, FAILURE_TARGET, false, "cannot set SuccessCriteriaMet=True and FailureTarget=true conditions"),
    ("Failed", FAILURE_TARGET, true, "cannot set Failed=True condition without the FailureTarget=true condition"),
    (CRITERIA_MET, "Failed", false, "cannot set SuccessCriteriaMet=True and Failed=true conditions"),
    (
        "Complete",
        CRITERIA_MET,
        true,
        "cannot set Complete=True condition without the SuccessCriteriaMet=true condition",
    ),
];

pub fn update(new: &Job, old: &Job, errs: &mut ErrorList) {
    let Some(job) = &new.spec else { return };
    let (now, was) = (new.status.clone().unwrap_or_default(), old.status.clone().unwrap_or_default());
    active_counts(&now, errs);
    terminated_counts(&now, &was, job, errs);
    uncounted_pods(&now, errs);
    conditions(&now, &was, errs);
    start_time(&now, &was, job, errs);
    completion_time(&now, &was, errs);
    indexes(&now, job, errs);
}

pub(crate) fn is_condition_true(of: &JobStatus, kind: &str) -> bool {
    of.conditions.iter().flatten().any(|c| c.type_ == kind && c.status == "True")
}

fn is_finished(of: &JobStatus) -> bool {
    is_condition_true(of, "Complete") || is_condition_true(of, "Failed")
}

fn active_counts(now: &JobStatus, errs: &mut ErrorList) {
    for (count, name) in [(now.active, "active"), (now.terminating, "terminating")] {
        maybe_non_negative(count, &status().child(name), errs);
        if count > Some(0) && is_finished(now) {
            errs.push(Error::invalid(&status().child(name), count, &format!("{name}>0 is invalid for finished job")));
        }
    }
    maybe_non_negative(now.ready, &status().child("ready"), errs);
    if now.ready > now.active.or(Some(0)) {
        errs.push(Error::invalid(&status().child("ready"), now.ready, "cannot set more ready pods than active"));
    }
}

fn terminated_counts(now: &JobStatus, was: &JobStatus, job: &JobSpec, errs: &mut ErrorList) {
    // An indexed Job that is scaled down loses the successes of the removed indexes.
    let elastic = text(&job.completion_mode) == "Indexed" && job.completions == job.parallelism;
    for (count, min, name) in [
        (now.succeeded, was.succeeded.or(Some(0)).filter(|_| !elastic), "succeeded"),
        (now.failed, was.failed.or(Some(0)), "failed"),
    ] {
        let (count, path) = (count.unwrap_or(0), status().child(name));
        non_negative(count, &path, errs);
        if Some(count) < min {
            errs.push(Error::invalid(&path, count, &format!("cannot decrease the {name} counter")));
        }
    }
}

fn uncounted_pods(now: &JobStatus, errs: &mut ErrorList) {
    let Some(pods) = &now.uncounted_terminated_pods else { return };
    let (path, mut seen) = (status().child("uncountedTerminatedPods"), BTreeSet::new());
    for (path, uid) in
        items(&pods.succeeded, &path.child("succeeded")).chain(items(&pods.failed, &path.child("failed")))
    {
        if uid.is_empty() {
            errs.push(Error::invalid(&path, "", "must not be empty"));
        } else if !seen.insert(uid) {
            errs.push(Error::duplicate(&path, uid.as_str()));
        }
    }
    if is_finished(now) && !seen.is_empty() {
        errs.push(Error::invalid(&path, json(pods), "must be empty for finished job"));
    }
}

fn conditions(now: &JobStatus, was: &JobStatus, errs: &mut ErrorList) {
    let mut reject = |detail: &str| errs.push(Error::invalid_json(&status().child("conditions"), detail, ""));
    for (kind, other, wanted, detail) in CONDITION_RULES {
        if is_condition_true(now, kind) && is_condition_true(now, other) != wanted {
            reject(detail);
        }
    }
    for (kind, qualifier) in
        [("Complete", "terminal "), ("Failed", "terminal "), (FAILURE_TARGET, "terminal "), (CRITERIA_MET, "")]
    {
        if is_condition_true(was, kind) && !is_condition_true(now, kind) {
            reject(&format!("cannot disable the {qualifier}{kind}=True condition"));
        }
    }
}

fn start_time(now: &JobStatus, was: &JobStatus, job: &JobSpec, errs: &mut ErrorList) {
    let (path, suspended) = (status().child("startTime"), job.suspend == Some(true));
    // A suspended Job with zero completions can complete without having started.
    if is_finished(now) && now.start_time.is_none() && !(suspended && job.completions == Some(0)) {
        errs.push(Error::required(&path, "startTime is required for finished job"));
    }
    // A resumed Job gets a new start time.
    let resumes = is_condition_true(was, "Suspended") && now.start_time.is_some();
    if was.start_time.is_some() && now.start_time != was.start_time && !resumes && !suspended {
        errs.push(Error::required(&path, "startTime cannot be removed for unsuspended job"));
    }
}

fn completion_time(now: &JobStatus, was: &JobStatus, errs: &mut ErrorList) {
    let path = status().child("completionTime");
    let Some(time) = &now.completion_time else {
        if is_condition_true(now, "Complete") {
            errs.push(Error::required(&path, "completionTime is required for Complete jobs"));
        }
        return;
    };
    let problems = [
        (!is_condition_true(now, "Complete"), "cannot set completionTime when there is no Complete=True condition"),
        (now.start_time.as_ref().is_some_and(|start| time < start), "must be equal to or after `startTime`"),
        (was.completion_time.as_ref().is_some_and(|before| time != before), IMMUTABLE),
    ];
    for (_, detail) in problems.iter().filter(|(found, _)| *found) {
        errs.push(Error::invalid(&path, json(time), detail));
    }
}

fn indexes(now: &JobStatus, job: &JobSpec, errs: &mut ErrorList) {
    let (completed, failed) = (text(&now.completed_indexes), text(&now.failed_indexes));
    if !completed.is_empty() && text(&job.completion_mode) != "Indexed" {
        let detail = "cannot set non-empty completedIndexes when non-indexed completion mode";
        errs.push(Error::invalid(&status().child("completedIndexes"), completed, detail));
    }
    if now.failed_indexes.is_some() && job.backoff_limit_per_index.is_none() {
        let detail = "cannot set non-null failedIndexes when backoffLimitPerIndex is null";
        errs.push(Error::invalid(&status().child("failedIndexes"), failed, detail));
    }
    let failed = if job.backoff_limit_per_index.is_some() { failed } else { "" };
    let Some(completions) = job.completions else { return };
    for (list, name) in [(completed, "completedIndexes"), (failed, "failedIndexes")] {
        if let Err(why) = job_policy::count_indexes(list, completions) {
            errs.push(Error::invalid(&status().child(name), list, &format!("error parsing {name}: {why}")));
        }
    }
    if let Some(index) = first_common_index(completed, failed) {
        let detail = format!("failedIndexes and completedIndexes overlap at index: {index}");
        errs.push(Error::invalid(&status().child("failedIndexes"), failed, &detail));
    }
}

/// Returns the lowest index that is in both sorted lists, which look like `1,3-5`.
fn first_common_index(one: &str, other: &str) -> Option<i32> {
    let (mut one, mut other) =
        (one.split(',').map_while(parse_index_range), other.split(',').map_while(parse_index_range));
    let (mut a, mut b) = (one.next()?, other.next()?);
    loop {
        if a.1 < b.0 {
            a = one.next()?;
        } else if b.1 < a.0 {
            b = other.next()?;
        } else {
            return Some(a.0.max(b.0));
        }
    }
}

fn parse_index_range(range: &str) -> Option<(i32, i32)> {
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    first.parse().ok().zip(last.parse().ok())
}
