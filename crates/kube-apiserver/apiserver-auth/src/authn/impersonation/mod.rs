//! Impersonation through request headers. Every part of the impersonated identity is authorized.

mod mode;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Instant;

use api::{ApiError, names};
use apiserver_model::authz::{Attributes, Decision};
use apiserver_model::user::{ANONYMOUS, AUTHENTICATED, UNAUTHENTICATED, User, service_account_groups};
use apiserver_request::request::Request;
use http::HeaderMap;
use percent_encoding::percent_decode_str;

use self::mode::Mode;
use super::header_text;
use crate::authz::Authorizer;
use crate::metrics::AuthMetrics;

const USER: &str = "impersonate-user";
const UID: &str = "impersonate-uid";
const GROUP: &str = "impersonate-group";
const EXTRA: &str = "impersonate-extra-";
const SERVICE_ACCOUNT: &str = "system:serviceaccount:";

/// Returns the impersonated user, if any, and the constrained mode that allowed it, if any.
pub async fn apply(
    authorizer: &Authorizer,
    metrics: &AuthMetrics,
    request: &Request,
) -> Result<Option<(User, Option<&'static str>)>, ApiError> {
    let Some(wanted) = requested_user(&request.headers)? else { return Ok(None) };
    let (attempts, start) = (&metrics.impersonations, Instant::now());
    let mut denials = Vec::new();
    for mode in Mode::applicable_modes(&request.user, &wanted) {
        match Box::pin(authorize_mode(authorizer, metrics, request, mode, &wanted)).await {
            Ok(()) => {
                attempts.record(mode.label(), true, start);
                return Ok(Some((with_implied_groups(mode.identity(wanted)), mode.name())));
            }
            Err(error) => denials.push(error),
        }
    }
    attempts.record("", false, start);
    // Report the mode that passed the most checks, which is most likely the one that the user was meant to have.
    let furthest = denials.into_iter().min_by_key(|(passed, _)| Reverse(*passed));
    Err(furthest.expect("the unconstrained mode is always tried").1)
}

/// Authorizes one mode. A denial comes with the number of steps that passed.
async fn authorize_mode(
    authorizer: &Authorizer,
    metrics: &AuthMetrics,
    request: &Request,
    mode: Mode,
    wanted: &User,
) -> Result<(), (usize, ApiError)> {
    let requester = mode.requester(&request.user);
    let (mut wildcards, mut covered) = (mode.wildcard_checks(wanted), Vec::new());
    for (passed, step) in mode.required_checks(wanted, &request.info).into_iter().enumerate() {
        let asked = step.map_err(|error| (passed, error))?;
        // The verb keeps a request for a resource named `groups` apart from an impersonated group.
        let covers = |wildcard: &Attributes| (&wildcard.verb, &wildcard.resource) == (&asked.verb, &asked.resource);
        if let Some(wildcard) = wildcards.iter().position(covers).map(|at| wildcards.remove(at))
            && check(authorizer, metrics, mode, &requester, &wildcard).await.allowed
        {
            covered.push(wildcard);
        }
        if !covered.iter().any(covers) {
            let decision = check(authorizer, metrics, mode, &requester, &asked).await;
            decision.enforce(&request.user, &asked).map_err(|error| (passed, error))?;
        }
    }
    Ok(())
}

/// Runs and counts one authorization check.
async fn check(
    authorizer: &Authorizer,
    metrics: &AuthMetrics,
    mode: Mode,
    user: &User,
    asked: &Attributes,
) -> Decision {
    let start = Instant::now();
    let decision = authorizer.decide_async(user, asked).await;
    metrics.impersonation_checks.record(mode.label(), decision.allowed, start);
    decision
}

fn requested_user(headers: &HeaderMap) -> Result<Option<User>, ApiError> {
    let text = |name: &str| headers.get(name).map(header_text).unwrap_or_default();
    let groups = headers.get_all(GROUP).iter().map(header_text).collect();
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, value) in headers {
        if let Some(key) = name.as_str().strip_prefix(EXTRA) {
            let key = percent_decode_str(key).decode_utf8_lossy().into_owned();
            extra.entry(key).or_default().push(header_text(value));
        }
    }
    let user = User { name: text(USER), uid: text(UID), groups, extra };
    if user == User::default() {
        return Ok(None);
    }
    if user.name.is_empty() {
        return Err(ApiError::bad_request(format!("requested {} without impersonating a user name", go_syntax(&user))));
    }
    Ok(Some(user))
}

/// Formats a user as upstream's error message does.
fn go_syntax(User { name, uid, groups, extra }: &User) -> String {
    let braced =
        |items: Vec<String>| if items.is_empty() { "(nil)".to_owned() } else { format!("{{{}}}", items.join(", ")) };
    let list = |items: &[String]| format!("[]string{}", braced(items.iter().map(|item| format!("{item:?}")).collect()));
    let extra = braced(extra.iter().map(|(key, values)| format!("{key:?}:{}", list(values))).collect());
    format!(
        "&user.DefaultInfo{{Name:{name:?}, UID:{uid:?}, Groups:{}, Extra:map[string][]string{extra}}}",
        list(groups)
    )
}

/// Returns the namespace and name of a ServiceAccount user.
fn parse_service_account(user: &str) -> Option<(&str, &str)> {
    let parts = user.strip_prefix(SERVICE_ACCOUNT)?.split_once(':');
    parts.filter(|(namespace, name)| {
        names::dns_1123_label(namespace).is_empty() && names::dns_1123_subdomain(name).is_empty()
    })
}

/// Adds the groups that the identity implies.
fn with_implied_groups(mut user: User) -> User {
    let account = parse_service_account(&user.name);
    if let Some((namespace, _)) = account.filter(|_| user.groups.is_empty()) {
        user.groups = service_account_groups(namespace);
    }
    let group = if user.name == ANONYMOUS { UNAUTHENTICATED } else { AUTHENTICATED };
    if !user.in_group(group) && !user.in_group(UNAUTHENTICATED) {
        user.groups.push(group.to_owned());
    }
    user
}

#[cfg(test)]
mod tests {
    use apiserver_model::http::info::RequestInfo;
    use http::HeaderValue;

    use super::*;

    fn asked(wanted: &User) -> Vec<Attributes> {
        Mode::Unconstrained.required_checks(wanted, &RequestInfo::default()).into_iter().flatten().collect()
    }

    #[test]
    fn every_part_of_the_identity_is_authorized() {
        let mut headers = HeaderMap::new();
        headers.insert(USER, HeaderValue::from_static("system:serviceaccount:ns:sa"));
        headers.append(GROUP, HeaderValue::from_static("g1"));
        headers.append(GROUP, HeaderValue::from_static("g2"));
        headers.append("impersonate-extra-scopes%2fa", HeaderValue::from_static("x"));
        let wanted = requested_user(&headers).expect("a user").expect("impersonates");
        let asked: Vec<String> = asked(&wanted)
            .iter()
            .map(|a| format!("{}/{} {} {}", a.resource, a.subresource, a.namespace, a.name))
            .collect();
        assert_eq!(asked, ["serviceaccounts/ ns sa", "groups/  g1", "groups/  g2", "userextras/scopes/a  x"]);
        assert_eq!(with_implied_groups(wanted).groups, ["g1", "g2", AUTHENTICATED]);
    }

    #[test]
    fn a_group_without_a_user_is_refused() {
        let mut headers = HeaderMap::new();
        assert!(requested_user(&headers).expect("none").is_none());
        headers.insert(GROUP, HeaderValue::from_static("g"));
        assert!(requested_user(&headers).is_err());
        headers.insert(USER, HeaderValue::from_bytes("jürgen".as_bytes()).expect("a value"));
        assert_eq!(requested_user(&headers).expect("a user").expect("impersonates").name, "jürgen");
    }

    #[test]
    fn only_implied_groups_are_added() {
        let user =
            User { name: format!("{SERVICE_ACCOUNT}a:b:c"), groups: vec![UNAUTHENTICATED.into()], ..User::default() };
        assert_eq!(asked(&user)[0].resource, "users");
        assert_eq!(with_implied_groups(user).groups, [UNAUTHENTICATED]);
        assert_eq!(
            [parse_service_account("system:serviceaccount:A_:b"), parse_service_account("system:serviceaccount:a:B_")],
            [None, None]
        );
    }
}
