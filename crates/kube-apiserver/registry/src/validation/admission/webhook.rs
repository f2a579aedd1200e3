//! One webhook of a configuration. A validating webhook is defaulted and validated as a mutating one that is never
//! reinvoked.

use std::collections::BTreeSet;

use api::names;
use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhook, ServiceReference, ValidatingWebhook, WebhookClientConfig,
};
use schema::cel::Scope;

use super::{FAILURE_POLICIES, MATCH_POLICIES, REINVOCATION_POLICIES, rules, validate_conditions};
use crate::defaults::fill;
use crate::validation::{
    Error, ErrorList, PORT_RANGE, Path, absent_or_one_of, check_name, items, maybe_one_of, push_invalid, required,
    selector, text,
};

const REVIEW_VERSIONS: &[&str] = &["v1", "v1beta1"];
const SIDE_EFFECTS: &[&str] = &["None", "NoneOnDryRun"];
const TIMEOUTS: std::ops::RangeInclusive<i32> = 1..=30;
const DEFAULT_TIMEOUT_SECONDS: i32 = 10;
/// The most errors about one path, because each quotes all of it.
const MAX_PATH_ERRORS: usize = 16;
const HTTPS_PORT: i32 = 443;
const URL_FORMAT: &str = "desired format: https://host[/path]";

pub fn as_mutating(hook: ValidatingWebhook) -> MutatingWebhook {
    MutatingWebhook {
        admission_review_versions: hook.admission_review_versions,
        client_config: hook.client_config,
        failure_policy: hook.failure_policy,
        match_conditions: hook.match_conditions,
        match_policy: hook.match_policy,
        name: hook.name,
        namespace_selector: hook.namespace_selector,
        object_selector: hook.object_selector,
        reinvocation_policy: None,
        rules: hook.rules,
        side_effects: hook.side_effects,
        timeout_seconds: hook.timeout_seconds,
    }
}

pub(crate) fn as_validating(hook: MutatingWebhook) -> ValidatingWebhook {
    ValidatingWebhook {
        admission_review_versions: hook.admission_review_versions,
        client_config: hook.client_config,
        failure_policy: hook.failure_policy,
        match_conditions: hook.match_conditions,
        match_policy: hook.match_policy,
        name: hook.name,
        namespace_selector: hook.namespace_selector,
        object_selector: hook.object_selector,
        rules: hook.rules,
        side_effects: hook.side_effects,
        timeout_seconds: hook.timeout_seconds,
    }
}

pub fn default(hook: &mut MutatingWebhook) {
    fill(&mut hook.failure_policy, "Fail".to_owned());
    fill(&mut hook.match_policy, "Equivalent".to_owned());
    fill(&mut hook.namespace_selector, Default::default());
    fill(&mut hook.object_selector, Default::default());
    fill(&mut hook.timeout_seconds, DEFAULT_TIMEOUT_SECONDS);
    hook.rules.iter_mut().flatten().for_each(|rule| rules::default_scope(&mut rule.scope));
    if let Some(service) = &mut hook.client_config.service {
        fill(&mut service.port, HTTPS_PORT);
    }
}

pub fn validate_webhooks(hooks: &[MutatingWebhook], errs: &mut ErrorList) {
    let path = Path::new("webhooks");
    let mut seen = BTreeSet::new();
    for (n, hook) in hooks.iter().enumerate() {
        let path = path.index(n);
        validate_webhook(hook, &path, errs);
        if !hook.name.is_empty() && !seen.insert(&hook.name) {
            errs.push(Error::duplicate(&path.child("name"), hook.name.as_str()));
        }
    }
}

fn validate_webhook(hook: &MutatingWebhook, path: &Path, errs: &mut ErrorList) {
    validate_fully_qualified_name(&hook.name, &path.child("name"), errs);
    for (path, rule) in items(&hook.rules, &path.child("rules")) {
        rules::validate_rule(&rules::to_named_rule(rule), &path, errs);
    }
    absent_or_one_of(&hook.failure_policy, FAILURE_POLICIES, &path.child("failurePolicy"), errs);
    absent_or_one_of(&hook.match_policy, MATCH_POLICIES, &path.child("matchPolicy"), errs);
    if hook.side_effects.is_empty() {
        let why = format!("must specify one of {}", SIDE_EFFECTS.join(", "));
        errs.push(Error::required(&path.child("sideEffects"), &why));
    }
    maybe_one_of(&hook.side_effects, SIDE_EFFECTS, &path.child("sideEffects"), errs);
    if let Some(seconds) = hook.timeout_seconds.filter(|seconds| !TIMEOUTS.contains(seconds)) {
        let why = "the timeout value must be between 1 and 30 seconds";
        errs.push(Error::invalid(&path.child("timeoutSeconds"), seconds, why));
    }
    for (given, field) in [(&hook.namespace_selector, "namespaceSelector"), (&hook.object_selector, "objectSelector")] {
        given.iter().for_each(|given| selector::label_selector(given, &path.child(field), errs));
    }
    absent_or_one_of(&hook.reinvocation_policy, REINVOCATION_POLICIES, &path.child("reinvocationPolicy"), errs);
    validate_client_config(&hook.client_config, &path.child("clientConfig"), errs);
    validate_conditions(&hook.match_conditions, Scope::default(), &path.child("matchConditions"), errs);
    validate_review_versions(&hook.admission_review_versions, &path.child("admissionReviewVersions"), errs);
}

/// A webhook's name must be a domain of at least three labels.
fn validate_fully_qualified_name(name: &str, path: &Path, errs: &mut ErrorList) {
    let messages = names::dns_1123_subdomain(name);
    if name.is_empty() {
        errs.push(Error::required(path, ""));
    } else if !messages.is_empty() {
        errs.push(Error::invalid(path, name, &messages.join(",")));
    } else if name.split('.').count() < 3 {
        errs.push(Error::invalid(path, name, "should be a domain with at least three segments separated by dots"));
    }
}

fn validate_review_versions(versions: &[String], path: &Path, errs: &mut ErrorList) {
    if versions.is_empty() {
        return errs.push(Error::required(path, &format!("must specify one of {}", REVIEW_VERSIONS.join(", "))));
    }
    let mut seen = BTreeSet::new();
    for (n, version) in versions.iter().enumerate() {
        if !seen.insert(version) {
            errs.push(Error::invalid(&path.index(n), version.as_str(), "duplicate version"));
            continue;
        }
        check_name(version, names::dns_1035_label, &path.index(n), errs);
    }
    if !versions.iter().any(|version| REVIEW_VERSIONS.contains(&version.as_str())) {
        let why = format!("must include at least one of {}", REVIEW_VERSIONS.join(", "));
        errs.push(Error::invalid(path, versions.to_vec(), &why));
    }
}

fn validate_client_config(config: &WebhookClientConfig, path: &Path, errs: &mut ErrorList) {
    match (&config.url, &config.service) {
        (Some(given), None) => validate_url(given, &path.child("url"), errs),
        (None, Some(given)) => validate_service(given, &path.child("service"), errs),
        _ => errs.push(Error::required(path, "exactly one of url or service is required")),
    }
}

pub(crate) fn validate_url(url: &str, path: &Path, errs: &mut ErrorList) {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    if !scheme.eq_ignore_ascii_case("https") {
        errs.push(Error::invalid(path, scheme, &format!("'https' is the only allowed URL scheme; {URL_FORMAT}")));
    }
    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let authority = rest.split('/').next().unwrap_or_default();
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    if let Some(why) = go_parse_error(rest, host) {
        let why = format!("url must be a valid URL: parse {url:?}: {why}; {URL_FORMAT}");
        return errs.push(Error::required(path, &why));
    }
    if host.is_empty() || scheme.is_empty() {
        errs.push(Error::invalid(path, "", &format!("host must be specified; {URL_FORMAT}")));
    }
    for (part, what) in [
        (user, "user information is not permitted in the URL"),
        (fragment, "fragments are not permitted in the URL"),
        (query, "query parameters are not permitted in the URL"),
    ] {
        if !part.is_empty() {
            errs.push(Error::invalid(path, part, what));
        }
    }
}

/// Returns the error with which Go would fail to parse a URL. `rest` is its authority and path.
fn go_parse_error(rest: &str, host: &str) -> Option<String> {
    if rest.contains(|c: char| c.is_ascii_control()) {
        return Some("net/url: invalid control character in URL".to_owned());
    }
    if host.starts_with('[') && !host.contains(']') {
        return Some("missing ']' in host".to_owned());
    }
    let port = host.rsplit_once(':').map_or("", |(_, port)| port);
    // Colons within brackets belong to an IPv6 address.
    if !port.ends_with(']') && !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(format!("invalid port \":{port}\" after host"));
    }
    if let Some(sign) = host.matches([' ', '\\', '^', '`', '{', '|', '}']).next() {
        return Some(format!("invalid character {sign:?} in host name"));
    }
    let mut escapes = rest.match_indices('%').map(|(at, _)| rest[at..].chars().take(3).collect::<String>());
    let wrong = escapes.find(|escape| escape.chars().filter(char::is_ascii_hexdigit).count() < 2)?;
    Some(format!("invalid URL escape {wrong:?}"))
}

pub(crate) fn validate_service(service: &ServiceReference, path: &Path, errs: &mut ErrorList) {
    required(&service.name, &path.child("name"), errs);
    required(&service.namespace, &path.child("namespace"), errs);
    if let Some(port) = service.port.filter(|port| !(1..=65535).contains(port)) {
        let why = format!("port is not valid: {PORT_RANGE}");
        errs.push(Error::invalid(&path.child("port"), port, &why));
    }
    let (given, path) = (text(&service.path), path.child("path"));
    if matches!(given, "" | "/") {
        return;
    }
    let Some(segments) = given.strip_prefix('/') else {
        return errs.push(Error::invalid(&path, given, "must start with a '/'"));
    };
    let problems =
        segments.strip_suffix('/').unwrap_or(segments).split('/').enumerate().flat_map(|(n, segment)| match segment {
            "" => vec![format!("segment[{n}] may not be empty")],
            _ => names::dns_1123_subdomain(segment).iter().map(|why| format!("segment[{n}]: {why}")).collect(),
        });
    push_invalid(problems.take(MAX_PATH_ERRORS).collect(), given, &path, errs);
}
