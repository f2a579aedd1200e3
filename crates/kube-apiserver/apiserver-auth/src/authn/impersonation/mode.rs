//! The impersonation modes (KEP-5284). A constrained mode needs two permissions: `impersonate:MODE` on the identity,
//! and `impersonate-on:MODE:VERB` on the target of the request. The legacy verb `impersonate` covers all requests.

use std::borrow::Cow;

use api::status::GroupResource;
use api::{ApiError, names};
use apiserver_model::authz::Attributes;
use apiserver_model::http::info::RequestInfo;
use apiserver_model::user::{MASTERS, User};

use super::parse_service_account;

const AUTHENTICATION: &str = "authentication.k8s.io";
/// From this many groups or extra values on, permission for the name `*` covers all of them, as upstream.
const WILDCARD_THRESHOLD: usize = 4;
/// Lists the keys of the requester's extras in the `associated-node` mode.
const ASSOCIATED_NODE_KEYS: &str = "authentication.kubernetes.io/associated-node-keys";

/// An authorization check, or an error that no permission can override.
pub type AuthorizationCheck = Result<Attributes, ApiError>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A ServiceAccount impersonates the node that its pod runs on.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    /// Impersonates a user that is neither a node nor a ServiceAccount.
    UserInfo,
    Unconstrained,
}

impl Mode {
    /// Returns the modes in which `user` could impersonate `wanted`, the narrowest first.
    pub fn applicable_modes(user: &User, wanted: &User) -> impl Iterator<Item = Self> + use<> {
        let is_bare = wanted.uid.is_empty() && wanted.groups.is_empty() && wanted.extra.is_empty();
        let (node, is_account) = (node_name(&wanted.name), parse_service_account(&wanted.name).is_some());
        let modes = [
            (Self::AssociatedNode, is_bare && node.is_some() && node == user.associated_node()),
            (Self::ArbitraryNode, is_bare && node.is_some()),
            (Self::ServiceAccount, is_bare && is_account),
            (Self::UserInfo, node.is_none() && !is_account),
            (Self::Unconstrained, true),
        ];
        modes.into_iter().filter_map(|(mode, applies)| applies.then_some(mode))
    }

    /// Returns the checks that must all pass: the request, then each part of the identity.
    pub fn required_checks(self, wanted: &User, info: &RequestInfo) -> Vec<AuthorizationCheck> {
        let Some(mode) = self.name() else {
            return self.identity_checks(wanted, "impersonate", "").into_iter().map(Ok).collect();
        };
        let request = Attributes { verb: format!("impersonate-on:{mode}:{}", info.verb), ..Attributes::from(info) };
        let parts = self.identity_checks(wanted, &format!("impersonate:{mode}"), AUTHENTICATION);
        std::iter::once(Ok(request)).chain(parts.into_iter().map(check_constrained)).collect()
    }

    /// Returns the checks that, if allowed, replace the steps about the same resource.
    pub fn wildcard_checks(self, wanted: &User) -> Vec<Attributes> {
        let Some(mode) = self.name() else { return Vec::new() };
        let all = |resource: &str, subresource: &str| Attributes {
            subresource: subresource.to_owned(),
            ..Attributes::resource(&format!("impersonate:{mode}"), AUTHENTICATION, resource, "", "*").in_version("v1")
        };
        let groups = (wanted.groups.len() >= WILDCARD_THRESHOLD).then(|| all("groups", ""));
        let extras = (wanted.extra.values().flatten().count() >= WILDCARD_THRESHOLD).then(|| all("userextras", "*"));
        groups.into_iter().chain(extras).collect()
    }

    /// Returns the requester as authorizers see it. Permission to impersonate one's own node holds for every node, so
    /// that mode hides the values of the extras.
    pub fn requester(self, user: &User) -> Cow<'_, User> {
        if self != Self::AssociatedNode {
            return Cow::Borrowed(user);
        }
        let keys = user.extra.keys().cloned().collect();
        Cow::Owned(User { extra: [(ASSOCIATED_NODE_KEYS.to_owned(), keys)].into(), ..user.clone() })
    }

    /// Returns the resulting user. The request gives only a node's name, so its group is added here.
    pub fn identity(self, mut wanted: User) -> User {
        if matches!(self, Self::AssociatedNode | Self::ArbitraryNode) {
            wanted.groups = vec!["system:nodes".to_owned()];
        }
        wanted
    }

    /// Returns the mode's label in metrics.
    pub fn label(self) -> &'static str {
        self.name().unwrap_or("legacy")
    }

    /// Returns the name of a constrained mode.
    pub fn name(self) -> Option<&'static str> {
        match self {
            Self::AssociatedNode => Some("associated-node"),
            Self::ArbitraryNode => Some("arbitrary-node"),
            Self::ServiceAccount => Some("serviceaccount"),
            Self::UserInfo => Some("user-info"),
            Self::Unconstrained => None,
        }
    }

    /// Returns one check for each part of the identity. `group` is the API group of the `users` and `groups` resources.
    fn identity_checks(self, wanted: &User, verb: &str, group: &str) -> Vec<Attributes> {
        let ask = |group: &str, resource: &str, name: &str| Attributes::resource(verb, group, resource, "", name);
        let mut checks = vec![match (self, node_name(&wanted.name), parse_service_account(&wanted.name)) {
            // The permission is for the requester's own node, whatever its name is.
            (Self::AssociatedNode, ..) => ask(group, "nodes", "*"),
            (Self::ArbitraryNode, Some(node), _) => ask(group, "nodes", node),
            (.., Some((namespace, name))) => Attributes::resource(verb, group, "serviceaccounts", namespace, name),
            _ => ask(group, "users", &wanted.name),
        }];
        checks.extend(wanted.groups.iter().map(|name| ask(group, "groups", name)));
        if !wanted.uid.is_empty() {
            checks.push(ask(AUTHENTICATION, "uids", &wanted.uid));
        }
        for (key, values) in &wanted.extra {
            let extra =
                |value: &String| Attributes { subresource: key.clone(), ..ask(AUTHENTICATION, "userextras", value) };
            checks.extend(values.iter().map(extra));
        }
        checks.into_iter().map(|part| part.in_version("v1")).collect()
    }
}

fn node_name(user: &str) -> Option<&str> {
    user.strip_prefix("system:node:").filter(|name| names::dns_1123_subdomain(name).is_empty())
}

/// Rejects identities that no constrained mode may impersonate.
fn check_constrained(part: Attributes) -> AuthorizationCheck {
    let what = match (part.resource.as_str(), part.name.as_str()) {
        ("groups", "") => "the empty string group",
        ("groups", MASTERS) => "the system:masters group",
        ("userextras", _) if !is_extra_key(&part.subresource) => "an invalid key in extra",
        ("userextras", "") => "the empty string value in extra",
        _ => return Ok(part),
    };
    let why = format!("impersonating {what} is not allowed");
    Err(ApiError::forbidden(GroupResource { group: &part.group, resource: &part.resource }, &part.name, &why))
}

/// Returns whether the key is a lowercase, domain-prefixed path.
fn is_extra_key(key: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "/-._~%!$&'()*+,;=:".contains(c);
    key.split_once('/').is_some_and(|(domain, path)| {
        names::dns_1123_subdomain(domain).is_empty() && !path.is_empty() && path.chars().all(is_plain)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_and_accounts_take_no_groups() {
        let check = |name: &str, groups: &[&str], expected: &[Mode]| {
            let groups = groups.iter().map(|group| (*group).to_owned()).collect();
            let wanted = User { name: name.to_owned(), groups, ..User::default() };
            assert_eq!(
                Vec::from_iter(Mode::applicable_modes(&User::default(), &wanted)),
                [expected, &[Mode::Unconstrained]].concat()
            );
        };
        check("system:node:n", &[], &[Mode::ArbitraryNode]);
        check("system:node:n", &["g"], &[]);
        check("system:serviceaccount:a:b", &[], &[Mode::ServiceAccount]);
        check("system:serviceaccount:a:b", &["g"], &[]);
        check("joe", &["g"], &[Mode::UserInfo]);
    }

    #[test]
    fn a_wildcard_covers_four_or_more_groups_or_extra_values() {
        let wildcards = |mode: Mode, groups: usize, values: usize| {
            let extra = [("a.io/k".to_owned(), vec!["v".to_owned(); values])].into();
            let wanted = User { groups: vec!["g".to_owned(); groups], extra, ..User::default() };
            Vec::from_iter(
                mode.wildcard_checks(&wanted).iter().map(|a| format!("{}/{} {}", a.resource, a.subresource, a.name)),
            )
        };
        assert_eq!(wildcards(Mode::UserInfo, 4, 3), ["groups/ *"]);
        assert_eq!(wildcards(Mode::UserInfo, 3, 4), ["userextras/* *"]);
        assert!(wildcards(Mode::Unconstrained, 4, 4).is_empty());
    }

    #[test]
    fn the_associated_node_mode_shows_only_the_keys_of_extras() {
        let user = User { extra: [("a.io/node".to_owned(), vec!["n".to_owned()])].into(), ..User::default() };
        let shown = Vec::from_iter(Mode::AssociatedNode.requester(&user).extra.clone());
        assert_eq!(shown, [(ASSOCIATED_NODE_KEYS.to_owned(), vec!["a.io/node".to_owned()])]);
        assert_eq!(*Mode::ArbitraryNode.requester(&user), user);
    }

    #[test]
    fn extras_that_are_refused() {
        for (key, value, expected) in
            [("a.io/k", "v", true), ("a.io/k", "", false), ("k", "v", false), ("a.io/K", "v", false)]
        {
            let wanted =
                User { name: "joe".into(), extra: [(key.into(), vec![value.into()])].into(), ..User::default() };
            let steps = Mode::UserInfo.required_checks(&wanted, &RequestInfo::default());
            assert_eq!(steps.iter().all(Result::is_ok), expected, "{key}={value}");
        }
    }
}
