//! Validates the selectors and the metadata of access reviews.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelectorRequirement;
use serde::Deserialize as _;
use serde_json::Value;

use super::{Error, ErrorList, Path, metadata, required, selector};

pub fn access_review(review: &Value, errs: &mut ErrorList) {
    for field in ["fieldSelector", "labelSelector"] {
        if let Some(given) = review["spec"]["resourceAttributes"].get(field) {
            selector_attributes(given, field, errs);
        }
    }
    let is_local = review["kind"] == "LocalSubjectAccessReview";
    let is_ignored =
        |field: &str| matches!(field, "managedFields" | "creationTimestamp") || (is_local && field == "namespace");
    if review["metadata"].as_object().is_some_and(|given| !given.keys().all(|field| is_ignored(field))) {
        let detail = if is_local { "must be empty except for namespace" } else { "must be empty" };
        errs.push(Error::invalid(&metadata(), review["metadata"].clone(), detail));
    }
}

/// Returns the evaluation error for selectors with an unknown operator.
pub fn ignored_selectors(review: &Value) -> Option<String> {
    let is_known = |of: &Value| matches!(of["operator"].as_str(), Some("In" | "NotIn" | "Exists" | "DoesNotExist"));
    let message = |field: &str| {
        let list = review["spec"]["resourceAttributes"][field]["requirements"].as_array()?;
        let how = if list.iter().any(is_known) { "partially ignored" } else { "ignored" };
        (!list.iter().all(is_known)).then(|| format!("spec.resourceAttributes.{field} {how} due to parse error"))
    };
    ["fieldSelector", "labelSelector"].into_iter().filter_map(message).reduce(|a, b| format!("{a}; {b}"))
}

fn selector_attributes(given: &Value, field: &str, errs: &mut ErrorList) {
    let path = Path::new("spec.resourceAttributes").child(field);
    let list = Vec::<LabelSelectorRequirement>::deserialize(&given["requirements"]).unwrap_or_default();
    match given["rawSelector"].as_str() {
        Some(raw) if !list.is_empty() => {
            errs.push(Error::invalid(
                &path.child("rawSelector"),
                raw,
                "may not specified at the same time as requirements",
            ));
        }
        None if list.is_empty() => {
            let detail = format!("when {path} is specified, requirements or rawSelector is required");
            errs.push(Error::required(&path.child("requirements"), &detail));
        }
        _ => {}
    }
    for (i, r) in list.iter().enumerate() {
        let path = path.child("requirements").index(i);
        if field == "fieldSelector" {
            required(&r.key, &path.child("key"), errs);
            selector::operator_values(&r.operator, r.values.as_deref().unwrap_or_default(), &path, errs);
            continue;
        }
        // Unknown operators are not errors, because a newer client may send some.
        let mut found = ErrorList::new();
        selector::expression(r, &path, &mut found);
        errs.extend(found.iter().filter(|error| error.path != path.child("operator")).cloned().collect());
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(selector: &Value, expected: &[&str]) {
        let mut errs = ErrorList::new();
        access_review(&json!({"spec": {"resourceAttributes": {"labelSelector": selector}}}), &mut errs);
        assert_eq!(Vec::from_iter(errs.iter().filter_map(|error| error.path.as_str().rsplit('.').next())), expected);
    }

    #[test]
    fn selectors() {
        check(&json!({}), &["requirements"]);
        check(&json!({"requirements": [{"key": "a", "operator": "Near"}]}), &[]);
        check(
            &json!({"rawSelector": "a", "requirements": [{"key": "a", "operator": "In"}]}),
            &["rawSelector", "values"],
        );
    }

    #[test]
    fn an_unknown_operator_is_reported() {
        let message = |operator: &str| {
            let selector = json!({"requirements": [{"key": "a", "operator": operator}]});
            ignored_selectors(&json!({"spec": {"resourceAttributes": {"labelSelector": selector}}}))
        };
        assert_eq!(message("Exists"), None);
        assert_eq!(
            message("Near").as_deref(),
            Some("spec.resourceAttributes.labelSelector ignored due to parse error")
        );
    }

    #[test]
    fn only_a_local_review_has_metadata_and_that_is_its_namespace() {
        let is_taken = |kind: &str, metadata: Value| {
            let mut errs = ErrorList::new();
            access_review(&json!({"kind": kind, "metadata": metadata}), &mut errs);
            errs.is_empty()
        };
        assert!(is_taken("LocalSubjectAccessReview", json!({"namespace": "a"})));
        assert!(!is_taken("SubjectAccessReview", json!({"labels": {"a": "b"}})));
    }
}
