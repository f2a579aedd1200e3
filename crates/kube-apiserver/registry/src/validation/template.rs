//! Pod templates of workloads.

use k8s_openapi::api::core::v1::{PodSpec, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::Value;

use super::{Error, ErrorList, Path, immutable, json, pod_annotations, pod_spec, selector, shown, spec, text};

pub fn template(t: &PodTemplateSpec, path: &Path, errs: &mut ErrorList) {
    let metadata = t.metadata.clone().unwrap_or_default();
    selector::labels(&metadata.labels, &path.child("labels"), errs);
    selector::annotations(&metadata.annotations, &path.child("annotations"), errs);

    let empty = PodSpec::default();
    let spec = t.spec.as_ref().unwrap_or(&empty);
    pod_annotations::annotations(&metadata.annotations, spec, &path.child("annotations"), errs);
    pod_annotations::check_mirror_pod(&metadata.annotations, spec, &path.child("annotations"), errs);
    pod_spec::pod_spec(spec, false, &path.child("spec"), errs);
    pod_annotations::check_profiles_match(&metadata.annotations, spec, &path.child("spec"), errs);
    if spec.ephemeral_containers.as_ref().is_some_and(|e| !e.is_empty()) {
        let detail = "ephemeral containers not allowed in pod template";
        errs.push(Error::forbidden(&path.child("spec").child("ephemeralContainers"), detail));
    }
}

/// The template's labels must match the selector, or the controller would create pods forever.
pub(crate) fn matches_selector(t: &PodTemplateSpec, selector: &LabelSelector, path: &Path, errs: &mut ErrorList) {
    let given = t.metadata.as_ref().and_then(|m| m.labels.as_ref());
    let labels = given.cloned().unwrap_or_default();
    if selector::is_empty(selector) || !selector::matches(selector, &labels) {
        let at = path.child("metadata").child("labels");
        errs.push(Error::invalid(&at, given.map_or(Value::Null, json), "`selector` does not match template `labels`"));
    }
}

/// The pods of a long-running workload must have `restartPolicy: Always` and no deadline.
pub fn check_long_running(t: &PodTemplateSpec, kind: &str, path: &Path, errs: &mut ErrorList) {
    let Some(spec) = &t.spec else { return };
    let policy = text(&spec.restart_policy);
    if policy != "Always" {
        errs.push(Error::not_supported(&path.child("spec").child("restartPolicy"), policy, &["Always"]));
    }
    if spec.active_deadline_seconds.is_some() {
        let at = path.child("spec").child("activeDeadlineSeconds");
        errs.push(Error::forbidden(&at, &format!("activeDeadlineSeconds in {kind} is not Supported")));
    }
}

/// Validates a workload's selector, and its template's labels against it. The labels are not compared with an invalid
/// selector.
pub fn workload(s: &LabelSelector, t: &PodTemplateSpec, kind: &str, errs: &mut ErrorList) {
    let (path, before) = (spec().child("selector"), errs.len());
    selector::label_selector(s, &path, errs);
    let malformed = errs.len() > before;
    match (unless_omitted(s), kind) {
        (None, "daemonset") => {}
        (None, _) => errs.push(Error::required(&path, "")),
        _ if selector::is_empty(s) => {
            return errs.push(Error::invalid_json(&path, "{}", &format!("empty selector is invalid for {kind}")));
        }
        (_, "deployment") if malformed => errs.push(shown::invalid(&path, s, "invalid label selector")),
        (_, "statefulset") if malformed => errs.push(shown::invalid(&path, s, "")),
        _ => {}
    }
    if !malformed {
        matches_selector(t, s, &spec().child("template"), errs);
    }
}

pub(crate) fn immutable_selector(new: &LabelSelector, old: &LabelSelector, errs: &mut ErrorList) {
    immutable(&unless_omitted(new), &unless_omitted(old), &spec().child("selector"), errs);
}

/// Returns `None` for an omitted selector. `strategy::zero_values` marks one that was sent as `{}` with an empty map of
/// labels.
fn unless_omitted(s: &LabelSelector) -> Option<&LabelSelector> {
    (*s != LabelSelector::default()).then_some(s)
}
