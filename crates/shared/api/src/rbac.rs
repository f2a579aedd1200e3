//! ClusterRole aggregation, which the API server and the controller manager must compute identically.

use std::collections::HashSet;

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};

use crate::selector::Selector;

/// Returns the deduplicated rules of all roles that an aggregated role selects. A selected role that is itself
/// aggregated (admin selects edit, which selects view) is expanded through its selectors. Using its current rules would
/// keep removed rules circulating in a cycle forever. `all` must be sorted by name.
pub fn aggregated_rules(role: &ClusterRole, all: &[&ClusterRole]) -> Vec<PolicyRule> {
    let (mut left, mut seen) = (vec![role], HashSet::new());
    let mut rules: Vec<PolicyRule> = Vec::new();
    while let Some(role) = left.pop() {
        if !seen.insert(&role.metadata.name) {
            continue;
        }
        if let Some(aggregation) = &role.aggregation_rule {
            for selector in aggregation.cluster_role_selectors.iter().flatten().rev() {
                let Ok(selector) = Selector::from_label_selector(Some(selector)) else { continue };
                left.extend(all.iter().rev().filter(|other| selector.matches_opt(other.metadata.labels.as_ref())));
            }
            continue;
        }
        for rule in role.rules.iter().flatten() {
            if !rules.contains(rule) {
                rules.push(rule.clone());
            }
        }
    }
    rules
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_ring_of_roles_holds_only_what_comes_from_outside() {
        let of_all = json!({"clusterRoleSelectors": [{}]});
        let roles = [("a", Some(&of_all)), ("b", Some(&of_all)), ("c", None), ("d", None)].map(|(name, of)| {
            let role = json!({"metadata": {"name": name}, "aggregationRule": of, "rules": [{"verbs": [name]}]});
            serde_json::from_value::<ClusterRole>(role).expect("a role")
        });
        assert_eq!(json!(aggregated_rules(&roles[0], &roles.each_ref())), json!([{"verbs": ["c"]}, {"verbs": ["d"]}]));
    }
}
