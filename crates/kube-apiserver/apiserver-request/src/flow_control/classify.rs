//! Assigns a request to the first FlowSchema that matches it, in order of precedence and then of name.

use std::hash::{Hash, Hasher};

use apiserver_model::http::info::RequestInfo;
use apiserver_model::user::User;
use k8s_openapi::api::flowcontrol::v1::{
    FlowSchema, NonResourcePolicyRule, PolicyRulesWithSubjects, ResourcePolicyRule, Subject,
};

/// A FlowSchema, prepared for matching.
#[derive(Debug)]
pub struct Schema {
    pub name: String,
    pub uid: String,
    pub level: String,
    precedence: i32,
    distinguisher: Distinguisher,
    rules: Vec<PolicyRulesWithSubjects>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Distinguisher {
    /// All requests of the FlowSchema form one flow.
    Nothing,
    User,
    Namespace,
}

/// Prepares the FlowSchemas and sorts them in matching order.
pub fn sorted_schemas(objects: Vec<FlowSchema>) -> Vec<Schema> {
    let mut schemas: Vec<Schema> = objects.into_iter().map(Schema::new).collect();
    schemas.sort_by(|a, b| (a.precedence, &a.name).cmp(&(b.precedence, &b.name)));
    schemas
}

impl Schema {
    fn new(object: FlowSchema) -> Self {
        let spec = object.spec;
        Self {
            name: object.metadata.name.unwrap_or_default(),
            uid: object.metadata.uid.unwrap_or_default(),
            level: spec.priority_level_configuration.name,
            precedence: spec.matching_precedence.unwrap_or_default(),
            distinguisher: match spec.distinguisher_method.as_ref().map(|method| method.type_.as_str()) {
                Some("ByUser") => Distinguisher::User,
                Some("ByNamespace") => Distinguisher::Namespace,
                _ => Distinguisher::Nothing,
            },
            rules: spec.rules.unwrap_or_default(),
        }
    }

    pub fn matches(&self, user: &User, info: &RequestInfo) -> bool {
        self.rules.iter().any(|rules| {
            rules.subjects.iter().any(|subject| subject_matches(subject, user))
                && if info.is_resource {
                    rules.resource_rules.iter().flatten().any(|rule| resource_rule_matches(rule, info))
                } else {
                    rules.non_resource_rules.iter().flatten().any(|rule| path_rule_matches(rule, info))
                }
        })
    }

    /// Returns the hash that identifies the request's flow within this FlowSchema.
    pub fn flow_hash(&self, user: &User, info: &RequestInfo) -> u64 {
        let distinguisher = match self.distinguisher {
            Distinguisher::Nothing => "",
            Distinguisher::User => &user.name,
            Distinguisher::Namespace => &info.namespace,
        };
        let mut hasher = std::hash::DefaultHasher::new();
        (&self.name, distinguisher).hash(&mut hasher);
        hasher.finish()
    }
}

fn subject_matches(subject: &Subject, user: &User) -> bool {
    let any = |name: &str, wanted: &str| name == "*" || name == wanted;
    match subject.kind.as_str() {
        "User" => subject.user.as_ref().is_some_and(|named| any(&named.name, &user.name)),
        "Group" => subject.group.as_ref().is_some_and(|named| named.name == "*" || user.in_group(&named.name)),
        "ServiceAccount" => subject.service_account.as_ref().is_some_and(|account| {
            let account_of = user.name.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
            account_of.is_some_and(|(namespace, name)| account.namespace == namespace && any(&account.name, name))
        }),
        _ => false,
    }
}

fn matches_any(list: &[String], wanted: &str) -> bool {
    list.iter().any(|item| item == "*" || item == wanted)
}

fn resource_rule_matches(rule: &ResourcePolicyRule, info: &RequestInfo) -> bool {
    let names = |item: &String| match item.split_once('/') {
        Some(parts) => parts == (&*info.resource, &*info.subresource),
        None => item == "*" || (info.subresource.is_empty() && *item == info.resource),
    };
    let place = match info.namespace.as_str() {
        "" => rule.cluster_scope == Some(true),
        namespace => matches_any(rule.namespaces.as_deref().unwrap_or_default(), namespace),
    };
    matches_any(&rule.verbs, &info.verb)
        && matches_any(&rule.api_groups, &info.group)
        && rule.resources.iter().any(names)
        && place
}

fn path_rule_matches(rule: &NonResourcePolicyRule, info: &RequestInfo) -> bool {
    let fits = |url: &String| match url.strip_suffix('*') {
        Some(prefix) => info.path.starts_with(prefix),
        None => info
            .path
            .strip_prefix(url)
            .is_some_and(|below| below.is_empty() || below.starts_with('/') || url.ends_with('/')),
    };
    matches_any(&rule.verbs, &info.verb) && rule.non_resource_urls.iter().any(fits)
}

#[cfg(test)]
mod tests {
    use apiserver_model::http::query::Query;
    use http::Method;

    use super::*;
    use crate::flow_control::defaults;

    fn user(name: &str, groups: &[&str]) -> User {
        User { name: name.to_owned(), groups: groups.iter().map(|g| (*g).to_owned()).collect(), ..User::default() }
    }

    #[test]
    fn requests_find_upstreams_schemas() {
        let objects = defaults::schemas().into_iter().map(|object| serde_json::from_value(object).expect("a schema"));
        let schemas = sorted_schemas(objects.collect());
        let check = |user: &User, method: Method, path: &str, expected: &str| {
            let info = RequestInfo::parse(&method, path, &Query::parse(""));
            let found = schemas.iter().find(|schema| schema.matches(user, &info)).map(|schema| schema.name.as_str());
            assert_eq!(found, Some(expected), "{} {path}", user.name);
        };
        let everybody = "system:authenticated";
        let admin = user("admin", &["system:masters", everybody]);
        check(&admin, Method::GET, "/api/v1/pods", "exempt");
        let node = user("system:node:a", &["system:nodes", everybody]);
        check(&node, Method::GET, "/api/v1/pods", "system-nodes");
        check(&node, Method::PATCH, "/api/v1/nodes/a/status", "system-node-high");
        let manager = user("system:kube-controller-manager", &[everybody]);
        let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager";
        check(&manager, Method::PUT, lease, "system-leader-election");
        check(&manager, Method::GET, "/api/v1/pods", "kube-controller-manager");
        let account = user("system:serviceaccount:default:a", &["system:serviceaccounts", everybody]);
        check(&account, Method::POST, "/api/v1/namespaces/default/pods", "service-accounts");
        check(&user("ann", &[everybody]), Method::GET, "/api/v1/pods", "global-default");
        check(&user("ann", &[everybody]), Method::GET, "/healthz", "probes");
        let ann = |namespace: &str| {
            let path = format!("/api/v1/namespaces/{namespace}/pods");
            RequestInfo::parse(&Method::GET, &path, &Query::parse(""))
        };
        let default = schemas.iter().find(|schema| schema.name == "global-default").expect("there");
        let ann_user = user("ann", &[everybody]);
        assert_eq!(
            default.flow_hash(&ann_user, &ann("a")),
            default.flow_hash(&ann_user, &ann("b")),
            "one flow for a user"
        );
        assert_ne!(default.flow_hash(&ann_user, &ann("a")), default.flow_hash(&user("bob", &[]), &ann("a")));
    }
}
