//! Whether one rule allows one request, and whether a set of rules covers another rule.

use apiserver_model::authz::Attributes;
use k8s_openapi::api::rbac::v1::PolicyRule;

const ALL: &str = "*";

pub fn allows(rule: &PolicyRule, attrs: &Attributes) -> bool {
    let verb = rule.verbs.iter().any(|v| v == ALL || *v == attrs.verb);
    if !verb {
        return false;
    }
    if !attrs.is_resource {
        return or_empty(rule.non_resource_urls.as_ref()).iter().any(|u| url_matches(u, &attrs.path));
    }
    let groups = or_empty(rule.api_groups.as_ref());
    groups.iter().any(|g| g == ALL || *g == attrs.group)
        && or_empty(rule.resources.as_ref()).iter().any(|r| resource_matches(r, &attrs.resource, &attrs.subresource))
        && name_matches(or_empty(rule.resource_names.as_ref()), &attrs.name)
}

pub fn allow_all_rules() -> [PolicyRule; 2] {
    let all = || vec![ALL.to_owned()];
    [
        PolicyRule { verbs: all(), api_groups: Some(all()), resources: Some(all()), ..PolicyRule::default() },
        PolicyRule { verbs: all(), non_resource_urls: Some(all()), ..PolicyRule::default() },
    ]
}

fn or_empty(list: Option<&Vec<String>>) -> &[String] {
    list.map_or(&[], Vec::as_slice)
}

fn name_matches(names: &[String], name: &str) -> bool {
    names.is_empty() || names.iter().any(|n| n == name)
}

/// Matches `*`, the resource joined with its subresource (`pods/log`), or a subresource of anything (`*/scale`).
///
/// The requested resource may itself contain `/`, as in an access review of `pods/exec` or a URL audience.
fn resource_matches(rule: &str, resource: &str, subresource: &str) -> bool {
    if rule == ALL {
        return true;
    }
    if subresource.is_empty() {
        return rule == resource;
    }
    let parent = rule.strip_suffix(subresource).and_then(|rest| rest.strip_suffix('/'));
    parent.is_some_and(|parent| parent == ALL || parent == resource)
}

fn url_matches(rule: &str, path: &str) -> bool {
    rule == ALL
        || rule == path
        || rule.strip_suffix('*').is_some_and(|prefix| path.starts_with(prefix.trim_end_matches('*')))
}

/// Splits a rule into rules of one verb, group, resource and name each.
pub fn atoms(rule: &PolicyRule) -> Vec<PolicyRule> {
    let one = |s: &str| Some(vec![s.to_owned()]);
    let mut out = Vec::new();
    let names: Vec<Option<Vec<String>>> = match or_empty(rule.resource_names.as_ref()) {
        [] => vec![None],
        names => names.iter().map(|n| one(n)).collect(),
    };
    for verb in &rule.verbs {
        for group in or_empty(rule.api_groups.as_ref()) {
            for resource in or_empty(rule.resources.as_ref()) {
                for name in &names {
                    out.push(PolicyRule {
                        verbs: vec![verb.clone()],
                        api_groups: one(group),
                        resources: one(resource),
                        resource_names: name.clone(),
                        non_resource_urls: None,
                    });
                }
            }
        }
        for url in or_empty(rule.non_resource_urls.as_ref()) {
            out.push(PolicyRule { verbs: vec![verb.clone()], non_resource_urls: one(url), ..PolicyRule::default() });
        }
    }
    out
}

/// Counts [`atoms`] without creating them. A rule of one kilobyte can expand to millions.
pub(crate) fn count_single_permissions(rule: &PolicyRule) -> usize {
    let length = |list: &Option<Vec<String>>| or_empty(list.as_ref()).len();
    let factors = [length(&rule.api_groups), length(&rule.resources), length(&rule.resource_names)];
    let places = factors.into_iter().map(|factor| factor.max(1)).fold(1, usize::saturating_mul);
    places.saturating_add(length(&rule.non_resource_urls)).saturating_mul(rule.verbs.len())
}

pub(crate) fn all_strings(rule: &PolicyRule) -> impl Iterator<Item = &String> {
    let lists = [&rule.api_groups, &rule.resources, &rule.resource_names, &rule.non_resource_urls];
    lists.into_iter().flatten().flatten().chain(&rule.verbs)
}

/// Whether one rule of `owned` covers `atom`, a rule with a single permission.
pub fn covers(owned: &[PolicyRule], atom: &PolicyRule) -> bool {
    owned.iter().any(|rule| {
        let within = |owned: &[String], wanted: &[String]| {
            owned.iter().any(|o| o == ALL) || wanted.iter().all(|w| owned.contains(w))
        };
        let urls = or_empty(atom.non_resource_urls.as_ref());
        if !urls.is_empty() {
            let owned = or_empty(rule.non_resource_urls.as_ref());
            return within(&rule.verbs, &atom.verbs) && urls.iter().all(|u| owned.iter().any(|o| url_matches(o, u)));
        }
        let resources = or_empty(atom.resources.as_ref());
        let names = or_empty(rule.resource_names.as_ref());
        let wanted_names = or_empty(atom.resource_names.as_ref());
        within(&rule.verbs, &atom.verbs)
            && within(or_empty(rule.api_groups.as_ref()), or_empty(atom.api_groups.as_ref()))
            && resources.iter().all(|r| covers_resource(or_empty(rule.resources.as_ref()), r))
            && (names.is_empty() || (!wanted_names.is_empty() && wanted_names.iter().all(|n| names.contains(n))))
    })
}

fn covers_resource(owned: &[String], wanted: &str) -> bool {
    owned.iter().any(|o| {
        o == ALL || o == wanted || wanted.split_once('/').is_some_and(|(_, sub)| o.strip_prefix("*/") == Some(sub))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(verbs: &str, groups: &str, resources: &str, names: &str) -> PolicyRule {
        let list = |s: &str| s.split(',').filter(|s| !s.is_empty()).map(str::to_owned).collect::<Vec<_>>();
        PolicyRule {
            verbs: list(verbs),
            api_groups: Some(groups.split(',').map(str::to_owned).collect()),
            resources: Some(list(resources)),
            resource_names: Some(list(names)),
            non_resource_urls: None,
        }
    }

    fn check(rule: &PolicyRule, verb: &str, group: &str, resource: &str, name: &str, expected: bool) {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let mut attrs = Attributes::resource(verb, group, resource, "ns", name);
        subresource.clone_into(&mut attrs.subresource);
        assert_eq!(allows(rule, &attrs), expected, "{rule:?} {attrs:?}");
    }

    #[test]
    fn resources() {
        let read = rule("get,list", "", "pods,*/scale", "");
        check(&read, "get", "", "pods", "a", true);
        check(&read, "get", "", "pods/log", "a", false);
        check(&read, "get", "", "services/scale", "a", true);
        check(&read, "delete", "", "pods", "a", false);
        check(&read, "get", "apps", "pods", "a", false);
        check(&rule("*", "*", "*", ""), "anything", "any", "where/at", "all", true);
        let named = rule("get", "", "secrets", "a");
        check(&named, "get", "", "secrets", "a", true);
        check(&named, "get", "", "secrets", "b", false);
        check(&named, "list", "", "secrets", "", false);
    }

    #[test]
    fn a_requested_resource_may_contain_a_slash() {
        for (rule, resource, subresource, expected) in [
            ("pods/exec", "pods/exec", "", true),
            ("api://registry", "api://registry", "", true),
            ("a/b/c", "a/b", "c", true),
            ("a/b/c", "a", "b/c", true),
            ("*/b/c", "a", "b/c", true),
            ("*/c", "a/b", "c", true),
            ("*/c", "a", "b/c", false),
            ("*/exec", "pods/exec", "", false),
            ("pods", "pods/exec", "", false),
            ("pods/*", "pods", "exec", false),
            ("pods/", "pods", "", false),
            ("podsexec", "pods", "exec", false),
        ] {
            assert_eq!(resource_matches(rule, resource, subresource), expected, "{rule} {resource} {subresource}");
        }
        let owned = ["api://registry".to_owned(), "*/b/c".to_owned()];
        let covered = ["api://registry", "a/b/c", "api://other", "a/c"].map(|wanted| covers_resource(&owned, wanted));
        assert_eq!(covered, [true, true, false, false]);
    }

    #[test]
    fn urls() {
        assert!(url_matches("/logs/**", "/logs/a"));
        let rule = PolicyRule {
            verbs: vec!["get".into()],
            non_resource_urls: Some(vec!["/healthz".into(), "/api/*".into()]),
            ..PolicyRule::default()
        };
        for (path, expected) in [("/healthz", true), ("/api/v1", true), ("/api", false), ("/metrics", false)] {
            let attrs = Attributes { verb: "get".into(), path: path.into(), ..Attributes::default() };
            assert_eq!(allows(&rule, &attrs), expected, "{path}");
        }
    }

    #[test]
    fn covering() {
        let owned = [rule("get,list", "", "pods", ""), rule("get", "", "secrets", "a"), rule("*", "apps", "*", "")];
        let check = |wanted: &PolicyRule, expected: bool| {
            assert_eq!(atoms(wanted).iter().all(|a| covers(&owned, a)), expected, "{wanted:?}");
        };
        check(&rule("list", "", "pods", "x"), true);
        check(&rule("get,watch", "", "pods", ""), false);
        check(&rule("get", "", "secrets", "a"), true);
        check(&rule("get", "", "secrets", ""), false);
        check(&rule("delete", "apps", "deployments/scale", ""), true);
        check(&rule("*", "*", "*", ""), false);
    }
}
