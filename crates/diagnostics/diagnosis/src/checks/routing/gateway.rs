//! Gateways, HTTPRoutes and GRPCRoutes.

use api::selector::Selector;
use serde_json::Value;

use crate::checks::custom::conditions;
use crate::checks::routing::{backend, certificate, route_rules};
use crate::cluster::object::Object as _;
use crate::cluster::source::{GATEWAY, GATEWAY_CLASS, NAMESPACE, REFERENCE_GRANT};
use crate::evidence::investigation::Investigation;
use crate::evidence::missing;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

/// The namespace and name of a reference whose kind is, or defaults to, `kind`.
fn target<'a>(from: &'a Value, reference: &'a Value, kind: &str) -> Option<(&'a str, &'a str)> {
    let namespace = reference["namespace"].as_str().unwrap_or(from.namespace());
    reference["kind"].as_str().is_none_or(|own| own == kind).then_some((namespace, reference.text("/name")))
}

pub fn check(cx: &mut Investigation<'_>, gateway: &Value) {
    let found = cx.optional(|cx| {
        missing::require(cx, Cause::MissingReference, GATEWAY_CLASS, "", gateway.text("/spec/gatewayClassName"));
        for listener in gateway.items("/spec/listeners") {
            for (namespace, name) in
                listener.items("/tls/certificateRefs").filter_map(|it| target(gateway, it, "Secret"))
            {
                check_grant(cx, gateway, "Secret", namespace, name);
                certificate::check_serving_certificate(cx, namespace, name, &[]);
            }
        }
    });
    if !found {
        conditions::check(cx, gateway);
        check_status(cx, gateway, "/status/listeners");
    }
}

pub fn check_route(cx: &mut Investigation<'_>, route: &Value) {
    let found = cx.finds_cause(|cx| {
        let mut class = String::new();
        for parent in route.items("/spec/parentRefs") {
            let Some((namespace, name)) = target(route, parent, "Gateway") else { continue };
            cx.optional(|cx| {
                if let Some(gateway) = missing::require(cx, Cause::MissingReference, GATEWAY, namespace, name) {
                    class = gateway.scalar("/spec/gatewayClassName");
                    check_attachment(cx, route, parent, &gateway);
                    cx.follow(&gateway);
                }
            });
        }
        for reference in
            route.items("/spec/rules").flat_map(|rule| rule.items("/backendRefs")).filter(|it| it["weight"] != 0)
        {
            if let Some((namespace, name)) = target(route, reference, "Service") {
                check_grant(cx, route, "Service", namespace, name);
                backend::check(cx, namespace, name, &reference.scalar("/port"), &class);
            }
        }
    });
    if !found && !route.has("/status/parents/0") {
        cx.note_unexplained("has not been accepted by any Gateway. Check its parentRefs and the gateway controller");
    } else if !found {
        check_status(cx, route, "/status/parents");
    }
}

fn check_status(cx: &mut Investigation<'_>, object: &Value, parts: &str) {
    for condition in object.items(parts).flat_map(|part| part.items("/conditions")) {
        let (name, status) = (condition.text("/type"), condition.text("/status"));
        if matches!((name, status), ("Accepted" | "ResolvedRefs" | "Programmed", "False") | ("Conflicted", "True")) {
            cx.report(Cause::Condition, &format!("{} reports {name}={status}", Reference::to(object)))
                .fact(text::condition(condition));
        }
    }
}

fn check_attachment(cx: &mut Investigation<'_>, route: &Value, parent: &Value, gateway: &Value) {
    let mut reasons = Vec::new();
    for listener in gateway.items("/spec/listeners") {
        let (host, allowed) = (listener.text("/hostname"), listener.at("/allowedRoutes/namespaces"));
        let is_allowed = match (allowed.text("/from"), Selector::from_value(&allowed["selector"])) {
            ("Selector", Ok(selector)) => {
                cx.get(NAMESPACE, "", route.namespace()).found().is_none_or(|it| it.is_selected_by(&selector))
            }
            (from, _) => from == "All" || route.namespace() == gateway.namespace(),
        };
        let mut hosts = route.items("/spec/hostnames").map(|name| name.text(""));
        let reason = if parent.get("sectionName").is_some_and(|name| *name != listener["name"]) {
            format!("is not the sectionName {}", parent.text("/sectionName"))
        } else if parent.get("port").is_some_and(|port| *port != listener["port"]) {
            format!("is not on port {}", parent["port"])
        } else if !is_allowed {
            format!("has allowedRoutes that exclude namespace {}", route.namespace())
        } else if hosts.len() > 0 && !hosts.any(|own| route_rules::hostnames_overlap(host, own)) {
            format!("has hostname {host}, which matches none of {}", route.at("/spec/hostnames"))
        } else {
            return;
        };
        reasons.push(format!("Listener {} {reason}", listener.text("/name")));
    }
    cx.report(Cause::Misconfigured, &format!("No listener of Gateway {} accepts the route", gateway.name()))
        .facts(reasons)
        .blame([Reference::to(gateway), Reference::to(route)])
        .fix("Correct the route's parentRefs or hostnames, or the listener.");
}

fn check_grant(cx: &mut Investigation<'_>, from: &Value, kind: &str, namespace: &str, name: &str) {
    let permits = |grant: &Value| {
        grant.items("/spec/from").any(|it| it["kind"] == from["kind"] && it["namespace"] == from.namespace())
            && grant
                .items("/spec/to")
                .any(|it| it["kind"] == kind && it["name"].as_str().is_none_or(|only| only == name))
    };
    if namespace != from.namespace()
        && cx.select(REFERENCE_GRANT.within(namespace), &permits).is_some_and(|it| it.is_empty())
    {
        cx.report(
            Cause::MissingReference,
            &format!("No ReferenceGrant in namespace {namespace} permits the use of {kind} {name}"),
        )
        .blame([Reference::named(REFERENCE_GRANT, namespace, "")])
        .fix(&format!("Create one there, from kind {} in namespace {}.", from.text("/kind"), from.namespace()));
    }
}
