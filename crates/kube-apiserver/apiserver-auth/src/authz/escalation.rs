//! Prevents privilege escalation. Writing a role requires holding its rules, or the verb `escalate`. Writing a binding
//! requires holding the role's rules, or the verb `bind` on it.

use api::{ApiError, meta};
use apiserver_model::authz::Attributes;
use apiserver_model::blocking::run_blocking;
use apiserver_model::catalog::Kind;
use apiserver_model::user::{MASTERS, User};
use apiserver_request::request::Writer;
use k8s_openapi::api::rbac::v1::PolicyRule;
use serde::Deserialize as _;
use serde_json::Value;

use super::{Authorizer, rules};

const GROUP: &str = "rbac.authorization.k8s.io";
/// Limits on the single permissions that are compared, and on the missing ones that an error lists.
const MAX_COMPARED: usize = 100_000;
const MAX_REPORTED: usize = 1_000;
/// The limit on one string of a rule, because each single permission has its own copy.
const MAX_STRING_BYTES: usize = 1_024;
/// The limit on comparisons. Each permission may be compared with every string in the user's rules, and users can grant
/// themselves many.
const MAX_COMPARISONS: usize = 1_000_000_000;

pub fn check(
    authorizer: &Authorizer,
    kind: &Kind,
    writer: &Writer<'_>,
    old: Option<&Value>,
    object: &Value,
) -> Result<(), ApiError> {
    let user = writer.user;
    if kind.row.group != GROUP || user.in_group(MASTERS) || old.is_some_and(|old| grants_unchanged(old, object)) {
        return Ok(());
    }
    let namespace = meta::namespace(object);
    let resource = &*kind.row.plural;
    let wanted = match resource {
        "roles" | "clusterroles" => {
            let name = writer.request.map_or("", |request| &request.info.name);
            let attrs = Attributes::resource("escalate", GROUP, resource, namespace, name);
            if authorizer.decide(user, &attrs).allowed {
                return Ok(());
            }
            let aggregates = |role: &Value| role["aggregationRule"]["clusterRoleSelectors"].get(0).is_some();
            if (aggregates(object) || old.is_some_and(aggregates)) && !has_all_permissions(authorizer, user) {
                let why = "must have cluster-admin privileges to use the aggregationRule";
                return Err(ApiError::forbidden(kind.row.group_resource(), meta::name(object), why));
            }
            rules_of(object)
        }
        _ => {
            let kind = object["roleRef"]["kind"].as_str().unwrap_or_default();
            let name = object["roleRef"]["name"].as_str().unwrap_or_default();
            let roles = if kind == "ClusterRole" { "clusterroles" } else { "roles" };
            if authorizer.decide(user, &Attributes::resource("bind", GROUP, roles, namespace, name)).allowed {
                return Ok(());
            }
            let gr = api::status::GroupResource { group: GROUP, resource: roles };
            authorizer.role(kind, namespace, name).ok_or_else(|| ApiError::not_found(gr, name))?.to_vec()
        }
    };
    check_covered(user, &authorizer.rules_for(user, namespace), &wanted)
        .map_err(|why| ApiError::forbidden(kind.row.group_resource(), meta::name(object), &why))
}

fn check_covered(user: &User, owned: &[PolicyRule], wanted: &[PolicyRule]) -> Result<(), String> {
    let atoms = wanted.iter().map(rules::count_single_permissions).fold(0, usize::saturating_add);
    if atoms > MAX_COMPARED {
        return Err(format!("granting more than {MAX_COMPARED} permissions requires the verb escalate or bind"));
    }
    if wanted.iter().flat_map(rules::all_strings).any(|word| word.len() > MAX_STRING_BYTES) {
        return Err(format!(
            "granting rules with names longer than {MAX_STRING_BYTES} bytes requires the verb escalate or bind"
        ));
    }
    if atoms.saturating_mul(owned.iter().flat_map(rules::all_strings).count()) > MAX_COMPARISONS {
        return Err(
            "too many permissions to compare with the user's own: granting them requires the verb escalate or bind"
                .to_owned(),
        );
    }
    let missing = run_blocking(|| uncovered_rules(owned, wanted));
    if missing.is_empty() {
        return Ok(());
    }
    let groups = user.groups.iter().map(|g| format!("{g:?}")).collect::<Vec<_>>().join(" ");
    Err(format!(
        "user {:?} (groups=[{groups}]) is attempting to grant RBAC permissions not currently held:\n{}",
        user.name,
        missing.join("\n")
    ))
}

/// Returns whether the user has all permissions. An aggregation rule needs that, because it can select any present or
/// future role.
fn has_all_permissions(authorizer: &Authorizer, user: &User) -> bool {
    uncovered_rules(&authorizer.rules_for(user, ""), &rules::allow_all_rules()).is_empty()
}

/// Returns whether an update changes nothing that grants permissions. Owners and finalizers do not. Labels do, through
/// aggregation, and an annotation can turn off reconciliation.
fn grants_unchanged(old: &Value, new: &Value) -> bool {
    ["rules", "aggregationRule", "roleRef", "subjects"].iter().all(|field| old[field] == new[field])
        && meta::labels(old) == meta::labels(new)
        && meta::annotations(old) == meta::annotations(new)
}

fn rules_of(role: &Value) -> Vec<PolicyRule> {
    let rules = role["rules"].as_array().into_iter().flatten();
    rules.filter_map(|rule| PolicyRule::deserialize(rule).ok()).collect()
}

/// Formats the `wanted` rules that are not covered, merging those with the same target.
fn uncovered_rules(owned: &[PolicyRule], wanted: &[PolicyRule]) -> Vec<String> {
    let uncovered: Vec<PolicyRule> =
        wanted.iter().flat_map(rules::atoms).filter(|atom| !rules::covers(owned, atom)).take(MAX_REPORTED).collect();
    let mut joined: Vec<PolicyRule> = Vec::new();
    for atom in uncovered {
        let same = |r: &&mut PolicyRule| {
            (&r.api_groups, &r.resources, &r.resource_names, &r.non_resource_urls)
                == (&atom.api_groups, &atom.resources, &atom.resource_names, &atom.non_resource_urls)
        };
        match joined.iter_mut().find(same) {
            Some(rule) => rule.verbs.extend(atom.verbs),
            None => joined.push(atom),
        }
    }
    let mut words: Vec<String> = joined.iter().map(format_rule).collect();
    words.sort();
    words
}

/// Formats a rule as in `{APIGroups:[""], Resources:["pods"], Verbs:["get"]}`.
fn format_rule(rule: &PolicyRule) -> String {
    let list = |items: &[String]| items.iter().map(|i| format!("{i:?}")).collect::<Vec<_>>().join(" ");
    let lists = [
        ("NonResourceURLs", rule.non_resource_urls.as_deref().unwrap_or_default()),
        ("APIGroups", rule.api_groups.as_deref().unwrap_or_default()),
        ("Resources", rule.resources.as_deref().unwrap_or_default()),
        ("ResourceNames", rule.resource_names.as_deref().unwrap_or_default()),
        ("Verbs", rule.verbs.as_slice()),
    ];
    let parts =
        lists.iter().filter(|(_, items)| !items.is_empty()).map(|(name, items)| format!("{name}:[{}]", list(items)));
    format!("{{{}}}", parts.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn two_huge_roles_are_not_compared() {
        let names = vec!["a"; 40_000];
        let role = rules_of(&json!({"rules": [{"verbs": names, "apiGroups": [""], "resources": ["pods"]}]}));
        assert!(
            check_covered(&User::anonymous(), &role, &role).expect_err("too many").contains("permissions to compare")
        );
    }

    #[test]
    fn missing_permissions_are_listed() {
        let rules = |v: Value| rules_of(&json!({"rules": v}));
        let owned = rules(json!([{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]));
        let wanted = rules(json!([{"verbs": ["get", "list", "watch"], "apiGroups": [""], "resources": ["pods"]}]));
        assert_eq!(
            uncovered_rules(&owned, &wanted),
            [r#"{APIGroups:[""], Resources:["pods"], Verbs:["list" "watch"]}"#]
        );
        assert!(uncovered_rules(&wanted, &owned).is_empty());
        for (count, lines) in [(20, MAX_REPORTED + 1), (1000, 1)] {
            let names: Vec<String> = (0..count).map(|n| n.to_string()).collect();
            let many =
                rules(json!([{"verbs": ["get"], "apiGroups": names, "resources": names, "resourceNames": names}]));
            assert_eq!(check_covered(&User::anonymous(), &owned, &many).expect_err("not held").lines().count(), lines);
        }
    }
}
