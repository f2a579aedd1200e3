//! The `audit.k8s.io/v1` Policy. The first rule that matches a request decides how much of it is recorded.

use std::path::Path;

use anyhow::{Context as _, ensure};
use apiserver_model::http::info::RequestInfo;
use apiserver_model::user::User;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum Level {
    None,
    Metadata,
    Request,
    RequestResponse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Stage {
    RequestReceived,
    ResponseStarted,
    ResponseComplete,
    Panic,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Policy {
    #[serde(rename = "apiVersion")]
    _api_version: IgnoredAny,
    #[serde(rename = "kind")]
    _kind: IgnoredAny,
    #[serde(default, rename = "metadata")]
    _metadata: IgnoredAny,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    level: Level,
    #[serde(default)]
    users: Vec<String>,
    #[serde(default)]
    user_groups: Vec<String>,
    #[serde(default)]
    verbs: Vec<String>,
    #[serde(default)]
    resources: Vec<Resources>,
    #[serde(default)]
    namespaces: Vec<String>,
    #[serde(default, rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Resources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

/// How much of one request is recorded.
#[derive(Debug, PartialEq, Eq)]
pub struct AuditScope {
    pub level: Level,
    pub omitted: Vec<Stage>,
    pub omits_managed_fields: bool,
}

impl Policy {
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let policy: Self = daemon::config::load(path, "audit.k8s.io/v1", "Policy")?;
        ensure!(!policy.rules.is_empty(), "{}: the audit policy has no rules", path.display());
        for (nth, rule) in policy.rules.iter().enumerate() {
            let is_mixed = rule.names_resources() && !rule.non_resource_urls.is_empty();
            ensure!(!is_mixed, "{}: rules[{nth}] cannot apply to both resources and nonResourceURLs", path.display());
            rule.validate().with_context(|| format!("{}: rules[{nth}]", path.display()))?;
        }
        Ok(policy)
    }

    pub fn scope(&self, user: &User, info: &RequestInfo) -> Option<AuditScope> {
        let rule = self.rules.iter().find(|rule| rule.matches(user, info)).filter(|rule| rule.level != Level::None)?;
        Some(AuditScope {
            level: rule.level,
            omitted: [&self.omit_stages[..], &rule.omit_stages].concat(),
            omits_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        })
    }
}

/// Returns whether any entry matches. An empty list matches everything.
fn matches_any(list: &[String], matches: impl Fn(&str) -> bool) -> bool {
    list.is_empty() || list.iter().any(|entry| matches(entry))
}

impl Rule {
    /// Rejects a rule that can never match, because requests would silently go unaudited.
    fn validate(&self) -> anyhow::Result<()> {
        for url in self.non_resource_urls.iter().filter(|url| *url != "*") {
            let begin = url.strip_suffix('*').unwrap_or(url);
            ensure!(
                begin.starts_with('/') && !begin.contains('*'),
                "non-resource URL {url:?} must begin with / and may contain * only at the end"
            );
        }
        for Resources { group, .. } in &self.resources {
            let is_name = group.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'));
            ensure!(is_name || group == "*", "{group:?} is not a valid API group name");
        }
        Ok(())
    }

    fn names_resources(&self) -> bool {
        !self.resources.is_empty() || !self.namespaces.is_empty()
    }

    fn matches(&self, user: &User, info: &RequestInfo) -> bool {
        let is_path = |url: &str| url.strip_suffix('*').map_or(url == info.path, |begin| info.path.starts_with(begin));
        let is_target = if self.names_resources() {
            info.is_resource
                && matches_any(&self.namespaces, |namespace| namespace == info.namespace)
                && (self.resources.is_empty() || self.resources.iter().any(|resources| resources.matches(info)))
        } else {
            matches_any(&self.non_resource_urls, |url| !info.is_resource && is_path(url))
        };
        is_target
            && matches_any(&self.users, |name| name == user.name)
            && matches_any(&self.user_groups, |group| user.in_group(group))
            && matches_any(&self.verbs, |verb| verb == info.verb)
    }
}

impl Resources {
    fn matches(&self, info: &RequestInfo) -> bool {
        let is_resource = |name: &str| match name.split_once('/') {
            None => name == "*" || name == info.resource && info.subresource.is_empty(),
            Some((resource, "*")) => resource == info.resource,
            Some((resource, sub)) => (resource == "*" || resource == info.resource) && sub == info.subresource,
        };
        (self.group == "*" || self.group == info.group)
            && matches_any(&self.resources, is_resource)
            && matches_any(&self.resource_names, |name| name == info.name)
    }
}

#[cfg(test)]
mod tests {
    use apiserver_model::http::query::Query;

    use super::*;

    #[test]
    fn the_first_rule_that_fits_decides() {
        let policy: Policy = daemon::config::yaml(
            "{apiVersion: x, kind: y, rules: [
              {level: None, users: [quiet]},
              {level: Metadata, nonResourceURLs: ['/health*']},
              {level: RequestResponse, resources: [{resources: [pods]}], namespaces: [a]},
              {level: Request, resources: [{resources: ['*/log', 'nodes/*']}, {group: apps}], verbs: [get]}]}",
        )
        .expect("a policy");
        let check = |user: &str, path: &str, expected: Option<Level>| {
            let info = RequestInfo::parse(&http::Method::GET, path, &Query::parse(""));
            let scope = policy.scope(&User { name: user.into(), ..User::default() }, &info);
            assert_eq!(scope.map(|scope| scope.level), expected, "{path}");
        };
        check("quiet", "/healthz", None);
        check("u", "/healthz", Some(Level::Metadata));
        check("u", "/version", None);
        check("u", "/api/v1/namespaces/a/pods/p", Some(Level::RequestResponse));
        check("u", "/api/v1/namespaces/b/pods/p", None);
        check("u", "/api/v1/namespaces/a/pods/p/log", Some(Level::Request));
        check("u", "/api/v1/nodes/n", Some(Level::Request));
        check("u", "/apis/apps/v1/namespaces/a/deployments/d", Some(Level::Request));
        check("u", "/apis/apps/v1/deployments", None);
    }

    #[test]
    fn a_rule_that_can_fit_nothing_is_refused() {
        let is_taken = |part: &str| {
            let rule: Rule = daemon::config::yaml(&format!("level: Metadata\n{part}")).expect("a rule");
            rule.validate().is_ok()
        };
        assert!(is_taken("nonResourceURLs: ['*', '/a*']") && is_taken("resources: [{group: ''}, {group: '*'}]"));
        for part in ["nonResourceURLs: [metrics]", "nonResourceURLs: ['/*/a']", "resources: [{group: apps/v1}]"] {
            assert!(!is_taken(part), "{part}");
        }
    }
}
