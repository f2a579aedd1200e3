//! NetworkPolicies that block all clients of a Service, or whose peers do not exist.

use api::selector::Selector;
use netpolicy::plan::Direction;
use serde_json::Value;

use crate::checks::network::{policy, port, selectors};
use crate::cluster::object::{Object as _, protocol};
use crate::cluster::source::NAMESPACE;
use crate::evidence::investigation::Investigation;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

/// Checks one of the Service's pods. Returns whether a policy isolates it.
pub fn check_backend(cx: &mut Investigation<'_>, service: &Value, ports: &[Value], pod: &Value) -> bool {
    let policies = policy::isolating_policies(cx, pod, Direction::Ingress).unwrap_or_default();
    let targets =
        Vec::from_iter(ports.iter().filter_map(|it| Some((port::number(pod, &it["targetPort"])?, protocol(it)))));
    // If the client pod is known, `connection` evaluates its policies instead.
    if policies.is_empty() || targets.is_empty() || cx.path_has_kind("Pod") {
        return !policies.is_empty();
    }
    let rules = || policies.iter().flat_map(|policy| policy.items("/spec/ingress"));
    let open = Vec::from_iter(
        rules().filter(|rule| targets.iter().any(|(port, proto)| policy::allows_port(rule, *port, proto, Some(pod)))),
    );
    if open.iter().any(|rule| !rule.has("/from/0")) {
        return false;
    }
    let names = text::list(policies.iter().map(|policy| policy.name()));
    let peers = Vec::from_iter(open.iter().flat_map(|rule| rule.items("/from")));
    let absent: Option<Vec<_>> = peers.iter().map(|peer| describe_unmatched_peer(cx, pod.namespace(), peer)).collect();
    let Some(absent) = absent else {
        if !cx.is_scan() {
            let reason = format!("NetworkPolicy {names} admits only {}; check a client with --to", text::list(&peers));
            cx.not_examined(&format!("all clients of Service {}", service.name()), &reason);
        }
        return true;
    };
    let certainty = match absent.iter().map(|(certainty, _)| *certainty).max() {
        None if service.is_headless() => Certainty::Advice,
        None => Certainty::Certain,
        Some(certainty) => certainty,
    };
    let allowed =
        rules().flat_map(|rule| rule.items("/ports")).map(|it| format!("{}/{}", it.scalar("/port"), protocol(it)));
    let targets = text::list(targets.iter().map(|(port, proto)| format!("{port}/{proto}")));
    cx.suspect(certainty, Cause::NetworkPolicy, &format!("NetworkPolicy {names} blocks ingress on port {targets}"))
        .group_by(&format!("{} {names} ingress {targets}", pod.namespace()))
        .fact(format!("No other pod can reach pod {} of Service {}", pod.name(), service.name()))
        .facts(open.is_empty().then(|| format!("Allowed ports: {}", text::list(allowed))))
        .facts(absent.into_iter().map(|(_, evidence)| evidence))
        .blame(policy::blamed_policies(&policies))
        .fix("Allow ingress from the clients. Policies apply to the pod's port, not the Service's.")
        .next(Reference::to(&policies[0]).kubectl("describe"));
    true
}

/// Describes a peer that matches nothing. It may also be a client that has not been deployed yet.
fn describe_unmatched_peer(cx: &mut Investigation<'_>, namespace: &str, peer: &Value) -> Option<(Certainty, String)> {
    if peer.has("/namespaceSelector") {
        let selector = Selector::from_value(&peer["namespaceSelector"]).ok()?.to_string();
        let mut count = 0;
        cx.list(NAMESPACE.within("").labels(&selector), &mut |_| count += 1)?;
        return (count == 0)
            .then(|| (Certainty::Latent, format!("The namespaceSelector {selector} matches no namespace")));
    }
    let selector = Selector::from_value(&peer["podSelector"]).ok()?;
    let evidence = format!("The podSelector {selector} matches no pod in namespace {namespace}");
    Some(match selectors::unmatched(cx, namespace, &selector)?.hint {
        Some(hint) => (Certainty::Latent, format!("{evidence}. {hint}")),
        None => (Certainty::Advice, evidence),
    })
}

pub fn check_policy(cx: &mut Investigation<'_>, policy: &Value) {
    for (direction, rules, peers) in [("Ingress", "/spec/ingress", "/from"), ("Egress", "/spec/egress", "/to")] {
        let subject = format!("{direction} rule of NetworkPolicy {}", policy.name());
        if policy.items(rules).len() > 0 && !policy.items("/spec/policyTypes").any(|it| it == direction) {
            cx.suspect(Certainty::Latent, Cause::NoEffect, &format!("Every {subject} is ignored"))
                .fix(&format!("Add {direction} to policyTypes."));
        } else if !cx.is_scan() {
            for peer in policy.items(rules).flat_map(|rule| rule.items(peers)) {
                if let Some((_, evidence)) = describe_unmatched_peer(cx, policy.namespace(), peer) {
                    cx.suspect(
                        Certainty::Latent,
                        Cause::NoEffect,
                        &format!("An {subject} has a peer that does not exist"),
                    )
                    .fact(evidence);
                }
            }
        }
    }
}
