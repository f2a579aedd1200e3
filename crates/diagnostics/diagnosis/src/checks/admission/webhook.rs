//! Admission webhooks whose servers are unavailable.

use serde_json::Value;

use crate::checks::network::service;
use crate::cluster::object::Object as _;
use crate::evidence::investigation::Investigation;
use crate::findings::problem::Certainty;

pub fn check(cx: &mut Investigation<'_>, configuration: &Value) {
    for webhook in configuration.items("/webhooks").filter(|webhook| webhook.has("/clientConfig/service")) {
        let (target, first) = (webhook.at("/clientConfig/service"), cx.findings.len());
        let (certainty, effect) = match webhook.text("/failurePolicy") {
            "Ignore" => (Certainty::Latent, "is skipped"),
            _ => (Certainty::Certain, "rejects the requests that it matches"),
        };
        cx.cap_certainty(certainty, |cx| {
            let found = service::follow(cx, target.text("/namespace"), target.text("/name"));
            if let Some(found) = found.filter(|found| !found.has("/spec/externalName") && target.has("/port")) {
                service::find_port_or_report(cx, &found, &target.scalar("/port"), None);
            }
        });
        cx.add_evidence_from(first, &format!("Without its server, webhook {} {effect}", webhook.text("/name")));
    }
}
