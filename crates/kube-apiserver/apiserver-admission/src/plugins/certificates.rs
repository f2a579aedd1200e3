//! Records who requests a certificate, and checks who may approve and sign it: CertificateApproval, CertificateSigning
//! and CertificateSubjectRestriction.

use api::{ApiError, meta};
use apiserver_model::authz;
use apiserver_model::user::MASTERS;
use base64::Engine as _;
use serde_json::{Value, json};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer as _, X509Name};

use crate::config::PluginName;
use crate::operation::Operation;
use crate::plugin::Attributes;

pub(super) const GROUP: &str = "certificates.k8s.io";
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

/// Sets the requester of a new CSR to the user who creates it.
pub fn admit(a: &Attributes<'_>, request: &mut Value) -> Result<(), ApiError> {
    if !is_csr(a, "") || a.operation != Operation::Create {
        return Ok(());
    }
    let Some(spec) = request.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
    let user = a.writer.user;
    for (field, value) in [("username", &user.name), ("uid", &user.uid)] {
        spec.remove(field);
        if !value.is_empty() {
            spec.insert(field.to_owned(), json!(value));
        }
    }
    spec.insert("groups".to_owned(), json!(user.groups));
    spec.remove("extra");
    if !user.extra.is_empty() {
        spec.insert("extra".to_owned(), json!(user.extra));
    }
    Ok(())
}

pub fn validate(a: &Attributes<'_>, request: &Value) -> Result<(), ApiError> {
    let signer = request.pointer("/spec/signerName").and_then(Value::as_str).unwrap_or_default();
    let old = a.old.unwrap_or(&Value::Null);
    match a.operation {
        Operation::Create
            if is_csr(a, "") && signer == CLIENT_SIGNER && a.is_on(PluginName::CertificateSubjectRestriction) =>
        {
            check_subject(a, request)
        }
        Operation::Update if is_csr(a, "approval") && a.is_on(PluginName::CertificateApproval) => {
            check_signer_permission(a, request, signer, "approve")
        }
        Operation::Update
            if is_csr(a, "status") && is_signer_update(old, request) && a.is_on(PluginName::CertificateSigning) =>
        {
            check_signer_permission(a, request, signer, "sign")
        }
        _ => Ok(()),
    }
}

fn is_csr(a: &Attributes<'_>, subresource: &str) -> bool {
    a.subresource == subresource && a.kind.is(GROUP, "certificatesigningrequests")
}

/// Returns whether the update is a signer's: it changes the certificate, or the conditions that report a failure.
fn is_signer_update(old: &Value, new: &Value) -> bool {
    ["certificate", "conditions"].iter().any(|field| old["status"][field] != new["status"][field])
}

/// Whether the user has `verb` on the signer itself, or on all signers of its domain.
pub(super) fn may_act_for_signer(a: &Attributes<'_>, signer: &str, verb: &str) -> bool {
    let domain = signer.split_once('/').map_or(signer, |(domain, _)| domain);
    [signer, &format!("{domain}/*")].iter().any(|name| {
        let asked = authz::Attributes::resource(verb, GROUP, "signers", "", name);
        a.authorizer.decide(a.writer.user, &asked).allowed
    })
}

fn check_signer_permission(a: &Attributes<'_>, request: &Value, signer: &str, verb: &str) -> Result<(), ApiError> {
    if may_act_for_signer(a, signer, verb) {
        return Ok(());
    }
    let why = format!("user not permitted to {verb} requests with signerName {signer:?}");
    Err(a.forbidden(meta::name(request), &why))
}

/// Returns whether the subject of the requested certificate passes a test.
pub fn subject_matches(
    a: &Attributes<'_>,
    request: &Value,
    holds: impl Fn(&X509Name<'_>) -> bool,
) -> Result<bool, ApiError> {
    let encoded = request.pointer("/spec/request").and_then(Value::as_str).unwrap_or_default();
    let pem = base64::engine::general_purpose::STANDARD.decode(encoded).unwrap_or_default();
    let block = Pem::iter_from_buffer(&pem).next().and_then(Result::ok);
    let parsed = block.as_ref().and_then(|block| X509CertificationRequest::from_der(&block.contents).ok());
    let (_, parsed) = parsed.ok_or_else(|| a.forbidden(meta::name(request), "could not parse CSR"))?;
    Ok(holds(&parsed.certification_request_info.subject))
}

/// Rejects a client certificate request for the group `system:masters`.
fn check_subject(a: &Attributes<'_>, request: &Value) -> Result<(), ApiError> {
    let refuse = |why: &str| Err(a.forbidden(meta::name(request), why));
    // Ignore zero bytes, because some ASN.1 string types use several bytes per character.
    let is_masters = |group: &[u8]| group.iter().filter(|byte| **byte != 0).eq(MASTERS.as_bytes());
    if subject_matches(a, request, |subject| subject.iter_organization().any(|group| is_masters(group.as_slice())))? {
        return refuse(&format!("use of {CLIENT_SIGNER} signer with {MASTERS} group is not allowed"));
    }
    Ok(())
}
