//! ClusterRole aggregation: gives a ClusterRole the rules of all ClusterRoles that its `aggregationRule` selects.

use std::sync::Arc;

use k8s_openapi::api::rbac::v1::ClusterRole;

use crate::meta::Meta;
use crate::plan::{Op, Plan};

pub fn plan(role: &ClusterRole, all: &[Arc<ClusterRole>]) -> Plan {
    let mut plan = Plan::default();
    if role.aggregation_rule.is_none() {
        return plan;
    }
    let mut all = Vec::from_iter(all.iter().map(Arc::as_ref));
    all.sort_by_key(|&part| part.name());
    let rules = api::rbac::aggregated_rules(role, &all);
    if role.rules.clone().unwrap_or_default() != rules {
        plan.push(Op::update(&ClusterRole { rules: Some(rules), ..role.clone() }));
    }
    plan
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{object, written};

    fn rules(verbs: &[&str]) -> Value {
        verbs.iter().map(|verb| json!({"verbs": [verb]})).collect()
    }

    #[test]
    fn aggregated_rules_are_deduplicated() {
        let role = |name: &str, part: &str, verbs: &[&str]| json!({"metadata": {"name": name, "labels": {"part": part}}, "rules": rules(verbs)});
        let check = |own: &[&str], is_aggregated: bool, expected: Option<&[&str]>| {
            let mut whole = role("whole", "yes", own);
            whole["aggregationRule"] =
                is_aggregated.then(|| json!({"clusterRoleSelectors": [{"matchLabels": {"part": "yes"}}]})).into();
            let all =
                [whole, role("b", "yes", &["list", "get"]), role("a", "yes", &["get"]), role("c", "no", &["delete"])];
            let all = all.map(|role| Arc::<ClusterRole>::new(object(role)));
            let written =
                expected.map(|verbs| Op::update(&ClusterRole { rules: object(rules(verbs)), ..(*all[0]).clone() }));
            assert_eq!(plan(&all[0], &all).ops.pop(), written);
        };
        check(&["escalate"], true, Some(&["get", "list"]));
        check(&["get", "list"], true, None);
        check(&["escalate"], false, None);
    }

    #[test]
    fn the_order_is_that_of_the_selectors() {
        let part = |name: &str| json!({"metadata": {"name": name, "labels": {"part": name}}, "rules": rules(&[name])});
        let selectors = ["b", "a"].map(|name| json!({"matchLabels": {"part": name}}));
        let whole = object(json!({"aggregationRule": {"clusterRoleSelectors": selectors}}));
        let parts = ["a", "b"].map(|name| Arc::<ClusterRole>::new(object(part(name))));
        assert_eq!(written::<Value>(&plan(&whole, &parts).ops[0])["rules"], rules(&["b", "a"]));
    }
}
