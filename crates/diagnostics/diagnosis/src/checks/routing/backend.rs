//! The path from an ingress controller or gateway to a Service.

use netpolicy::plan::Direction;
use serde_json::Value;

use crate::checks::network::{connection, policy, service};
use crate::cluster::object::Object as _;
use crate::cluster::source::{NETWORK_POLICY, POD};
use crate::evidence::investigation::Investigation;
use crate::evidence::pod_set::PodSet;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

/// `class` is the name of the IngressClass or GatewayClass.
pub fn check(cx: &mut Investigation<'_>, namespace: &str, name: &str, port: &str, class: &str) {
    let mut found = None;
    let is_broken = cx.finds_cause(|cx| found = service::follow(cx, namespace, name));
    let Some(service) = found.filter(|service| !service.has("/spec/externalName")) else { return };
    if let Some(port) = service::find_port_or_report(cx, &service, port, None).filter(|_| !is_broken) {
        cx.optional(|cx| check_policies(cx, &service, port, class));
    }
}

fn check_policies(cx: &mut Investigation<'_>, service: &Value, port: &Value, class: &str) -> Option<()> {
    if cx.is_scan() {
        cx.select(NETWORK_POLICY.within(service.namespace()), &|_| true)?.first()?;
        cx.may_run_expensive_check("NetworkPolicy for ingress controllers").then_some(())?;
    }
    // No API links a class to its controller's pods, but Helm charts put the class name in their labels.
    let names = format!("app.kubernetes.io/name in ({class},ingress-{class},{class}-ingress)");
    let is_proxy = |pod: &Value| pod.is_active() && pod.text("/metadata/labels/app.kubernetes.io~1name") != "nginx";
    let proxies = if class.is_empty() { None } else { cx.select(POD.within("").labels(&names), &is_proxy) };
    if let Some(proxy) = proxies.unwrap_or_default().into_iter().max_by_key(|pod| pod.is_ready()) {
        cx.cap_certainty(Certainty::Symptom, |cx| {
            if proxy.is_ready() {
                cx.with_object(&proxy, |cx| {
                    connection::check_service(cx, &proxy, service, port.scalar("/port").parse().ok())
                });
            } else {
                cx.follow(&proxy);
            }
        });
        return Some(());
    }
    let pod = PodSet::of(cx, service, &mut |pod| pod.is_ready())?.healthy.pop()?;
    let policies = policy::isolating_policies(cx, &pod, Direction::Ingress).filter(|policies| !policies.is_empty())?;
    if policies.iter().flat_map(|policy| policy.items("/spec/ingress")).all(|rule| policy::is_local(rule, "/from")) {
        let names = text::list(policies.iter().map(|policy| policy.name()));
        cx.suspect(
            Certainty::Latent,
            Cause::NetworkPolicy,
            &format!("NetworkPolicy {names} blocks an ingress controller in another namespace"),
        )
        .fact(format!("Service {} is reachable only from namespace {}", service.name(), service.namespace()))
        .blame(policy::blamed_policies(&policies))
        .fix("Allow ingress from the controller's namespace.")
        .next(Reference::to(&policies[0]).kubectl("describe"));
    }
    Some(())
}
