//! Controllers whose create requests are rejected by quota, Pod Security, a webhook or another admission plugin.

use serde_json::Value;

use crate::events::{Event, Events};
use crate::investigation::Investigation;
use crate::object::Object as _;
use crate::report::{Cause, Reference};
use crate::service;
use crate::source::{MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS};
use crate::text::{self, kubectl};

/// Reports why a controller's last create request failed, if it did.
pub fn check(cx: &mut Investigation<'_>, owner: &Value) {
    // The condition keeps the first error, while events have the latest.
    let event = Events::of(cx, owner).unresolved(&["FailedCreate"], &["SuccessfulCreate"]).map(Event::describe);
    if let Some(error) = event.or_else(|| owner.condition("ReplicaFailure", "True").map(text::condition)) {
        report(cx, owner, error);
    }
}

/// Classifies an error of the API server.
pub fn report(cx: &mut Investigation<'_>, owner: &Value, error: String) {
    let after = |prefix: &str, end: char| error.split_once(prefix).and_then(|(_, rest)| rest.split(end).next());
    let (namespace, index) = (owner.namespace(), cx.findings.len());
    let blocks = format!("blocks {}", Reference::to(owner));
    if let Some(webhook) = after("admission webhook \"", '"') {
        report_webhook(cx, webhook, &format!("Admission webhook {webhook} {blocks}"), true);
    } else if let Some(webhook) = after("failed calling webhook \"", '"') {
        report_webhook(cx, webhook, &format!("Admission webhook {webhook} cannot be called, which {blocks}"), false);
    } else if let Some(quota) = after("exceeded quota: ", ',') {
        cx.report(Cause::Quota, &format!("ResourceQuota {quota} {blocks}"))
            .fix("Raise the quota, or reduce what the namespace requests.")
            .next(kubectl("describe", &format!("resourcequota/{quota}"), namespace));
    } else if let Some(quota) = after("failed quota: ", ':') {
        cx.report(Cause::Quota, &format!("ResourceQuota {quota} {blocks}"))
            .fix("Set the requests and limits that the quota requires, or add a LimitRange with defaults.")
            .next(kubectl("describe", &format!("resourcequota/{quota}"), namespace));
    } else if let Some(level) = after("violates PodSecurity \"", '"') {
        cx.report(Cause::PodSecurity, &format!("Pod Security level {level} of namespace {namespace} {blocks}"))
            .fix("Change the pod template as the error describes.")
            .next(kubectl("describe namespace", namespace, ""));
    } else {
        cx.report(Cause::CreateRejected, &format!("The API server rejects what {} creates", Reference::to(owner)))
            .fix("Correct the template, or the object that the error names.");
    }
    cx.findings[index].evidence.insert(0, error);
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
    finding.next(Reference::to(&configuration).kubectl("describe"));
    let service = webhook(&configuration).unwrap_or_default().at("/clientConfig/service").clone();
    if !has_answered && !service.is_null() {
        cx.within(&configuration, &mut |cx| _ = service::follow(cx, service.text("/namespace"), service.text("/name")));
    }
}
