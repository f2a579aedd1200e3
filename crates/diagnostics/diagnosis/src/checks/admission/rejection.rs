//! Controllers whose create requests are rejected by quota, Pod Security, a webhook or another admission plugin.

use serde_json::Value;

use crate::checks::network::service;
use crate::cluster::object::Object as _;
use crate::cluster::source::{
    LIMIT_RANGE, MUTATING_WEBHOOKS, NAMESPACE, PRIORITY_CLASS, RESOURCE_QUOTA, RUNTIME_CLASS, SERVICE_ACCOUNT,
    VALIDATING_WEBHOOKS,
};
use crate::evidence::events::{Event, Events};
use crate::evidence::investigation::Investigation;
use crate::evidence::missing;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text::{self, kubectl};

/// Reports why a controller's last create request failed, if it did.
pub fn check(cx: &mut Investigation<'_>, owner: &Value) {
    // A scan requests the events of a controller only if its cached events have a warning, which is rare.
    let may_have_event = !cx.is_scan() || Events::notable_of(cx, owner).latest(|it| it.is_warning).is_some();
    let events = may_have_event.then(|| Events::of(cx, owner));
    // The condition keeps the first error, while events have the latest.
    let event = events.and_then(|it| it.unresolved(&["FailedCreate"], &["SuccessfulCreate"]).map(Event::describe));
    if let Some(error) = event.or_else(|| owner.condition("ReplicaFailure", "True").map(text::condition)) {
        report(cx, owner, error);
    }
}

/// Classifies an error of the API server.
pub fn report(cx: &mut Investigation<'_>, owner: &Value, error: String) {
    let after = |prefix: &str, end: char| error.split_once(prefix).and_then(|(_, rest)| rest.split(end).next());
    let (namespace, index) = (owner.namespace(), cx.findings.len());
    let blocks = format!("blocks {}", Reference::to(owner));
    let report_quota = |cx: &mut Investigation<'_>, quota: &str, fix: &str| {
        cx.report(Cause::Quota, &format!("ResourceQuota {quota} {blocks}"))
            .group_by(&format!("{namespace} {quota}"))
            .blame([Reference::named(RESOURCE_QUOTA, namespace, quota)])
            .fix(fix)
            .next(kubectl("describe", &format!("resourcequota/{quota}"), namespace));
    };
    if let Some(webhook) = after("admission webhook \"", '"') {
        report_webhook(cx, webhook, &format!("Admission webhook {webhook} {blocks}"), true);
    } else if let Some(webhook) = after("failed calling webhook \"", '"') {
        report_webhook(cx, webhook, &format!("Admission webhook {webhook} cannot be called, which {blocks}"), false);
    } else if let Some(quota) = after("exceeded quota: ", ',') {
        report_quota(cx, quota, "Raise the quota, or reduce what the namespace requests.");
    } else if let Some(quota) = after("failed quota: ", ':') {
        report_quota(
            cx,
            quota,
            "Set the requests and limits that the quota requires, or add a LimitRange with defaults.",
        );
    } else if let Some(level) = after("violates PodSecurity \"", '"') {
        cx.report(Cause::PodSecurity, &format!("Pod Security level {level} of namespace {namespace} {blocks}"))
            .blame([Reference::named(NAMESPACE, "", namespace)])
            .fix("Change the pod template as the error describes.")
            .next(kubectl("describe namespace", namespace, ""));
    } else {
        let (hint, blamed) = objects_in_error(cx, owner, &error);
        cx.report(Cause::CreateRejected, &format!("The API server rejects what {} creates", Reference::to(owner)))
            .facts(hint)
            .blame(blamed)
            .fix("Correct the template, or the object that the error names.");
    }
    cx.findings[index].evidence.insert(0, error);
}

/// Finds the objects that a rejection is about, and a line of evidence on them.
fn objects_in_error(cx: &mut Investigation<'_>, owner: &Value, error: &str) -> (Option<String>, Vec<Reference>) {
    let (namespace, error) = (owner.namespace(), error.to_lowercase());
    for (kind, scope, field) in [
        (SERVICE_ACCOUNT, namespace, "serviceAccountName"),
        (PRIORITY_CLASS, "", "priorityClassName"),
        (RUNTIME_CLASS, "", "runtimeClassName"),
    ] {
        let is_missing = error.contains(&kind.kind.to_lowercase()) && error.contains(" found");
        if let Some(name) = owner.at("/spec/template/spec")[field].as_str().filter(|_| is_missing) {
            return (missing::hint(cx, kind, scope, name), vec![Reference::named(kind, scope, name)]);
        }
    }
    let is_limit =
        [" per container", " per pod", "must be less than or equal to"].iter().any(|part| error.contains(part));
    let ranges = is_limit.then(|| cx.select(LIMIT_RANGE.within(namespace), &|_| true)).flatten().unwrap_or_default();
    let evidence = ranges.first().map(|range| format!("LimitRange {} sets {}", range.name(), range.at("/spec/limits")));
    (evidence, ranges.iter().map(Reference::to).collect())
}

fn report_webhook(cx: &mut Investigation<'_>, name: &str, summary: &str, has_answered: bool) {
    let webhook = |configuration: &Value| configuration.items("/webhooks").find(|hook| hook["name"] == name).cloned();
    let configuration = [VALIDATING_WEBHOOKS, MUTATING_WEBHOOKS]
        .into_iter()
        .find_map(|kind| cx.select(kind.within(""), &|configuration| webhook(configuration).is_some())?.pop());
    let finding = cx.report(Cause::Webhook, summary).fix(if has_answered {
        "Change the template to satisfy the webhook."
    } else {
        "Restore the webhook's server, or delete its configuration if it was uninstalled."
    });
    let Some(configuration) = configuration else { return };
    finding.blame([Reference::to(&configuration)]).next(Reference::to(&configuration).kubectl("describe"));
    let service = webhook(&configuration).unwrap_or_default().at("/clientConfig/service").clone();
    if !has_answered && !service.is_null() {
        finding.group_by(name);
        let first = cx.findings.len();
        cx.explain_last_finding(|cx| {
            cx.with_object(&configuration, |cx| service::follow(cx, service.text("/namespace"), service.text("/name")));
        });
        cx.add_evidence_from(first, &format!("Admission webhook {name} needs it"));
    }
}
