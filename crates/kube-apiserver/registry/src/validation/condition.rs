//! Validates the conditions that most statuses have.

use std::collections::BTreeSet;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::{Error, ErrorList, Path, check_name, items, max_bytes, names, repeated, required, supported};

/// Go's zero time, the start of the year 1, in Unix seconds.
const GO_ZERO_TIME: i64 = -62_135_596_800;
const MAX_REASON: usize = 1 << 10;
const MAX_MESSAGE: usize = 32 << 10;

pub fn validate_conditions(list: &Option<Vec<Condition>>, path: &Path, errs: &mut ErrorList) {
    let mut seen = BTreeSet::new();
    for (path, of) in items(list, path) {
        if !seen.insert(of.type_.as_str()) {
            errs.push(Error::duplicate(&path.child("type"), of.type_.as_str()));
        }
        validate_condition(of, &path, errs);
    }
}

/// Checks only that the types are set and unique, which is all that flow control requires of its conditions.
pub fn validate_condition_types(list: &[&str], path: &Path, errs: &mut ErrorList) {
    repeated(list).for_each(|(i, kind)| errs.push(Error::duplicate(&path.index(i).child("type"), *kind)));
    list.iter().enumerate().for_each(|(i, kind)| required(kind, &path.index(i).child("type"), errs));
}

fn validate_condition(of: &Condition, path: &Path, errs: &mut ErrorList) {
    check_name(&of.type_, names::qualified_name, &path.child("type"), errs);
    let known = ["False", "True", "Unknown"];
    supported(&of.status, &known, &path.child("status"), errs);
    if let Some(generation) = of.observed_generation.filter(|generation| *generation < 0) {
        let detail = "must be greater than or equal to zero";
        errs.push(Error::invalid(&path.child("observedGeneration"), generation, detail));
    }
    if of.last_transition_time.0.as_second() == GO_ZERO_TIME {
        errs.push(Error::required(&path.child("lastTransitionTime"), ""));
    }
    validate_reason(&of.reason, &path.child("reason"), errs);
    max_bytes(of.message.len(), MAX_MESSAGE, &path.child("message"), errs);
}

fn validate_reason(reason: &str, path: &Path, errs: &mut ErrorList) {
    const MESSAGE: &str = "a condition reason must start with alphabetic character, optionally followed by a string of \
                         alphanumeric characters or '_,:', and must end with an alphanumeric character or '_'";
    const PATTERN: &str = "[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?";
    if reason.is_empty() {
        return errs.push(Error::required(path, ""));
    }
    let starts = reason.starts_with(|c: char| c.is_ascii_alphabetic());
    let ends = reason.ends_with(|c: char| c.is_ascii_alphanumeric() || c == '_');
    if !(starts && ends && reason.chars().all(|c| c.is_ascii_alphanumeric() || "_,:".contains(c))) {
        let examples = ["my_name", "MY_NAME", "MyName", "ReasonA,ReasonB", "ReasonA:ReasonB"];
        errs.push(Error::invalid(path, reason, &api::names::regex_error(MESSAGE, PATTERN, &examples)));
    }
    max_bytes(reason.len(), MAX_REASON, path, errs);
}
