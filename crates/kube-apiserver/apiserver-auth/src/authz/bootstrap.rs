//! The roles and bindings that every cluster starts with, read from `data/bootstrap-policy.txt`.

use std::collections::BTreeMap;

use features::{Features, Gate};
use k8s_openapi::api::rbac::v1::{
    AggregationRule, ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding, RoleRef, Subject,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};

const POLICY: &str = include_str!("../../data/bootstrap-policy.txt");

pub const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
const LABEL: &str = "kubernetes.io/bootstrapping";
const API_GROUP: &str = "rbac.authorization.k8s.io";
const READ: &str = "get,list,watch";
const WRITE: &str = "create,delete,deletecollection,patch,update";
const READ_WRITE: &str = "create,delete,deletecollection,get,list,patch,update,watch";

#[derive(Debug, Default)]
pub struct Policy {
    pub cluster_roles: Vec<ClusterRole>,
    pub cluster_role_bindings: Vec<ClusterRoleBinding>,
    pub roles: Vec<Role>,
    pub role_bindings: Vec<RoleBinding>,
}

/// The role to which the following lines of the policy file add rules.
enum CurrentRole {
    None,
    Cluster,
    Namespaced,
    /// A role whose gate is off.
    Skipped,
}

/// Returns the built-in policy, without the roles, bindings and rules whose gates are off.
pub fn policy(features: Features) -> Policy {
    parse(POLICY, features)
}

fn parse(text: &str, features: Features) -> Policy {
    let mut policy = Policy::default();
    let mut target = CurrentRole::None;
    for line in text.lines().filter(|l| !l.trim().is_empty() && !l.starts_with('#')) {
        let (line, gate) = line.split_once(" if ").map_or((line, None), |(line, gate)| (line, Some(gate)));
        let is_on = |name| features.is_on(Gate::named(name).expect("the built-in policy is parsed by a test"));
        if !gate.is_none_or(is_on) {
            target = if line.starts_with(' ') { target } else { CurrentRole::Skipped };
            continue;
        }
        let words: Vec<&str> = line.split_whitespace().collect();
        if line.starts_with(' ') {
            let rules = match target {
                CurrentRole::Cluster => policy.cluster_roles.last_mut().map(|r| &mut r.rules),
                CurrentRole::Namespaced => policy.roles.last_mut().map(|r| &mut r.rules),
                CurrentRole::None => None,
                CurrentRole::Skipped => continue,
            };
            rules.expect("a rule stands below a role").get_or_insert_default().push(rule(&words));
            continue;
        }
        target = policy.add_role_or_binding(&words);
    }
    policy
}

impl Policy {
    fn add_role_or_binding(&mut self, words: &[&str]) -> CurrentRole {
        match words {
            ["role", name, aggregates @ ..] => {
                self.cluster_roles.push(cluster_role(name, aggregates));
                CurrentRole::Cluster
            }
            ["aggregate", name, selector, aggregates @ ..] => {
                let aggregation_rule =
                    AggregationRule { cluster_role_selectors: Some(vec![aggregation_selector(selector)]) };
                let role = cluster_role(name, aggregates);
                self.cluster_roles.push(ClusterRole { aggregation_rule: Some(aggregation_rule), ..role });
                CurrentRole::None
            }
            ["controller", name] => {
                let role = format!("system:controller:{name}");
                let account = format!("sa:kube-system/{name}");
                self.cluster_roles.push(cluster_role(&role, &[]));
                self.cluster_role_bindings.push(cluster_binding(&role, &role, &[&account]));
                CurrentRole::Cluster
            }
            ["bind", role, subjects @ ..] => {
                self.cluster_role_bindings.push(cluster_binding(role, role, subjects));
                CurrentRole::None
            }
            ["bindonce", name, role, subjects @ ..] => {
                let mut binding = cluster_binding(name, role, subjects);
                binding.metadata.annotations = Some([(AUTOUPDATE.to_owned(), "false".to_owned())].into());
                self.cluster_role_bindings.push(binding);
                CurrentRole::None
            }
            ["nsrole", namespace, name] => {
                self.roles.push(Role { metadata: metadata(name, Some(namespace)), rules: None });
                CurrentRole::Namespaced
            }
            ["nsbind", namespace, name, given @ ..] => {
                self.role_bindings.push(RoleBinding {
                    metadata: metadata(name, Some(namespace)),
                    role_ref: role_ref("Role", name),
                    subjects: Some(subjects(given)),
                });
                CurrentRole::None
            }
            other => unreachable!("the built-in policy is parsed by a test: {other:?}"),
        }
    }
}

fn cluster_role(name: &str, aggregates: &[&str]) -> ClusterRole {
    let mut metadata = metadata(name, None);
    let labels = metadata.labels.get_or_insert_default();
    for aggregate in aggregates {
        labels.insert(format!("{API_GROUP}/{aggregate}"), "true".to_owned());
    }
    ClusterRole { metadata, rules: None, aggregation_rule: None }
}

fn cluster_binding(name: &str, role: &str, given: &[&str]) -> ClusterRoleBinding {
    ClusterRoleBinding {
        metadata: metadata(name, None),
        role_ref: role_ref("ClusterRole", role),
        subjects: Some(subjects(given)).filter(|subjects| !subjects.is_empty()),
    }
}

fn role_ref(kind: &str, name: &str) -> RoleRef {
    RoleRef { api_group: Some(API_GROUP.to_owned()), kind: kind.to_owned(), name: name.to_owned() }
}

fn metadata(name: &str, namespace: Option<&str>) -> ObjectMeta {
    ObjectMeta {
        name: Some(name.to_owned()),
        namespace: namespace.map(str::to_owned),
        labels: Some(BTreeMap::from([(LABEL.to_owned(), "rbac-defaults".to_owned())])),
        annotations: Some(BTreeMap::from([(AUTOUPDATE.to_owned(), "true".to_owned())])),
        ..ObjectMeta::default()
    }
}

fn aggregation_selector(aggregate: &str) -> LabelSelector {
    let labels = BTreeMap::from([(format!("{API_GROUP}/{aggregate}"), "true".to_owned())]);
    LabelSelector { match_labels: Some(labels), match_expressions: None }
}

fn subjects(given: &[&str]) -> Vec<Subject> {
    given.iter().map(|subject| self::subject(subject)).collect()
}

fn subject(given: &str) -> Subject {
    let (kind, name) = given.split_once(':').expect("a subject has a kind");
    let named = |kind: &str| Subject {
        api_group: Some(API_GROUP.to_owned()),
        kind: kind.to_owned(),
        name: name.to_owned(),
        namespace: None,
    };
    match kind {
        "user" => named("User"),
        "group" => named("Group"),
        _ => {
            let (namespace, name) = name.split_once('/').expect("a service account has a namespace");
            Subject {
                api_group: None,
                kind: "ServiceAccount".to_owned(),
                name: name.to_owned(),
                namespace: Some(namespace.to_owned()),
            }
        }
    }
}

fn rule(words: &[&str]) -> PolicyRule {
    let list = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
    let verbs = list(match words[0] {
        "R" => READ,
        "W" => WRITE,
        "RW" => READ_WRITE,
        verbs => verbs,
    });
    if words[1] == "url" {
        return PolicyRule { verbs, non_resource_urls: Some(list(words[2])), ..PolicyRule::default() };
    }
    let groups = words[1].split(',').map(|g| if g == "core" { String::new() } else { g.to_owned() });
    PolicyRule {
        verbs,
        api_groups: Some(groups.collect()),
        resources: Some(list(words[2])),
        resource_names: words.get(3).map(|names| list(names)),
        non_resource_urls: None,
    }
}

#[cfg(test)]
mod tests {
    use apiserver_model::authz::Attributes;

    use super::*;
    use crate::authz::rules;

    #[test]
    fn the_built_in_policy_is_complete() {
        let policy = policy(Features::DEFAULT);
        let find = |name: &str| policy.cluster_roles.iter().find(|r| r.metadata.name.as_deref() == Some(name));
        for name in ["cluster-admin", "admin", "edit", "view", "system:node", "system:controller:job-controller"] {
            assert!(find(name).is_some(), "{name}");
        }
        for role in &policy.cluster_roles {
            let name = role.metadata.name.as_deref().unwrap_or_default();
            assert!(role.rules.is_some() != role.aggregation_rule.is_some(), "{name} has rules or gathers them");
        }
        for binding in &policy.cluster_role_bindings {
            assert!(find(&binding.role_ref.name).is_some(), "{} binds a role", binding.role_ref.name);
        }
    }

    fn holders(verb: &str, group: &str, resource: &str) -> Vec<String> {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let attrs =
            Attributes { subresource: subresource.into(), ..Attributes::resource(verb, group, resource, "", "") };
        let holds = |role: &ClusterRole| role.rules.iter().flatten().any(|rule| rules::allows(rule, &attrs));
        policy(Features::DEFAULT)
            .cluster_roles
            .into_iter()
            .filter(holds)
            .filter_map(|role| role.metadata.name)
            .collect()
    }

    #[test]
    fn controllers_that_read_all_secrets() {
        for verb in ["get", "list"] {
            let holders = holders(verb, "", "secrets");
            let controllers: Vec<_> =
                holders.iter().filter_map(|name| name.strip_prefix("system:controller:")).collect();
            let of_all_kinds = ["generic-garbage-collector", "namespace-controller", "resourcequota-controller"];
            assert!(controllers.iter().all(|name| of_all_kinds.contains(name)), "{verb}: {controllers:?}");
        }
    }

    #[test]
    fn the_scheduler_allocates_devices() {
        for (verb, group, resource) in [
            ("create", "resource.k8s.io", "resourceclaims"),
            ("delete", "resource.k8s.io", "resourceclaims"),
            ("update", "resource.k8s.io", "resourceclaims/binding"),
            ("update", "", "pods/finalizers"),
        ] {
            assert!(holders(verb, group, resource).contains(&"system:kube-scheduler".to_owned()), "{verb} {resource}");
        }
    }

    #[test]
    fn the_scheduler_may_stand_in_coordinated_leader_elections() {
        let holders = holders("delete", "coordination.k8s.io", "leasecandidates");
        assert!(holders.contains(&"system:kube-scheduler".to_owned()));
    }

    #[test]
    fn rules_parse_from_the_policy_file() {
        let rule = rule(&["R", "core,apps", "pods,pods/log", "a"]);
        assert_eq!(rule.verbs, ["get", "list", "watch"]);
        assert_eq!(rule.api_groups, Some(vec![String::new(), "apps".to_owned()]));
        assert_eq!(rule.resource_names, Some(vec!["a".to_owned()]));
    }
}
