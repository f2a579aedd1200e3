//! The certificates in TLS Secrets.

use serde_json::Value;

use crate::cluster::object::{Object as _, secret_value};
use crate::cluster::source::SECRET;
use crate::evidence::investigation::Investigation;
use crate::evidence::missing;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text;

pub fn check_validity(cx: &mut Investigation<'_>, secret: &Value) {
    let problem = match pki::inspect::facts(&secret_value(secret, "tls.crt")) {
        Ok(facts) if facts.expired(cx.now) => format!("expired at {}", facts.not_after),
        Ok(facts) if facts.not_before > cx.now => format!("is not valid before {}", facts.not_before),
        Err(_) if secret["type"] == "kubernetes.io/tls" => "is not a valid PEM certificate".to_owned(),
        _ => return,
    };
    cx.report(Cause::Certificate, &format!("The certificate in Secret {} {problem}", secret.name()))
        .group_by(secret.uid())
        .blame([Reference::to(secret)])
        .fix("Issue a new certificate, or check the controller that renews it.");
}

/// Checks the Secret with which an Ingress or Gateway serves `hosts`.
pub fn check_serving_certificate(cx: &mut Investigation<'_>, namespace: &str, name: &str, hosts: &[&str]) {
    let Some(secret) = missing::require(cx, Cause::MissingSecret, SECRET, namespace, name) else { return };
    if secret.has("/data") && !(secret.has("/data/tls.crt") && secret.has("/data/tls.key")) {
        cx.report(Cause::MissingKey, &format!("TLS Secret {name} needs the keys tls.crt and tls.key"))
            .fact(format!("Available keys: {}", text::list(secret.pairs("/data").iter().map(|(key, _)| key))))
            .fix("Recreate it with kubectl create secret tls.");
    }
    check_validity(cx, &secret);
    let Ok(facts) = pki::inspect::facts(&secret_value(&secret, "tls.crt")) else { return };
    for host in hosts {
        let wildcard = format!("*.{}", host.split_once('.').unwrap_or_default().1);
        if !facts.names.iter().any(|name| name.eq_ignore_ascii_case(host) || *name == wildcard) {
            cx.suspect(
                Certainty::Latent,
                Cause::Certificate,
                &format!("The certificate in Secret {name} is not for {host}"),
            )
            .fact(format!("Its subject is {}; its alternative names: {}", facts.common_name, text::list(&facts.names)))
            .fix("Issue a certificate that includes the host.");
        }
    }
}
