//! Follows a missing or outdated object to the custom resource that should produce it.

use serde_json::Value;

use crate::checks::operators::controller;
use crate::cluster::object::Object as _;
use crate::cluster::source::Resource;
use crate::custom_resources::catalog::Entry;
use crate::custom_resources::links::{self, Link};
use crate::custom_resources::{operators, status};
use crate::evidence::investigation::Investigation;
use crate::evidence::related;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};

/// If the finding at `index` is about a missing or outdated object, checks the custom resource that should produce it.
pub fn find_root_cause(cx: &mut Investigation<'_>, index: usize) {
    let (problem, first) = (&cx.findings[index], cx.findings.len());
    let is_missing = match problem.cause {
        Cause::MissingSecret | Cause::MissingConfigMap | Cause::MissingService | Cause::MissingReference => true,
        Cause::MissingKey | Cause::Certificate | Cause::ImagePull => false,
        _ => return,
    };
    let (certainty, blamed) = (problem.certainty, problem.meta.blamed.first().cloned());
    let Some(wanted) = blamed.filter(|_| certainty > Certainty::Advice) else { return };
    let Some((object, is_certain)) = find_producer(cx, &wanted, is_missing) else { return };
    let (producer, mut found) = (Reference::to(&object), false);
    cx.cap_certainty(certainty, |cx| {
        found = cx.follow(&object) || (is_missing && cx.with_object(&object, |cx| controller::check(cx, &object)));
    });
    let problem = &mut cx.findings[index];
    if !is_certain {
        problem.fact(format!("{producer} is failing, and may be meant to create it"));
        problem.fix = format!("Check {producer} first. Otherwise: {}", problem.fix);
    } else if found || is_missing {
        let (verb, kind) = (if found { "Fix" } else { "Check" }, &wanted.kind);
        problem
            .fix(&format!("{verb} {producer}, whose controller writes this {kind}. Do not write it by hand."))
            .next(producer.kubectl("describe"));
        problem.meta.is_effect = found;
        let effect = format!("As a result: {}", problem.summary);
        cx.add_evidence_from(first, &effect);
    }
}

/// Returns the producer, and whether its spec or status names the output. If the output is missing, a failing object
/// whose name is a prefix of the wanted name also counts.
pub fn find_producer(cx: &mut Investigation<'_>, wanted: &Reference, is_missing: bool) -> Option<(Value, bool)> {
    if wanted.namespace.is_empty() || wanted.name.is_empty() {
        return None;
    }
    let is_wanted = |link: &Link| link.refers_to(&wanted.kind, &wanted.namespace, &wanted.name);
    let (mut declared, mut guessed) = (None, Vec::new());
    visit_custom_resources(cx, &wanted.namespace, &mut |entry| {
        if entry.outputs.iter().any(is_wanted) {
            declared =
                Some((entry.resource.clone(), entry.namespace.clone(), entry.name.clone(), entry.failing_object()));
        } else if is_missing && (wanted.name == entry.name || wanted.name.starts_with(&format!("{}-", entry.name))) {
            guessed.extend(entry.failing_object().filter(|object| could_create(object, &wanted.namespace)));
        }
    });
    let declared = declared.and_then(|(resource, namespace, name, object)| {
        object.or_else(|| related::get(cx, &resource, &Link { namespace, name, ..Link::default() }).found())
    });
    let declared = declared.filter(|object| !is_missing || creates_output(object));
    let guessed = guessed.into_iter().max_by_key(|object| object.name().len());
    // An object that refers to the wanted one is a consumer, not its producer.
    [(declared, true), (guessed, false)].into_iter().find_map(|(object, is_certain)| {
        object.filter(|it| !links::inputs(it).iter().any(is_wanted)).map(|object| (object, is_certain))
    })
}

/// External Secrets and the Vault Secrets Operator can be set to write only to a Secret that exists.
fn creates_output(object: &Value) -> bool {
    match object.group() {
        "external-secrets.io" => {
            !matches!(object.text("/spec/target/creationPolicy"), "Merge" | "None")
                && !object.has("/spec/target/manifest")
        }
        "secrets.hashicorp.com" => object.flag("/spec/destination/create"),
        _ => true,
    }
}

/// Visits the custom resources of a namespace, and the Flux and Argo CD resources of all namespaces, if the user may
/// list them.
fn visit_custom_resources(cx: &mut Investigation<'_>, namespace: &str, visit: &mut dyn FnMut(&Entry)) {
    let is_deployer = |kind: &Resource| operators::is_gitops_deployer(&kind.group, &kind.kind);
    let deployers = related::custom_kinds(cx, &is_deployer);
    let is_complete = related::visit_catalog_entries(cx, &deployers, "", visit);
    let others = related::custom_kinds(cx, &|kind| kind.namespaced && !(is_complete && is_deployer(kind)));
    related::visit_catalog_entries(cx, &others, namespace, visit);
}

/// Whether an object is stuck, and might create objects in this namespace that it does not name.
fn could_create(object: &Value, namespace: &str) -> bool {
    let targets = ["/spec/targetNamespace", "/spec/destination/namespace", "/metadata/namespace"];
    let has_unknown_outputs = operators::is_gitops_deployer(object.group(), object.text("/kind"))
        || (operators::controller_name_suffixes(object).is_none() && links::outputs(object).is_empty());
    has_unknown_outputs
        && targets.iter().find_map(|at| object.at(at).as_str()) == Some(namespace)
        && (!status::failures(object).is_empty() || status::is_unreconciled(object))
}

/// The custom resource that should create the pods of a Service: its owner, or a failing one that its selector names.
pub fn pod_producer(cx: &mut Investigation<'_>, service: &Value) -> Option<Value> {
    related::owner(cx, service).or_else(|| {
        let (selector, mut found) = (service.pairs("/spec/selector"), None);
        visit_custom_resources(cx, service.namespace(), &mut |entry| {
            // Operators label their pods with keys such as `cnpg.io/cluster` and `prometheus`.
            let is_own = |key: &str| key.contains(&entry.resource.kind.to_lowercase());
            if let Some((key, _)) = selector.iter().filter(|it| it.1 == entry.name).max_by_key(|it| is_own(it.0)) {
                let is_here = is_own(key) && entry.namespace == service.namespace();
                found = found
                    .take()
                    .or(entry.failing_object().filter(|it| is_here || could_create(it, service.namespace())));
            }
        });
        found
    })
}

/// Suspects the custom resources that own, deploy or scale a workload, if they are failing.
pub fn check_managing_resources(cx: &mut Investigation<'_>, workload: &Value) {
    let mut managers = Vec::from_iter(related::owner(cx, workload));
    let is_deployed = ["/metadata/labels", "/metadata/annotations"]
        .iter()
        .flat_map(|at| workload.pairs(at))
        .any(|(key, _)| key.contains("fluxcd.io/") || key.starts_with("argocd.argoproj.io/"));
    let is_workload = |link: &Link| link.refers_to(workload.text("/kind"), workload.namespace(), workload.name());
    let deployers = related::custom_kinds(cx, &|it| is_deployed && operators::is_gitops_deployer(&it.group, &it.kind));
    related::visit_catalog_entries(cx, &deployers, "", &mut |entry| {
        let label = |key: &str| &workload["metadata"]["labels"][format!("{}/{key}", entry.resource.group)];
        if (*label("name") == entry.name && *label("namespace") == entry.namespace)
            || entry.outputs.iter().any(is_workload)
        {
            managers.extend(entry.failing_object());
        }
    });
    let scalers = related::custom_kinds(cx, &|it| it.group == "keda.sh" && it.kind == "ScaledObject");
    related::visit_catalog_entries(cx, &scalers, workload.namespace(), &mut |entry| {
        managers.extend(entry.failing_object().filter(|it| links::inputs(it).iter().any(is_workload)));
    });
    managers.retain(status::needs_attention);
    cx.cap_certainty(Certainty::Latent, |cx| cx.follow_all(&managers));
}
