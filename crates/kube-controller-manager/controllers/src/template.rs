//! Semantic equality of pod templates.
//!
//! The API keeps what a client wrote: one client omits `tty`, another writes `tty: false`, and both mean the same. A
//! rollback writes an earlier template back through another client, and must find the earlier ReplicaSet.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde_json::Value;

/// Booleans whose absence means false. For others (`automountServiceAccountToken`, `enableServiceLinks`, ...) absent
/// and false differ.
const FALSE_BY_DEFAULT: [&str; 7] = ["hostIPC", "hostNetwork", "hostPID", "readOnly", "stdin", "stdinOnce", "tty"];
/// Fields in which an empty selector matches everything, but an absent one matches nothing.
const SELECTORS: [&str; 2] = ["labelSelector", "namespaceSelector"];

pub fn same(a: &PodTemplateSpec, b: &PodTemplateSpec) -> bool {
    let canonical =
        |template: &PodTemplateSpec| canonical(codec::to_value(template).expect("a template has string keys only"));
    a == b || (!clearly_differ(a, b) && canonical(a) == canonical(b))
}

/// Detects the usual causes of a rollout, a new image or annotation, without encoding the templates.
pub(crate) fn clearly_differ(a: &PodTemplateSpec, b: &PodTemplateSpec) -> bool {
    let [images, other_images] = [a, b].map(|it| it.spec.iter().flat_map(|spec| &spec.containers).map(|c| &c.image));
    let [annotations, others] = [a, b].map(|it| it.metadata.iter().flat_map(|meta| &meta.annotations).flatten());
    images.ne(other_images) || annotations.ne(others)
}

/// Removes values that are equivalent to absence: nulls, empty lists and objects, and [`FALSE_BY_DEFAULT`] booleans
/// that are false.
pub fn canonical(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().map(|(name, value)| (name, canonical(value)));
            Value::Object(fields.filter(|(name, value)| is_significant(name, value)).collect())
        }
        Value::Array(items) => Value::Array(items.into_iter().map(canonical).collect()),
        other => other,
    }
}

fn is_significant(name: &str, value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(false) => !FALSE_BY_DEFAULT.contains(&name),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty() || SELECTORS.contains(&name),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(a: Value, b: Value, expected: bool) {
        let template = |spec: Value| {
            let mut spec = spec;
            spec["containers"] = json!([{"name": "c"}]);
            serde_json::from_value::<PodTemplateSpec>(json!({"spec": spec})).expect("a template")
        };
        assert_eq!(same(&template(a.clone()), &template(b.clone())), expected, "{a} {b}");
    }

    #[test]
    fn the_quick_comparison_agrees_with_the_canonical_form() {
        let annotated = [json!(null), json!({}), json!({"a": ""})].map(|all| json!({"metadata": {"annotations": all}}));
        let images =
            [json!(null), json!(""), json!("a")].map(|image| json!({"spec": {"containers": [{"image": image}]}}));
        let all = [annotated, images].concat();
        let typed = |value: &Value| serde_json::from_value::<PodTemplateSpec>(value.clone()).expect("a template");
        for a in &all {
            for b in &all {
                assert_eq!(same(&typed(a), &typed(b)), canonical(a.clone()) == canonical(b.clone()), "{a} {b}");
            }
        }
    }

    #[test]
    fn absent_and_empty_values_are_equal() {
        check(json!({"hostNetwork": false, "volumes": [], "securityContext": {}}), json!({}), true);
        check(json!({"hostNetwork": true}), json!({}), false);
        check(json!({"automountServiceAccountToken": false}), json!({}), false);
        check(json!({"nodeSelector": {"a": ""}}), json!({}), false);
    }

    #[test]
    fn an_empty_selector_is_significant() {
        let spread = |constraint: Value| json!({"topologySpreadConstraints": [constraint]});
        check(spread(json!({"labelSelector": {}})), spread(json!({})), false);
    }
}
