//! Finds the workload that reconciles a custom resource, and reports it if it is down.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::cluster::source::{CLUSTER_ROLE, CLUSTER_ROLE_BINDING, DEPLOYMENT, Kind, STATEFUL_SET};
use crate::custom_resources::operators;
use crate::evidence::investigation::Investigation;
use crate::findings::report::{Cause, Reference};

const WORKLOADS: [Kind<'static>; 2] = [DEPLOYMENT, STATEFUL_SET];
const MAX_CANDIDATES: usize = 5;

/// Returns whether a cause was found. A controller that is not found may run outside the cluster.
pub fn check(cx: &mut Investigation<'_>, object: &Value) -> bool {
    cx.optional(|cx| {
        let key = format!("controller of {}.{}", object.text("/kind"), object.group());
        let workloads = cx.search_once(key, |cx| find_controllers(cx, object));
        if workloads.iter().any(|workload| workload.int("/status/readyReplicas") > 0) {
            return;
        }
        for workload in workloads.iter() {
            let (first, reference) = (cx.findings.len(), Reference::to(workload));
            if workload.at("/spec/replicas") == 0 {
                cx.with_object(workload, |cx| {
                    cx.report(Cause::NoController, &format!("The operator {reference} is scaled to zero"))
                        .blame([reference.clone()])
                        .fix("Scale it up, unless it was stopped on purpose.");
                });
            } else {
                cx.follow(workload);
            }
            let effect =
                format!("{reference} in {} is the controller of {}", reference.namespace, Reference::to(object));
            cx.add_evidence_from(first, &effect);
        }
    })
}

fn find_controllers(cx: &mut Investigation<'_>, object: &Value) -> Vec<Value> {
    let endings = operators::controller_name_suffixes(object);
    let mut found =
        endings.map_or(Vec::new(), |all| by_name(cx, &|name| all.split(',').any(|end| name.ends_with(end))));
    if found.is_empty() {
        found = controllers_by_rbac(cx, object);
    }
    if !found.is_empty() || endings.is_some() {
        return found;
    }
    // For `widgets.acme.io`, this finds `widget-operator` and `acme-controller-manager`.
    let (kind, project) = (object.text("/kind").to_lowercase(), object.group().rsplit('.').nth(1).unwrap_or_default());
    by_name(cx, &|name| {
        let start = ["-operator", "-controller", "-controller-manager"].iter().find_map(|end| name.strip_suffix(end));
        start.is_some_and(|start| start == kind || start == project)
    })
}

fn by_name(cx: &mut Investigation<'_>, is_match: &dyn Fn(&str) -> bool) -> Vec<Value> {
    let mut found = Vec::new();
    for kind in WORKLOADS {
        let names = cx.or_not_examined("operators", cx.source.names(kind.within(""))).unwrap_or_default();
        for (namespace, name) in names.iter().filter(|(_, name)| is_match(name)).take(MAX_CANDIDATES) {
            found.extend(cx.get(kind, namespace, name).found());
        }
    }
    found
}

/// The workloads whose ServiceAccount has a ClusterRole that names the kind's status subresource for writing.
fn controllers_by_rbac(cx: &mut Investigation<'_>, object: &Value) -> Vec<Value> {
    let kinds = cx.catalog.kinds().unwrap_or_default();
    let kind = kinds.iter().find(|it| it.group == object.group() && object["kind"] == it.kind);
    let Some(status) = kind.map(|kind| format!("{}/status", kind.plural)) else { return Vec::new() };
    let writes_status = |rule: &Value| {
        rule.items("/apiGroups").any(|group| group == object.group())
            && rule.items("/resources").any(|resource| *resource == status)
            && rule.items("/verbs").any(|verb| matches!(verb.text(""), "update" | "patch" | "*"))
    };
    let roles = cx.select(CLUSTER_ROLE.within(""), &|role| role.items("/rules").any(writes_status)).unwrap_or_default();
    if roles.is_empty() {
        return roles;
    }
    let grants = |binding: &Value| roles.iter().any(|role| binding.text("/roleRef/name") == role.name());
    let bindings = cx.select(CLUSTER_ROLE_BINDING.within(""), &grants).unwrap_or_default();
    let subjects = bindings.iter().flat_map(|it| it.items("/subjects")).filter(|it| it["kind"] == "ServiceAccount");
    let accounts = BTreeSet::from_iter(subjects.map(|it| (it.text("/namespace"), it.text("/name"))));
    let mut found = Vec::new();
    for (namespace, name) in accounts.into_iter().take(MAX_CANDIDATES) {
        let uses = |it: &Value| it.at("/spec/template/spec/serviceAccountName").as_str().unwrap_or("default") == name;
        found.extend(WORKLOADS.into_iter().filter_map(|kind| cx.select(kind.within(namespace), &uses)).flatten());
    }
    found
}
