//! Checks the objects that depend on the one that the user named. A scan examines them anyway.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::checks::network::{connection, selectors};
use crate::checks::routing::ingress;
use crate::checks::workloads::autoscaler;
use crate::cluster::object::Object as _;
use crate::cluster::source::{HTTP_ROUTE, INGRESS, POD, SERVICE};
use crate::evidence::investigation::Investigation;
use crate::evidence::{intentional, program};
use crate::findings::problem::Certainty;
use crate::syntax::typos;

const MAX_CLIENTS: usize = 20;

/// The Services, routes and autoscalers of a workload or pod.
pub fn check_workload(cx: &mut Investigation<'_>, workload: &Value) {
    let template = workload["spec"].get("template").unwrap_or(workload);
    let is_match = |service: &Value| {
        let selector = service.selector();
        template.is_selected_by(&selector)
            || service.name() == workload.name()
            || selectors::nearly_matches(&selector, template)
    };
    let mut services = cx.select(SERVICE.within(workload.namespace()), &is_match).unwrap_or_default();
    services.retain(|it| {
        template.is_selected_by(&it.selector()) || selectors::unmatched(cx, it.namespace(), &it.selector()).is_some()
    });
    if workload["kind"] == "Pod" {
        services.retain(|it| template.is_selected_by(&it.selector()) || !intentional::is_expected_empty(cx, it));
    }
    let (first, mut is_served) = (cx.findings.len(), workload.at("/spec/replicas") == 0 || workload.is_finished());
    for service in &services {
        let before = cx.findings.len();
        cx.cap_certainty(Certainty::Latent, |cx| {
            if !cx.follow(service) {
                cx.with_object(service, |cx| check_service(cx, service));
            }
        });
        is_served |= cx.findings[before..].iter().all(|problem| problem.certainty == Certainty::Advice);
    }
    if is_served {
        cx.findings[first..].iter_mut().for_each(|problem| problem.certainty = Certainty::Advice);
    }
    if workload["kind"] != "Pod" {
        let autoscalers = autoscaler::autoscalers_of(cx, workload);
        cx.cap_certainty(Certainty::Latent, |cx| cx.follow_all(&autoscalers));
    }
}

/// The routes to a Service, and the pods of its namespace whose settings name it.
pub fn check_service(cx: &mut Investigation<'_>, service: &Value) {
    let (namespace, name) = (service.namespace(), service.name());
    let is_match = |backend: &Value| backend["name"] == name || typos::is_near(name, backend.text("/name"));
    let leads_here = |route: &Value| {
        ingress::backends(route)
            .chain(route.items("/spec/rules").flat_map(|rule| rule.items("/backendRefs")))
            .any(is_match)
    };
    for kind in [INGRESS, HTTP_ROUTE] {
        let routes = cx.select(kind.within(namespace), &leads_here).unwrap_or_default();
        cx.cap_certainty(Certainty::Advice, |cx| cx.follow_all(&routes));
    }
    let (mut clients, selector) = (BTreeMap::new(), service.selector());
    cx.list(POD.within(namespace), &mut |pod| {
        if clients.len() < MAX_CLIENTS && pod.is_active() && !pod.is_selected_by(&selector) {
            clients.insert(pod.at("/metadata/ownerReferences/0/uid").as_str().unwrap_or(pod.name()).to_owned(), pod);
        }
    });
    for pod in clients.values() {
        let settings = Vec::from_iter(pod.items("/spec/containers").flat_map(|spec| program::settings(cx, pod, spec)));
        let mut addresses = program::addresses(&settings).into_iter();
        let Some((address, setting)) = addresses.find(|(it, _)| it.service(namespace) == Some((namespace, name)))
        else {
            continue;
        };
        let first = cx.findings.len();
        cx.cap_certainty(Certainty::Latent, |cx| {
            cx.with_object(pod, |cx| {
                connection::check_service(cx, pod, service, address.port);
                connection::check_dns(cx, &mut Default::default(), &connection::as_running(pod));
            });
        });
        cx.add_evidence_from(first, &format!("Pod {} uses {address}, according to {}", pod.name(), setting.origin));
    }
}
