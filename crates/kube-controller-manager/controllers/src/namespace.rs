//! Namespace deletion: reports the remaining content in conditions, and finalizes an empty namespace.
//!
//! Deleting the content needs discovery, so the controller manager does that and passes in the result.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition};

use crate::meta::{Meta, time};
use crate::plan::{Op, Plan};

const FINALIZER: &str = "kubernetes";

/// The result of one pass of deleting a namespace's content.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DeletionResult {
    pub discovery_error: Option<String>,
    pub delete_error: Option<String>,
    /// Remaining objects per `plural.group`.
    pub remaining: BTreeMap<String, usize>,
    /// Remaining objects per finalizer.
    pub finalizers: BTreeMap<String, usize>,
}

impl DeletionResult {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Whether this controller must finalize a terminating namespace. That includes one that had no finalizers when it was
/// deleted, because nothing else would remove it.
pub fn needs_finalizing(namespace: &Namespace) -> bool {
    namespace.deleting() && (has_kubernetes_finalizer(namespace) || !has_other_finalizers(namespace))
}

/// Reports the result in the status. If no content remains, removes the `kubernetes` finalizer.
pub fn plan(namespace: &Namespace, result: &DeletionResult, now: jiff::Timestamp) -> Plan {
    let mut plan = Plan::default();
    let mut copy = namespace.clone();
    let status = copy.status.get_or_insert_default();
    status.phase = Some("Terminating".into());
    let conditions = status.conditions.get_or_insert_default();
    for (kind, ok, problem) in condition_texts(result) {
        set_condition(conditions, kind, ok, problem, now);
    }
    // `finalize` writes no status. If other finalizers keep the namespace, update the status first, or it would stay
    // stale.
    if result.is_empty() && (copy.status == namespace.status || !has_other_finalizers(namespace)) {
        let spec = copy.spec.get_or_insert_default();
        spec.finalizers.get_or_insert_default().retain(|name| name != FINALIZER);
        plan.push(Op::update_subresource(&copy, "finalize"));
    } else if copy.status != namespace.status && has_kubernetes_finalizer(namespace) {
        // Without a finalizer, a status update would remove the namespace and leave its content behind.
        plan.push(Op::update_status(&copy));
    }
    plan
}

fn has_kubernetes_finalizer(namespace: &Namespace) -> bool {
    namespace.spec.iter().flat_map(|spec| spec.finalizers.iter().flatten()).any(|name| name == FINALIZER)
}

fn has_other_finalizers(namespace: &Namespace) -> bool {
    let mut in_spec = namespace.spec.iter().flat_map(|spec| spec.finalizers.iter().flatten());
    in_spec.any(|name| name != FINALIZER) || namespace.metadata.finalizers.as_ref().is_some_and(|all| !all.is_empty())
}

type Problem = (&'static str, String);

/// Returns for each condition its type, its reason and message on success, and those of the current problem, if any.
fn condition_texts(result: &DeletionResult) -> [(&'static str, (&'static str, &'static str), Option<Problem>); 5] {
    let remaining = describe_counts(&result.remaining, |kind, count| format!("{kind} has {count} resource instances"));
    let held = describe_counts(&result.finalizers, |name, count| format!("{name} in {count} resource instances"));
    [
        (
            "NamespaceDeletionDiscoveryFailure",
            ("ResourcesDiscovered", "All resources successfully discovered"),
            result.discovery_error.clone().map(|error| ("DiscoveryFailed", error)),
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            ("ParsedGroupVersions", "All legacy kube types successfully parsed"),
            None,
        ),
        (
            "NamespaceDeletionContentFailure",
            ("ContentDeleted", "All content successfully deleted, may be waiting on finalization"),
            result.delete_error.clone().map(|error| ("ContentDeletionFailed", error)),
        ),
        (
            "NamespaceContentRemaining",
            ("ContentRemoved", "All content successfully removed"),
            remaining.map(|text| ("SomeResourcesRemain", format!("Some resources are remaining: {text}"))),
        ),
        (
            "NamespaceFinalizersRemaining",
            ("ContentHasNoFinalizers", "All content-preserving finalizers finished"),
            held.map(|text| {
                ("SomeFinalizersRemain", format!("Some content in the namespace has finalizers remaining: {text}"))
            }),
        ),
    ]
}

fn describe_counts(counts: &BTreeMap<String, usize>, describe_one: impl Fn(&str, usize) -> String) -> Option<String> {
    let parts: Vec<String> = counts.iter().map(|(name, count)| describe_one(name, *count)).collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}

fn set_condition(
    conditions: &mut Vec<NamespaceCondition>,
    kind: &str,
    ok: (&'static str, &'static str),
    problem: Option<Problem>,
    now: jiff::Timestamp,
) {
    let (status, reason, message) = match problem {
        Some((reason, message)) => ("True", reason, message),
        None => ("False", ok.0, ok.1.to_owned()),
    };
    let old = conditions.iter_mut().find(|condition| condition.type_ == kind);
    let since = old.as_ref().filter(|old| old.status == status).and_then(|old| old.last_transition_time.clone());
    let condition = NamespaceCondition {
        type_: kind.into(),
        status: status.into(),
        reason: Some(reason.into()),
        message: Some(message),
        last_transition_time: Some(since.unwrap_or_else(|| time(now))),
    };
    match old {
        Some(old) => *old = condition,
        None => conditions.push(condition),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{at, line, object, status};

    #[test]
    fn remaining_content_is_reported_once_and_an_empty_namespace_is_finalized() {
        let run = |status: Value, result: &DeletionResult| {
            let namespace = json!({"metadata": {"name": "n"}, "spec": {"finalizers": [FINALIZER]}, "status": status});
            plan(&object(namespace), result, at(0))
        };
        let failed = Some("no".to_owned());
        for (result, reason) in [
            (DeletionResult { discovery_error: failed.clone(), ..DeletionResult::default() }, "DiscoveryFailed"),
            (DeletionResult { delete_error: failed, ..DeletionResult::default() }, "ContentDeletionFailed"),
            (
                DeletionResult { remaining: [("pods.".into(), 2)].into(), ..DeletionResult::default() },
                "SomeResourcesRemain",
            ),
            (
                DeletionResult { finalizers: [("x.io/f".into(), 1)].into(), ..DeletionResult::default() },
                "SomeFinalizersRemain",
            ),
        ] {
            let written = status(&run(Value::Null, &result)).expect("written");
            let problems = written["conditions"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|condition| condition["status"] == "True");
            assert_eq!(Vec::from_iter(problems.map(|problem| &problem["reason"])), [reason]);
            assert_eq!(run(written, &result).ops, []);
        }
        let last = run(Value::Null, &DeletionResult::default());
        assert_eq!(Vec::from_iter(last.ops.iter().map(line)), ["update namespaces/n/finalize"]);
    }

    #[test]
    fn a_namespace_with_other_finalizers_first_reports_that_it_is_empty() {
        for mut held in [
            json!({"metadata": {"name": "n", "finalizers": ["x.io/f"]}, "spec": {"finalizers": [FINALIZER]}}),
            json!({"metadata": {"name": "n"}, "spec": {"finalizers": [FINALIZER, "x.io/f"]}}),
        ] {
            let run = |held: &Value| plan(&object(held.clone()), &DeletionResult::default(), at(0));
            held["status"] = status(&run(&held)).expect("written");
            assert_eq!(line(&run(&held).ops[0]), "update namespaces/n/finalize");
        }
    }

    #[test]
    fn a_namespace_without_finalizers_is_not_written_until_it_is_empty() {
        let mut bare: Namespace = object(json!({"metadata": {"name": "n", "deletionTimestamp": time(at(0))}}));
        assert!(needs_finalizing(&bare));
        let full = DeletionResult { remaining: [("pods.".into(), 2)].into(), ..DeletionResult::default() };
        assert_eq!(plan(&bare, &full, at(0)).ops, []);
        assert_eq!(line(&plan(&bare, &DeletionResult::default(), at(0)).ops[0]), "update namespaces/n/finalize");
        bare.metadata.finalizers = Some(vec!["x.io/f".into()]);
        assert!(!needs_finalizing(&bare));
    }
}
