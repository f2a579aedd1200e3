//! Decides which paths of the API server a browser may request.

use std::borrow::Cow;

use http::{StatusCode, Uri};
use serde_json::{Value, json};

use crate::response::{Failure, Result};

/// A path and query that may be proxied.
#[derive(Clone)]
pub struct ApiPath {
    pub uri: Uri,
    /// Whether it names the `exec`, `attach` or `portforward` subresource of a pod.
    pub is_terminal: bool,
}

pub fn is_api(path: &str) -> bool {
    matches!(path.split('/').nth(1), Some("api" | "apis" | "version" | "openapi"))
}

/// Returns the first value of a query parameter, unless it is empty.
pub fn parameter(uri: &Uri, name: &str) -> Option<String> {
    let (_, value) = form_urlencoded::parse(uri.query()?.as_bytes()).find(|(key, _)| key == name)?;
    (!value.is_empty()).then(|| value.into_owned())
}

/// Checks that the name of a namespace or pod is safe to use in a path.
pub fn object_name(name: &str) -> Result<&str> {
    let is_alphanumeric = |c: char| c.is_ascii_alphanumeric();
    let is_valid = name.starts_with(is_alphanumeric) && name.chars().all(|c| is_alphanumeric(c) || "-.".contains(c));
    is_valid.then_some(name).ok_or_else(|| Failure::bad_request(format!("invalid name {name:?}")))
}

impl ApiPath {
    /// Rejects paths that servers might normalize differently, and subresources that return a workload's own content.
    pub fn parse(text: &str) -> Result<Self> {
        let invalid = || Failure::bad_request(format!("invalid API path {text:?}"));
        let uri: Uri = text.parse().map_err(|_| invalid())?;
        let decoded = decoded_segments(&uri);
        let segments = Vec::from_iter(decoded.iter().map(|segment| &**segment));
        let is_ambiguous = |segment: &&str| matches!(*segment, "" | "." | "..") || segment.contains(['/', '%']);
        if !text.starts_with('/') || !is_api(uri.path()) || segments.iter().any(is_ambiguous) {
            return Err(invalid());
        }
        let subresource = core_subresource(&segments);
        if let Some(name @ ("proxy" | "portforward")) = subresource {
            let message = format!("the dashboard does not serve the {name} subresource; use kubectl");
            return Err(Failure::new(StatusCode::FORBIDDEN, message));
        }
        Ok(Self { is_terminal: matches!(subresource, Some("exec" | "attach")), uri: uri.clone() })
    }

    /// Returns the path with which the daemon forwards a port. Browsers cannot request it.
    pub fn port_forward(namespace: &str, pod: &str, port: u16) -> Result<Self> {
        let (namespace, pod) = (object_name(namespace)?, object_name(pod)?);
        let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}/portforward?ports={port}");
        Ok(Self { uri: Uri::builder().path_and_query(path).build()?, is_terminal: true })
    }

    /// Returns the spec of a SelfSubjectAccessReview for reading this path, or for opening its terminal.
    pub fn review_spec(&self) -> Value {
        let decoded = decoded_segments(&self.uri);
        let segments = Vec::from_iter(decoded.iter().map(|segment| &**segment));
        let (group, version, path) = match segments.as_slice() {
            ["api", version, path @ ..] if !path.is_empty() => ("", version, path),
            ["apis", group, version, path @ ..] if !path.is_empty() => (*group, version, path),
            _ => return json!({"nonResourceAttributes": {"path": self.uri.path(), "verb": "get"}}),
        };
        let (namespace, target) = match path.strip_prefix(&["watch"]).unwrap_or(path) {
            target @ ["namespaces", namespace] => (*namespace, target),
            ["namespaces", namespace, target @ ..] => (*namespace, target),
            target => ("", target),
        };
        let watch =
            form_urlencoded::parse(self.uri.query().unwrap_or_default().as_bytes()).find(|(key, _)| key == "watch");
        let verb = match watch {
            _ if self.is_terminal => "create",
            _ if path[0] == "watch" => "watch",
            _ if target.len() > 1 => "get",
            Some((_, value)) if value != "0" && !value.eq_ignore_ascii_case("false") => "watch",
            _ => "list",
        };
        let fields = parameter(&self.uri, "fieldSelector").unwrap_or_default();
        let selected = fields.split(',').find_map(|term| term.strip_prefix("metadata.name="));
        let name = target.get(1).copied().or(selected.map(|name| name.trim_start_matches('=')));
        let mut attributes = json!({
            "verb": verb, "group": group, "version": version, "namespace": namespace, "resource": target.first(),
            "name": name.unwrap_or_default(), "subresource": target.get(2).unwrap_or(&""),
        });
        for key in ["fieldSelector", "labelSelector"] {
            if let Some(selector) = parameter(&self.uri, key) {
                attributes[key] = json!({"rawSelector": selector});
            }
        }
        json!({"resourceAttributes": attributes})
    }
}

fn decoded_segments(uri: &Uri) -> Vec<Cow<'_, str>> {
    let segments = uri.path().split_terminator('/').skip(1);
    segments.map(|segment| percent_encoding::percent_decode_str(segment).decode_utf8_lossy()).collect()
}

fn core_subresource<'a>(segments: &[&'a str]) -> Option<&'a str> {
    let ["api", _version, rest @ ..] = segments else { return None };
    match rest.strip_prefix(&["watch"]).unwrap_or(rest) {
        ["proxy", ..] => Some("proxy"),
        ["namespaces", _, resource @ ..] | resource => resource.get(2).copied(),
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const CASES: [(&str, u16); 14] = [
        ("/apis/", 200),
        ("/api/v1/namespaces/proxy/pods/proxy/log", 200),
        ("/api/v1/nodes/proxy", 200),
        ("/api/v1/namespaces/a/pods/b/proxy", 403),
        ("/api/v1/namespaces/a/pods/b/portforward", 403),
        ("/api/v1/watch/namespaces/a/services/b:80/proxy/x", 403),
        ("/api/v1/nodes/a/proxy/", 403),
        ("/api/v1/proxy/nodes/a", 403),
        ("/api/v1/nodes/a%2Fproxy", 400),
        ("/api/v1//nodes/a/proxy", 400),
        ("/apis/../logs", 400),
        ("/logs/a", 400),
        ("https://other.test/api", 400),
        ("", 400),
    ];

    fn code(path: &str) -> u16 {
        ApiPath::parse(path).map_or_else(|failure| failure.code.as_u16(), |_| 200)
    }

    #[test]
    fn reviews_ask_for_the_permission_that_the_request_needed() {
        for (path, expected) in [
            ("/api/v1/namespaces/a/pods/b/exec?command=sh", "create,,a,pods,b,exec"),
            ("/api/v1/namespaces/a/pods/b/log?follow=true&watch=1", "get,,a,pods,b,log"),
            ("/api/v1/watch/namespaces/a", "watch,,a,namespaces,a,"),
            ("/api/v1/nodes?watch=False", "list,,,nodes,,"),
            ("/apis/batch/v1/namespaces/a/jobs?watch&fieldSelector=metadata.name%3Db", "watch,batch,a,jobs,b,"),
            ("/apis/batch/v1", ",,,,,"),
        ] {
            let spec = ApiPath::parse(path).expect("valid").review_spec();
            let keys = ["verb", "group", "namespace", "resource", "name", "subresource"];
            assert_eq!(
                keys.map(|key| spec["resourceAttributes"][key].as_str().unwrap_or_default()).join(","),
                expected
            );
        }
    }

    #[test]
    fn proxy_subresources_and_ambiguous_paths_are_refused() {
        assert_eq!(CASES.map(|(path, _)| (path, code(path))), CASES);
    }

    #[test]
    fn percent_encoding_never_admits_a_refused_path() {
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        for (path, _) in CASES.iter().filter(|(_, code)| *code != 200).cycle().take(2_000) {
            let encode = |c: char| if rng.random_ratio(1, 10) { format!("%{:02x}", c as u8) } else { c.to_string() };
            let encoded: String = path.chars().map(encode).collect();
            assert_ne!(code(&encoded), 200, "{encoded}");
        }
    }
}
