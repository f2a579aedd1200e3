//! The ABAC authorizer: a file with one JSON policy per line. A policy for a resource also covers its subresources.

use std::path::Path;

use anyhow::{Context as _, bail};
use apiserver_model::authz::Attributes;
use apiserver_model::config_file;
use apiserver_model::user::{AUTHENTICATED, User};
use k8s_openapi::api::rbac::v1::PolicyRule;
use serde::Deserialize;
use serde_json::{Map, Value};

const READ: [&str; 3] = ["get", "list", "watch"];

pub struct Policies(Vec<Policy>);

/// Unknown fields are errors, because ignoring a misspelled one can grant more than was intended.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Policy {
    user: String,
    group: String,
    readonly: bool,
    api_group: String,
    resource: String,
    namespace: String,
    non_resource_path: String,
}

impl Policies {
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let parsed =
            daemon::text::decode(&config_file::read(path)?).map_err(Into::into).and_then(|text| Self::parse(&text));
        parsed.with_context(|| format!("invalid --authorization-policy-file {}", path.display()))
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let lines = text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
        let policies = lines.map(|(line, number)| Policy::parse(line).with_context(|| format!("line {number}")));
        policies.collect::<anyhow::Result<_>>().map(Self)
    }

    pub fn allows(&self, user: &User, attrs: &Attributes) -> bool {
        self.0.iter().any(|policy| policy.matches_user(user) && policy.allows(attrs))
    }

    /// Returns the user's policies in a namespace, for a rules review.
    pub fn rules(&self, user: &User, namespace: &str) -> Vec<PolicyRule> {
        let mut rules = Vec::new();
        for policy in self.0.iter().filter(|policy| policy.matches_user(user) && matches(&policy.namespace, namespace))
        {
            let verbs = if policy.readonly { READ.map(str::to_owned).into() } else { vec!["*".to_owned()] };
            let (rule, one) = (PolicyRule { verbs, ..PolicyRule::default() }, |text: &str| Some(vec![text.to_owned()]));
            if !policy.resource.is_empty() {
                rules.push(PolicyRule {
                    api_groups: one(&policy.api_group),
                    resources: one(&policy.resource),
                    ..rule.clone()
                });
            }
            if !policy.non_resource_path.is_empty() {
                rules.push(PolicyRule { non_resource_urls: one(&policy.non_resource_path), ..rule });
            }
        }
        rules
    }
}

impl Policy {
    fn parse(line: &str) -> anyhow::Result<Self> {
        let mut fields: Map<String, Value> = serde_json::from_str(line)?;
        let [version, kind] = ["apiVersion", "kind"].map(|name| fields.remove(name).unwrap_or_default());
        let mut policy = match (version.as_str(), kind.as_str()) {
            (Some("abac.authorization.kubernetes.io/v1beta1"), Some("Policy")) => {
                Self::deserialize(fields.remove("spec").context("spec is required")?)?
            }
            (None | Some("abac.authorization.kubernetes.io/v0"), None | Some("Policy")) => {
                Self::deserialize(Value::Object(fields))?.unversioned()?
            }
            _ => bail!("expected kind Policy of abac.authorization.kubernetes.io/v1beta1"),
        };
        if policy.user == "*" || policy.group == "*" {
            (policy.user, policy.group) = (String::new(), AUTHENTICATED.to_owned());
        }
        Ok(policy)
    }

    /// In the unversioned format, an omitted field matches everything.
    fn unversioned(mut self) -> anyhow::Result<Self> {
        if !self.api_group.is_empty() || !self.non_resource_path.is_empty() {
            bail!("apiGroup and nonResourcePath require apiVersion abac.authorization.kubernetes.io/v1beta1");
        }
        if self.user.is_empty() && self.group.is_empty() {
            self.group.push('*');
        }
        if self.namespace.is_empty() && self.resource.is_empty() {
            self.non_resource_path.push('*');
        }
        for field in [&mut self.namespace, &mut self.resource, &mut self.api_group] {
            if field.is_empty() {
                field.push('*');
            }
        }
        Ok(self)
    }

    fn matches_user(&self, user: &User) -> bool {
        !(self.user.is_empty() && self.group.is_empty())
            && (self.user.is_empty() || self.user == user.name)
            && (self.group.is_empty() || user.in_group(&self.group))
    }

    fn allows(&self, attrs: &Attributes) -> bool {
        if self.readonly && !READ.contains(&attrs.verb.as_str()) {
            return false;
        }
        if attrs.is_resource {
            return matches(&self.namespace, &attrs.namespace)
                && matches(&self.resource, &attrs.resource)
                && matches(&self.api_group, &attrs.group);
        }
        let path = &self.non_resource_path;
        *path == attrs.path || path.ends_with('*') && attrs.path.starts_with(path.trim_end_matches('*'))
    }
}

fn matches(pattern: &str, value: &str) -> bool {
    pattern == "*" || pattern == value
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versioned(spec: &str) -> String {
        format!(r#"{{"apiVersion": "abac.authorization.kubernetes.io/v1beta1", "kind": "Policy", "spec": {spec}}}"#)
    }

    #[test]
    fn a_policy_allows_only_what_it_names() {
        let ann = User { name: "ann".into(), ..User::default() }.authenticated();
        let [get, delete] = ["get", "delete"].map(|verb| Attributes::resource(verb, "", "pods", "n", "p"));
        let path = Attributes { verb: "get".into(), path: "/api/v1".into(), ..Attributes::default() };
        for (line, expected) in [
            (versioned(r#"{"user": "ann", "namespace": "n", "resource": "pods"}"#), [true, true, false]),
            (versioned(r#"{"user": "*", "namespace": "*", "resource": "*", "readonly": true}"#), [true, false, false]),
            (versioned(r#"{"user": "ann", "group": "g", "namespace": "*", "resource": "*"}"#), [false; 3]),
            (versioned(r#"{"namespace": "*", "resource": "*"}"#), [false; 3]),
            (versioned(r#"{"user": "ann", "nonResourcePath": "/api*"}"#), [false, false, true]),
            (r#"{"readonly": true}"#.to_owned(), [true, false, true]),
            (r#"{"namespace": "other"}"#.to_owned(), [false; 3]),
        ] {
            let policies = Policies::parse(&format!("# comment\n\n{line}")).expect("valid");
            assert_eq!([&get, &delete, &path].map(|attrs| policies.allows(&ann, attrs)), expected, "{line}");
            assert!(!policies.allows(&User::anonymous(), &get), "{line}");
        }
    }

    #[test]
    fn a_mistake_does_not_become_a_wildcard() {
        for line in [r#"{"usr": "a"}"#, r#"{"spec": {"user": "a"}}"#, &versioned(r#"{"readOnly": true}"#), "[]"] {
            assert!(Policies::parse(line).is_err(), "{line}");
        }
    }
}
