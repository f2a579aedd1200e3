//! Ingresses: their backends, TLS Secrets, class and controller.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::checks::routing::{backend, certificate};
use crate::cluster::object::Object as _;
use crate::cluster::source::{INGRESS, INGRESS_CLASS};
use crate::cluster::table::Key;
use crate::evidence::investigation::Investigation;
use crate::evidence::missing;
use crate::findings::problem::Certainty;
use crate::findings::report::Cause;
use crate::syntax::text;

const CLASS_ANNOTATION: &str = "/metadata/annotations/kubernetes.io~1ingress.class";

pub fn backends(ingress: &Value) -> impl Iterator<Item = &Value> {
    let paths = ingress.items("/spec/rules").flat_map(|rule| rule.items("/http/paths"));
    paths
        .map(|path| path.at("/backend/service"))
        .chain([ingress.at("/spec/defaultBackend/service")])
        .filter(|it| it.has("/name"))
}

pub fn check(cx: &mut Investigation<'_>, ingress: &Value) {
    let (namespace, class) = (ingress.namespace(), ingress.text("/spec/ingressClassName"));
    let port = |backend: &Value| backend.scalar(if backend.has("/port/name") { "/port/name" } else { "/port/number" });
    for (name, port) in BTreeSet::from_iter(backends(ingress).map(|backend| (backend.text("/name"), port(backend)))) {
        backend::check(cx, namespace, name, &port, class);
    }
    for tls in ingress.items("/spec/tls").filter(|tls| !tls.text("/secretName").is_empty()) {
        let hosts = Vec::from_iter(tls.items("/hosts").map(|host| host.text("")));
        certificate::check_serving_certificate(cx, namespace, tls.text("/secretName"), &hosts);
    }
    if ingress.has("/status/loadBalancer/ingress/0") {
        return;
    }
    if !class.is_empty()
        && cx.finds_cause(|cx| missing::require(cx, Cause::MissingIngressClass, INGRESS_CLASS, "", class))
    {
        return;
    }
    cx.note_unexplained("has no address. Check that an ingress controller serves its class");
    if class.is_empty()
        && let Some(classes) = cx.or_not_examined("ingressclasses", cx.source.names(INGRESS_CLASS.within("")))
    {
        cx.suspect(
            Certainty::Symptom,
            Cause::MissingIngressClass,
            "The Ingress has no ingressClassName, and no ingress controller serves it",
        )
        .fact(format!("IngressClasses: {}", text::list(classes.iter().map(|(_, name)| name))))
        .facts(ingress.at(CLASS_ANNOTATION).as_str().map(|class| format!("Its kubernetes.io/ingress.class is {class}")))
        .fix("Set spec.ingressClassName. If there is no IngressClass, install an ingress controller.");
    }
}

/// Hosts, paths and backends.
fn routes(ingress: &Value) -> impl Iterator<Item = (&str, &str, &Value)> {
    let rules = ingress.items("/spec/rules");
    rules.flat_map(|rule| {
        rule.items("/http/paths").map(|path| (rule.text("/host"), path.text("/path"), &path["backend"]))
    })
}

/// Finds a host and path that another Ingress of the namespace sends elsewhere.
pub fn check_overlap(cx: &mut Investigation<'_>, ingress: &Value) {
    let is_canary = |it: &Value| it.pairs("/metadata/annotations").iter().any(|(key, _)| key.ends_with("/canary"));
    for host in BTreeSet::from_iter(routes(ingress).map(|(host, ..)| host)) {
        let conflict = |other: &Value| {
            let own = routes(ingress)
                .find(|own| own.0 == host && routes(other).any(|it| (it.0, it.1) == (host, own.1) && it.2 != own.2));
            let is_same_class =
                ["/spec/ingressClassName", CLASS_ANNOTATION].iter().all(|at| ingress.at(at) == other.at(at));
            own.filter(|_| is_same_class && other.name() != ingress.name() && !is_canary(ingress) && !is_canary(other))
                .map(|own| own.1)
        };
        for other in cx
            .select_by(INGRESS.within(ingress.namespace()), &[Key::Uses(host)], &|it| conflict(it).is_some())
            .unwrap_or_default()
        {
            let (names, path) =
                (text::list(BTreeSet::from([ingress.name(), other.name()])), conflict(&other).unwrap_or_default());
            let summary = format!("Ingresses {names} conflict: they send {host}{path} to different backends");
            cx.suspect(Certainty::Latent, Cause::Misconfigured, &summary)
                .group_by(&format!("{} {summary}", ingress.namespace()))
                .fix("Keep one rule for each host and path.");
        }
    }
}
