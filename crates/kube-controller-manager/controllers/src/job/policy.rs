//! Evaluates a Job's `podFailurePolicy` (KEP-3329) and `successPolicy` (KEP-3998).

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::{
    PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule, SuccessPolicy, SuccessPolicyRule,
};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

use super::{indexes, to_i32};
use crate::meta::Meta;
use crate::metrics::{JOB_POLICY, Sample};
use crate::pods;

/// The action for a failed pod.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FailureAction {
    Count,
    Ignore,
    FailIndex,
    /// Fail the Job with this message.
    FailJob(String),
}

/// Returns the action of the first rule that matches the pod.
pub(super) fn failure_action(policy: Option<&PodFailurePolicy>, pod: &Pod) -> FailureAction {
    if !pods::is_failed(pod) {
        return FailureAction::Count;
    }
    let rules = policy.into_iter().flat_map(|policy| policy.rules.iter().enumerate());
    let matching = rules.filter_map(|(at, rule)| Some((at, rule, match_rule(rule, pod)?))).next();
    let Some((at, rule, why)) = matching else { return FailureAction::Count };
    match rule.action.as_str() {
        "Ignore" => FailureAction::Ignore,
        "FailIndex" => FailureAction::FailIndex,
        "FailJob" => FailureAction::FailJob(format!("{why} matching FailJob rule at index {at}")),
        _ => FailureAction::Count,
    }
}

/// Returns a metric sample if a rule matches the failed pod.
pub(super) fn policy_sample(policy: Option<&PodFailurePolicy>, pod: &Pod) -> Option<Sample> {
    let rule = policy.filter(|_| pods::is_failed(pod))?.rules.iter().find(|rule| match_rule(rule, pod).is_some())?;
    Some(JOB_POLICY.of(1).with("action", &rule.action))
}

fn match_rule(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    let (namespace, name) = (pod.namespace(), pod.name());
    if let Some(wanted) = &rule.on_exit_codes {
        let (container, code) = matching_exit_code(wanted, pod)?;
        return Some(format!("Container {container} for pod {namespace}/{name} failed with exit code {code}"));
    }
    let known = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let mut met = known.filter(|condition| {
        let wanted = rule.on_pod_conditions.iter().flatten();
        wanted.clone().any(|pattern| {
            pattern.type_ == condition.type_ && pattern.status.as_deref().unwrap_or("True") == condition.status
        })
    });
    met.next().map(|condition| format!("Pod {namespace}/{name} has condition {}", condition.type_))
}

fn matching_exit_code<'p>(wanted: &PodFailurePolicyOnExitCodesRequirement, pod: &'p Pod) -> Option<(&'p str, i32)> {
    let status = pod.status.as_ref()?;
    let all = status.container_statuses.iter().flatten().chain(status.init_container_statuses.iter().flatten());
    let code = |container: &ContainerStatus| Some(container.state.as_ref()?.terminated.as_ref()?.exit_code);
    let mut fitting = all.filter_map(|container| {
        let code = code(container).filter(|code| *code != 0)?;
        let named = wanted.container_name.as_ref().is_none_or(|name| *name == container.name);
        let listed = wanted.values.contains(&code) == (wanted.operator == "In");
        (named && listed).then_some((container.name.as_str(), code))
    });
    fitting.next()
}

/// Returns the position of the first rule that the succeeded indexes satisfy.
pub(super) fn fulfilled(policy: &SuccessPolicy, succeeded: &BTreeSet<i32>) -> Option<usize> {
    policy.rules.iter().position(|rule| is_fulfilled(rule, succeeded))
}

fn is_fulfilled(rule: &SuccessPolicyRule, succeeded: &BTreeSet<i32>) -> bool {
    match (rule.succeeded_count, rule.succeeded_indexes.as_deref().map(indexes::ranges)) {
        (Some(count), Some(named)) => to_i32(named.flat_map(|range| succeeded.range(range)).count()) >= count,
        (Some(count), None) => to_i32(succeeded.len()) >= count,
        (None, Some(named)) => named.flatten().all(|index| succeeded.contains(&index)),
        (None, None) => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::object;

    fn failed(code: i32, condition: &str) -> Pod {
        let terminated = json!({"terminated": {"exitCode": code}});
        let container = json!({"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": terminated});
        object(json!({"metadata": {"name": "p", "namespace": "ns"}, "status": {"phase": "Failed",
            "containerStatuses": [container], "conditions": [{"type": condition, "status": "True"}]}}))
    }

    #[test]
    fn the_first_rule_that_fits_decides() {
        let check = |rules: Value, pod: &Pod, expected: FailureAction| {
            let policy: PodFailurePolicy = object(json!({"rules": rules}));
            assert_eq!(failure_action(Some(&policy), pod), expected, "{rules}");
        };
        let codes = |action: &str, operator: &str, values: &[i32]| json!({"action": action, "onExitCodes": {"operator": operator, "values": values}});
        let ignored = json!({"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]});
        let why = "Container c for pod ns/p failed with exit code 3 matching FailJob rule at index 1";
        check(
            json!([ignored, codes("FailJob", "In", &[3])]),
            &failed(3, "Ready"),
            FailureAction::FailJob(why.to_owned()),
        );
        check(json!([ignored, codes("FailJob", "In", &[3])]), &failed(3, "DisruptionTarget"), FailureAction::Ignore);
        check(json!([codes("FailIndex", "NotIn", &[3])]), &failed(4, "Ready"), FailureAction::FailIndex);
        check(json!([codes("FailIndex", "NotIn", &[3])]), &failed(0, "Ready"), FailureAction::Count);
        let why = "Pod ns/p has condition Ready matching FailJob rule at index 0".to_owned();
        let ready = json!([{"action": "FailJob", "onPodConditions": [{"type": "Ready", "status": "True"}]}]);
        check(ready, &failed(1, "Ready"), FailureAction::FailJob(why));
    }

    #[test]
    fn a_success_policy_can_require_only_some_indexes() {
        let check = |rule: Value, expected: bool| {
            let succeeded = BTreeSet::from([0, 2, 5]);
            assert_eq!(is_fulfilled(&object(rule.clone()), &succeeded), expected, "{rule}");
        };
        check(json!({"succeededCount": 3}), true);
        check(json!({"succeededCount": 4}), false);
        check(json!({"succeededIndexes": "0,2"}), true);
        check(json!({"succeededIndexes": "0-2"}), false);
        check(json!({"succeededIndexes": "0-2", "succeededCount": 2}), true);
        check(json!({"succeededIndexes": "1-2", "succeededCount": 2}), false);
    }
}
