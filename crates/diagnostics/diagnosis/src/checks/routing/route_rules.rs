//! Ingress and HTTPRoute rules that do not match the requests that they were written for.

use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::evidence::investigation::Investigation;
use crate::findings::problem::Certainty;
use crate::findings::report::Cause;
use crate::syntax::text;

fn suspect(cx: &mut Investigation<'_>, summary: &str, fix: &str) {
    cx.suspect(Certainty::Latent, Cause::Misconfigured, summary).fix(fix);
}

fn check_literal_path(cx: &mut Investigation<'_>, path: &str, kind: &str) {
    if matches!(kind, "Exact" | "Prefix" | "PathPrefix") && path.contains(['*', '(', '[', '{', '^', '?']) {
        let summary = format!("Path {path} looks like a pattern, but type {kind} matches it literally");
        suspect(cx, &summary, "Remove the pattern. A prefix already includes the paths below it.");
    }
}

pub fn check_ingress(cx: &mut Investigation<'_>, ingress: &Value) {
    let annotations = ingress.pairs("/metadata/annotations");
    let annotation = |suffix: &str| annotations.iter().find(|(key, _)| key.ends_with(suffix)).map(|(_, value)| *value);
    let (rewrite, rules) = (annotation("/rewrite-target"), ingress.items("/spec/rules").as_slice());
    let has_patterns = rewrite.or(annotation("/use-regex")).or(annotation(".pathmatcher")).is_some();
    let paths = Vec::from_iter(rules.iter().flat_map(|rule| rule.items("/http/paths")));
    for (path, kind) in paths.iter().map(|path| (path.text("/path"), path.text("/pathType"))) {
        if !has_patterns {
            check_literal_path(cx, path, kind);
        } else if let Some(target) =
            rewrite.filter(|it| (it.contains("$1") || it.contains("$2")) && !path.contains('('))
        {
            suspect(
                cx,
                &format!("rewrite-target {target} uses a group that path {path} lacks"),
                "Add the capture group.",
            );
        }
    }
    if ingress.has("/spec/defaultBackend") {
        return;
    }
    if matches!(paths[..], [only] if only["pathType"] == "Exact" && only["path"] == "/") {
        cx.suspect(Certainty::Advice, Cause::Misconfigured, "With pathType Exact, only the path / is routed")
            .fix("Use Prefix.");
    }
    for rule in rules.iter().filter(|rule| !rule.has("/http")) {
        suspect(
            cx,
            &format!("The rule for host {} has no paths", rule.text("/host")),
            "Put host and http in the same list item.",
        );
    }
    let hosts = Vec::from_iter(rules.iter().map(|rule| rule.text("/host")));
    let secured =
        Vec::from_iter(ingress.items("/spec/tls").flat_map(|tls| tls.items("/hosts")).map(|host| host.text("")));
    if !secured.is_empty() && !hosts.iter().any(|host| secured.iter().any(|other| hostnames_overlap(host, other))) {
        let summary = format!("The TLS hosts ({}) match no rule's host ({})", text::list(&secured), text::list(&hosts));
        suspect(cx, &summary, "Use the same host in both.");
    }
}

/// Whether two hostnames, each of which can be a wildcard or empty, have a host in common.
pub fn hostnames_overlap(first: &str, second: &str) -> bool {
    let covers = |pattern: &str, host: &str| {
        pattern.is_empty() || pattern.strip_prefix('*').is_some_and(|end| host.ends_with(end))
    };
    first == second || covers(first, second) || covers(second, first)
}

pub fn check_route(cx: &mut Investigation<'_>, route: &Value) {
    for rule in route.items("/spec/rules") {
        rule.items("/matches").for_each(|it| check_literal_path(cx, it.text("/path/value"), it.text("/path/type")));
        if !rule.has("/filters/0") && rule.items("/backendRefs").all(|backend| backend["weight"] == 0) {
            suspect(cx, "A rule has no backend with a weight above 0", "Add a backend, or raise its weight.");
        }
    }
}
