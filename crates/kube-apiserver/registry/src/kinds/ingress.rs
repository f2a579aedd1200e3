//! Ingress.

use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, Ingress, IngressBackend, IngressLoadBalancerStatus, IngressSpec, IngressStatus,
};

use super::reset_spec_or_status;
use crate::strategy::{Context, Strategy};
use crate::validation::{
    Error, ErrorList, Path, check_name, items, json, load_balancer, maybe_name, names, port, reference, required_name,
    spec, status, text,
};
use crate::warnings;

const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const PATH_TYPES: [&str; 3] = ["Exact", "ImplementationSpecific", "Prefix"];
const BAD_SEQUENCES: [&str; 7] = ["//", "/./", "/../", "%2f", "%2F", "/..", "/."];

pub struct Rules;

impl Strategy for Rules {
    type Object = Ingress;

    const PREPARE_KEEPS_SPEC: bool = true;
    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut Ingress) {
        object.spec.get_or_insert_with(IngressSpec::default);
        let status = object.status.get_or_insert_with(IngressStatus::default);
        status.load_balancer.get_or_insert_with(IngressLoadBalancerStatus::default);
    }

    fn prepare_create(&self, object: &mut Ingress, _ctx: &Context) {
        object.status = Some(IngressStatus { load_balancer: Some(IngressLoadBalancerStatus::default()) });
    }

    fn prepare_update(&self, new: &mut Ingress, old: &Ingress, ctx: &Context) {
        reset_spec_or_status!(new, old, ctx);
    }

    fn validate_create(&self, object: &Ingress, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        validate(&object.spec.clone().unwrap_or_default(), &mut errs);
        if let (Some(annotated), Some(named)) = classes(object)
            && annotated != named
        {
            let detail = "must match `ingressClassName` when both are specified";
            errs.push(Error::invalid(&Path::new("annotations").child(CLASS_ANNOTATION), annotated.as_str(), detail));
        }
        errs
    }

    fn validate_update(&self, new: &Ingress, _old: &Ingress, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if !ctx.status {
            validate(&new.spec.clone().unwrap_or_default(), &mut errs);
        } else if let Some(of) = new.status.as_ref().and_then(|s| s.load_balancer.as_ref()) {
            for (path, entry) in items(&of.ingress, &status().child("loadBalancer.ingress")) {
                load_balancer::address(text(&entry.ip), text(&entry.hostname), &path, &mut errs);
            }
        }
        errs
    }

    fn warnings(&self, object: &Ingress) -> Vec<String> {
        let advice = "annotation \"kubernetes.io/ingress.class\" is deprecated, \
            please use 'spec.ingressClassName' instead";
        let applies = warnings::is_new(&object.metadata) && matches!(classes(object), (Some(_), None));
        Vec::from_iter(applies.then(|| advice.to_owned()))
    }

    fn status_warnings(&self, object: &Ingress) -> Vec<String> {
        let all = object.status.iter().filter_map(|of| of.load_balancer.as_ref()?.ingress.as_ref()).flatten();
        warnings::load_balancer_status(all.map(|ingress| &ingress.ip))
    }
}

/// Returns the ingress class from the legacy annotation, and the one from the spec.
fn classes(object: &Ingress) -> (Option<&String>, Option<&String>) {
    let annotated = object.metadata.annotations.as_ref().and_then(|all| all.get(CLASS_ANNOTATION));
    (annotated, object.spec.as_ref().and_then(|s| s.ingress_class_name.as_ref()))
}

fn validate(s: &IngressSpec, errs: &mut ErrorList) {
    let rules = s.rules.as_ref().is_some_and(|r| !r.is_empty());
    if !rules && s.default_backend.is_none() {
        errs.push(Error::invalid(&spec(), json(&s.rules), "either `defaultBackend` or `rules` must be specified"));
    }
    if let Some(b) = &s.default_backend {
        validate_backend(b, &spec().child("defaultBackend"), errs);
    }
    for (path, rule) in items(&s.rules, &spec().child("rules")) {
        validate_host(text(&rule.host), &path.child("host"), errs);
        let Some(http) = &rule.http else { continue };
        let path = path.child("http").child("paths");
        if http.paths.is_empty() {
            errs.push(Error::required(&path, ""));
        }
        for (i, p) in http.paths.iter().enumerate() {
            validate_http_path(p, &path.index(i), errs);
        }
    }
    for (path, tls) in items(&s.tls, &spec().child("tls")) {
        for (path, name) in items(&tls.hosts, &path.child("hosts")) {
            check_name(name, host_name_errors, &path, errs);
        }
        maybe_name(text(&tls.secret_name), names::dns_subdomain, &path.child("secretName"), errs);
    }
    if let Some(class) = s.ingress_class_name.as_deref() {
        check_name(class, names::dns_subdomain, &spec().child("ingressClassName"), errs);
    }
}

fn validate_host(name: &str, path: &Path, errs: &mut ErrorList) {
    if name.is_empty() {
        return;
    }
    if gosyntax::net::ip(name).is_some() {
        errs.push(Error::invalid(path, name, "must be a DNS name, not an IP address"));
    }
    check_name(name, host_name_errors, path, errs);
}

fn host_name_errors(name: &str) -> Vec<String> {
    if name.contains('*') { names::wildcard_subdomain(name) } else { names::dns_subdomain(name) }
}

fn validate_http_path(p: &HTTPIngressPath, path: &Path, errs: &mut ErrorList) {
    let target = text(&p.path);
    match p.path_type.as_str() {
        "" => return errs.push(Error::required(&path.child("pathType"), "pathType must be specified")),
        "Exact" | "Prefix" => {
            if !target.starts_with('/') {
                errs.push(Error::invalid(&path.child("path"), target, "must be an absolute path"));
            }
            for bad in BAD_SEQUENCES {
                let is_suffix = bad == "/.." || bad == "/.";
                if (is_suffix && target.ends_with(bad)) || (!is_suffix && target.contains(bad)) {
                    let detail = if is_suffix {
                        format!("cannot end with '{bad}'")
                    } else {
                        format!("must not contain '{bad}'")
                    };
                    errs.push(Error::invalid(&path.child("path"), target, &detail));
                }
            }
        }
        "ImplementationSpecific" => {
            if !target.is_empty() && !target.starts_with('/') {
                errs.push(Error::invalid(&path.child("path"), target, "must be an absolute path"));
            }
        }
        other => errs.push(Error::not_supported(&path.child("pathType"), other, &PATH_TYPES)),
    }
    validate_backend(&p.backend, &path.child("backend"), errs);
}

fn validate_backend(b: &IngressBackend, path: &Path, errs: &mut ErrorList) {
    match (&b.service, &b.resource) {
        (Some(_), Some(_)) => {
            errs.push(Error::invalid(path, "", "cannot set both resource and service backends"));
        }
        (None, None) => errs.push(Error::invalid(path, "", "resource or service backend is required")),
        (None, Some(resource)) => {
            reference::group(&resource.api_group, &path.child("resource"), errs);
            reference::kind_and_name(&resource.kind, &resource.name, &path.child("resource"), errs);
        }
        (Some(service), None) => {
            required_name(&service.name, names::dns_label, &path.child("service.name"), errs);
            let (name, number) = service.port.as_ref().map_or(("", 0), |p| (text(&p.name), p.number.unwrap_or(0)));
            match (name, number) {
                ("", 0) => errs.push(Error::required(path, "port name or number is required")),
                ("", number) => port(number, &path.child("service.port").child("number"), errs),
                (name, 0) => check_name(name, names::port_name, &path.child("service.port").child("name"), errs),
                _ => errs.push(Error::invalid(path, "", "cannot set both port name & port number")),
            }
        }
    }
}
