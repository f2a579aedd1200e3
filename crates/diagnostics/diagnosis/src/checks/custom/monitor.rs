//! prometheus-operator's ServiceMonitors and PodMonitors, which usually have no status.

use std::collections::BTreeSet;

use api::selector::Selector;
use serde_json::Value;

use crate::checks::custom::resource;
use crate::cluster::object::{Object as _, containers};
use crate::cluster::source::{POD, Resource, SERVICE};
use crate::evidence::investigation::Investigation;
use crate::evidence::related;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

const PROMETHEUS_KINDS: [&str; 2] = ["Prometheus", "PrometheusAgent"];

/// Whether a scan must examine all objects of a kind, because none has a status.
pub fn is_monitor(kind: &Resource) -> bool {
    kind.group == "monitoring.coreos.com" && matches!(&*kind.kind, "ServiceMonitor" | "PodMonitor")
}

pub fn check(cx: &mut Investigation<'_>, monitor: &Value) {
    resource::check_status(cx, monitor);
    if !cx.is_scan() {
        check_targets(cx, monitor);
    }
    cx.optional(|cx| check_selected_by_prometheus(cx, monitor));
}

fn check_targets(cx: &mut Investigation<'_>, monitor: &Value) -> Option<()> {
    let (kind, endpoints) = match monitor.text("/kind") {
        "PodMonitor" => (POD, "/spec/podMetricsEndpoints"),
        _ => (SERVICE, "/spec/endpoints"),
    };
    let mut namespaces = Vec::from_iter(monitor.items("/spec/namespaceSelector/matchNames").map(|it| it.text("")));
    if monitor.flag("/spec/namespaceSelector/any") {
        namespaces = vec![""];
    } else if namespaces.is_empty() {
        namespaces.push(monitor.namespace());
    }
    let (selector, mut has_target, mut ports) = (monitor.selector(), false, BTreeSet::new());
    for namespace in namespaces {
        cx.list(kind.within(namespace).labels(&selector.to_string()), &mut |target| {
            let declared = target.items("/spec/ports").chain(containers(&target).flat_map(|it| it.items("/ports")));
            ports.extend(declared.map(|port| port.scalar("/name")).filter(|name| !name.is_empty()));
            has_target = true;
        })?;
    }
    let name = Reference::to(monitor);
    if !has_target {
        let summary = format!("{name} selects no {}: none has labels {selector}", kind.kind);
        cx.suspect(Certainty::Latent, Cause::NoEffect, &summary)
            .fix(&format!("Correct its selector or namespaceSelector, or the labels of the {} itself.", kind.kind))
            .next(text::kubectl("get", kind.plural, monitor.namespace()) + " --show-labels");
        return None;
    }
    let wanted = monitor.items(endpoints).filter_map(|it| it["port"].as_str());
    for port in wanted.filter(|it| !ports.contains(*it)) {
        let summary = format!("{name} scrapes port {port}, but no selected {} has a port of that name", kind.kind);
        cx.report(Cause::WrongPort, &summary)
            .fact(format!("Port names: {}", text::list(&ports)))
            .fix("Use the name of a port, not its number.");
    }
    Some(())
}

fn check_selected_by_prometheus(cx: &mut Investigation<'_>, monitor: &Value) {
    let field = if monitor["kind"] == "PodMonitor" { "podMonitorSelector" } else { "serviceMonitorSelector" };
    let servers = cx.search_once("Prometheus servers".to_owned(), |cx| {
        let kinds =
            related::custom_kinds(cx, &|it| it.group == monitor.group() && PROMETHEUS_KINDS.contains(&&*it.kind));
        let lists = kinds.iter().map(|kind| cx.select(kind.as_kind().within(""), &|_| true));
        lists.collect::<Option<Vec<_>>>().unwrap_or_default().concat()
    });
    let selects = |server: &Value| {
        let sees_namespace = server.namespace() == monitor.namespace()
            || !server["spec"][field.replace("Selector", "NamespaceSelector")].is_null();
        let selector = server["spec"].get(field).and_then(|selector| Selector::from_value(selector).ok());
        sees_namespace && selector.is_some_and(|selector| monitor.is_selected_by(&selector))
    };
    if !servers.is_empty() && !servers.iter().any(selects) {
        let mut lacking = servers[0]["spec"][field].pairs("/matchLabels");
        lacking.retain(|(key, value)| servers.len() == 1 && monitor["metadata"]["labels"][key] != *value);
        let labels = match &lacking[..] {
            [(key, value)] => format!("label {key}={value}"),
            _ => "labels that the selector requires".to_owned(),
        };
        cx.suspect(Certainty::Latent, Cause::NoEffect, &format!("No Prometheus selects {}", Reference::to(monitor)))
            .facts(servers.iter().map(|it| format!("{} has {field} {}", Reference::to(it), it["spec"][field])))
            .fact(format!("The monitor's labels: {}", text::labels(monitor)))
            .fix(&format!("Add the {labels}, and check the server's namespace selector."));
    }
}
