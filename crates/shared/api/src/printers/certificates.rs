//! CertificateSigningRequests.

use jiff::SignedDuration;
use serde_json::Value;

use super::{NONE, age, age_column, column, list, printer, text, text_or};
use crate::table::Printer;
use crate::{duration, meta};

pub fn certificate_signing_request() -> Printer {
    let columns = vec![
        age_column(),
        column("SignerName", "string", "The name of the requested signer."),
        column("Requestor", "string", "The user who created the request."),
        column("RequestedDuration", "string", "The requested lifetime of the certificate."),
        column("Condition", "string", "The approval and issuance status of the request."),
    ];
    printer(columns, |request| {
        let requested = request.pointer("/spec/expirationSeconds").and_then(Value::as_i64);
        let requested =
            requested.map_or_else(|| NONE.to_owned(), |s| duration::format_age(SignedDuration::from_secs(s)));
        vec![
            meta::name(request).into(),
            age(request),
            text_or(request, "/spec/signerName", NONE).into(),
            text(request, "/spec/username").into(),
            requested.into(),
            condition(request).into(),
        ]
    })
}

fn condition(request: &Value) -> String {
    let has = |kind: &str| list(request, "/status/conditions").iter().any(|c| c["type"] == kind);
    let decided = match () {
        () if has("Denied") => "Denied",
        () if has("Approved") => "Approved",
        () => "Pending",
    };
    let failed = if has("Failed") { ",Failed" } else { "" };
    let issued = if text(request, "/status/certificate").is_empty() { "" } else { ",Issued" };
    format!("{decided}{failed}{issued}")
}
