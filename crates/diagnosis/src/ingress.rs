//! Ingresses: their backends, TLS Secrets and class.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::investigation::{Investigation, Lookup};
use crate::object::Object as _;
use crate::report::Cause;
use crate::service::{follow, require_port};
use crate::source::{INGRESS_CLASS, SECRET};
use crate::text::kubectl;

pub fn check(cx: &mut Investigation<'_>, ingress: &Value) {
    let paths = ingress.items("/spec/rules").flat_map(|rule| rule.items("/http/paths"));
    let backends = paths.map(|path| path.at("/backend/service")).chain([ingress.at("/spec/defaultBackend/service")]);
    let port = |backend: &Value| backend.scalar(if backend.has("/port/name") { "/port/name" } else { "/port/number" });
    for (name, port) in
        BTreeSet::from_iter(backends.filter_map(|backend| Some((backend["name"].as_str()?, port(backend)))))
    {
        if let Some(service) =
            follow(cx, ingress.namespace(), name).filter(|service| !service.has("/spec/externalName"))
        {
            require_port(cx, &service, &port, None);
        }
    }
    let namespace = ingress.namespace();
    for name in BTreeSet::from_iter(ingress.items("/spec/tls").map(|tls| tls.text("/secretName"))) {
        if !name.is_empty() && matches!(cx.get(SECRET, namespace, name), Lookup::Missing) {
            cx.report(Cause::MissingSecret, &format!("TLS Secret {name} does not exist in namespace {namespace}"))
                .fix("Create it, check the controller that issues the certificate, or correct spec.tls.")
                .next(kubectl("get", "secrets", namespace));
        }
    }
    if ingress.has("/status/loadBalancer/ingress/0") {
        return;
    }
    let class = ingress.text("/spec/ingressClassName");
    if !class.is_empty() && matches!(cx.get(INGRESS_CLASS, "", class), Lookup::Missing) {
        cx.report(Cause::MissingIngressClass, &format!("IngressClass {class} does not exist"))
            .fact("The Ingress has no address".to_owned())
            .fix("Install that ingress controller, or correct spec.ingressClassName.")
            .next(kubectl("get", "ingressclasses", ""));
    } else {
        cx.unexplained("has no address. Check that an ingress controller serves its class");
    }
}
