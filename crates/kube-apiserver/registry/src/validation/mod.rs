//! Validation shared by several kinds, with upstream's field paths and messages.
//!
//! Every function appends its errors to `errs`; nothing here changes an object. An absent string and an empty one
//! are the same thing, as in upstream's internal types.

pub mod admission;
pub(crate) mod affinity;
pub(crate) mod certificate;
pub(crate) mod condition;
pub(crate) mod container;
pub(crate) mod crd;
pub mod cron;
pub(crate) mod device;
mod diff;
pub(crate) mod env;
pub(crate) mod job_policy;
pub(crate) mod job_status;
pub(crate) mod load_balancer;
pub(crate) mod metric;
pub(crate) mod names;
pub(crate) mod pod_annotations;
pub(crate) mod pod_claims;
pub(crate) mod pod_os;
pub mod pod_resize;
pub(crate) mod pod_resources;
pub(crate) mod pod_spec;
pub(crate) mod pod_status;
pub mod pod_update;
pub(crate) mod probe;
pub(crate) mod rbac;
pub(crate) mod reference;
pub(crate) mod resource_health;
pub mod resources;
pub mod review;
pub(crate) mod rolling;
pub mod scheduling;
pub(crate) mod security;
pub(crate) mod selector;
pub(crate) mod shown;
pub(crate) mod signer;
pub mod template;
pub(crate) mod volume;
pub(crate) mod volume_claim;
pub(crate) mod volume_driver;
pub(crate) mod volume_mount;

pub(crate) use api::field::{Error, ErrorList, Path};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::Serialize;
use serde_json::Value;

pub(crate) const NOT_NEGATIVE: &str = "must be greater than or equal to 0";
pub(crate) const IMMUTABLE: &str = "field is immutable";
pub(crate) const PORT_RANGE: &str = "must be between 1 and 65535, inclusive";

/// Returns an optional string, or `""` if it is absent.
pub(crate) fn text(value: &Option<String>) -> &str {
    value.as_deref().unwrap_or_default()
}

/// Encodes a value for an error message.
pub(crate) fn json<T: Serialize>(value: &T) -> Value {
    codec::to_value(value).unwrap_or(Value::Null)
}

/// Adds one `Invalid` error per message.
pub(crate) fn push_invalid(messages: Vec<String>, value: &str, path: &Path, errs: &mut ErrorList) {
    for message in messages {
        errs.push(Error::invalid(path, value, &message));
    }
}

/// Adds one `Invalid` error with all messages, if there are any.
pub(crate) fn push_joined(messages: &[String], value: &str, path: &Path, errs: &mut ErrorList) {
    if !messages.is_empty() {
        errs.push(Error::invalid(path, value, &messages.join(",")));
    }
}

pub(crate) fn max_bytes(length: usize, max: usize, path: &Path, errs: &mut ErrorList) {
    if length > max {
        errs.push(Error::too_long(path, max));
    }
}

pub(crate) fn max_items(count: usize, max: usize, path: &Path, errs: &mut ErrorList) {
    if count > max {
        errs.push(Error::too_many(path, count, max));
    }
}

pub(crate) fn non_negative(value: impl Into<i64>, path: &Path, errs: &mut ErrorList) {
    let value = value.into();
    if value < 0 {
        errs.push(Error::invalid(path, value, NOT_NEGATIVE));
    }
}

/// Like [`non_negative`], for an optional number.
pub(crate) fn maybe_non_negative<T: Into<i64> + Copy>(value: Option<T>, path: &Path, errs: &mut ErrorList) {
    if let Some(value) = value {
        non_negative(value, path, errs);
    }
}

/// Validates a port number. Callers that accept zero as absent must check for it first.
pub(crate) fn port(value: i32, path: &Path, errs: &mut ErrorList) {
    if !(1..=65535).contains(&value) {
        errs.push(Error::invalid(path, value, PORT_RANGE));
    }
}

pub(crate) fn port_or_name(value: &IntOrString, path: &Path, errs: &mut ErrorList) {
    match value {
        IntOrString::Int(number) => port(*number, path, errs),
        IntOrString::String(name) => check_name(name, names::port_name, path, errs),
    }
}

/// Checks a required enum field.
pub(crate) fn one_of(value: &str, allowed: &[&str], path: &Path, errs: &mut ErrorList) {
    if value.is_empty() {
        errs.push(Error::required(path, ""));
    } else {
        maybe_one_of(value, allowed, path, errs);
    }
}

/// Checks an enum field, unless it is empty.
pub(crate) fn maybe_one_of(value: &str, allowed: &[&str], path: &Path, errs: &mut ErrorList) {
    if !value.is_empty() && !allowed.contains(&value) {
        errs.push(Error::not_supported(path, value, allowed));
    }
}

/// Checks an enum field that is a pointer upstream: it may be absent, but not empty.
pub(crate) fn absent_or_one_of(value: &Option<String>, allowed: &[&str], path: &Path, errs: &mut ErrorList) {
    if let Some(value) = value {
        supported(value, allowed, path, errs);
    }
}

/// Checks an enum field, and reports an empty value as unsupported.
pub(crate) fn supported(value: &str, allowed: &[&str], path: &Path, errs: &mut ErrorList) {
    if !allowed.contains(&value) {
        errs.push(Error::not_supported(path, value, allowed));
    }
}

/// Checks a name against its rule, even if it is empty.
pub(crate) fn check_name(value: &str, rule: fn(&str) -> Vec<String>, path: &Path, errs: &mut ErrorList) {
    push_invalid(rule(value), value, path, errs);
}

/// Checks the name of a kind, unless it is empty.
pub(crate) fn kind_name(kind: &str, path: &Path, errs: &mut ErrorList) {
    let messages = api::names::dns_1035_label(&kind.to_lowercase());
    if !kind.is_empty() && !messages.is_empty() {
        let detail = format!("may have mixed case, but should otherwise match: {}", messages.join(","));
        errs.push(Error::invalid(path, kind, &detail));
    }
}

/// Checks a required name against its rule.
pub(crate) fn required_name(value: &str, rule: fn(&str) -> Vec<String>, path: &Path, errs: &mut ErrorList) {
    required(value, path, errs);
    maybe_name(value, rule, path, errs);
}

/// Checks a name against its rule, unless it is empty.
pub(crate) fn maybe_name(value: &str, rule: fn(&str) -> Vec<String>, path: &Path, errs: &mut ErrorList) {
    if !value.is_empty() {
        check_name(value, rule, path, errs);
    }
}

/// Adds a `Forbidden` error for each field that is set.
pub(crate) fn forbid_set(fields: &[(bool, &str)], why: &str, path: &Path, errs: &mut ErrorList) {
    for (_, field) in fields.iter().filter(|(set, _)| *set) {
        errs.push(Error::forbidden(&path.child(field), why));
    }
}

/// Returns the items that equal an earlier one, with their indexes.
pub(crate) fn repeated<T: Ord + Clone>(list: impl IntoIterator<Item = T>) -> impl Iterator<Item = (usize, T)> {
    let mut seen = std::collections::BTreeSet::new();
    list.into_iter().enumerate().filter(move |(_, item)| !seen.insert(item.clone()))
}

pub(crate) fn required(value: &str, path: &Path, errs: &mut ErrorList) {
    if value.is_empty() {
        errs.push(Error::required(path, ""));
    }
}

pub(crate) fn immutable<T: shown::Show + PartialEq>(new: &T, old: &T, path: &Path, errs: &mut ErrorList) {
    if new != old {
        errs.push(shown::invalid(path, new, IMMUTABLE));
    }
}

/// Like [`immutable`], treating an absent string as empty.
pub(crate) fn immutable_text(new: &Option<String>, old: &Option<String>, path: &Path, errs: &mut ErrorList) {
    immutable(&text(new), &text(old), path, errs);
}

pub(crate) fn metadata() -> Path {
    Path::new("metadata")
}

pub(crate) fn spec() -> Path {
    Path::new("spec")
}

pub(crate) fn status() -> Path {
    Path::new("status")
}

/// Iterates an optional list with the path of each item.
pub(crate) fn items<'a, 'p, T>(
    list: &'a Option<Vec<T>>,
    path: &'p Path,
) -> impl Iterator<Item = (Path, &'a T)> + use<'a, 'p, T> {
    list.iter().flatten().enumerate().map(|(i, item)| (path.index(i), item))
}
