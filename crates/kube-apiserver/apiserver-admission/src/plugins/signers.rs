//! Authorizes writes on behalf of a signer: `attest` for ClusterTrustBundles, `sign` for PodCertificateRequests.

use api::field::{Error, Path};
use api::{ApiError, ErrorList, meta};
use serde_json::Value;

use super::certificates::{GROUP, may_act_for_signer};
use crate::operation::Operation;
use crate::plugin::Attributes;

fn signer_name(object: &Value) -> &str {
    object["spec"]["signerName"].as_str().unwrap_or_default()
}

pub fn writes_trust_bundle(a: &Attributes<'_>) -> bool {
    a.kind.is(GROUP, "clustertrustbundles") && matches!(a.operation, Operation::Create | Operation::Update)
}

/// ClusterTrustBundleAttest: requires `attest` to create or change a bundle that has a signer.
pub async fn validate_trust_bundle(a: &Attributes<'_>, bundle: &Value) -> Result<(), ApiError> {
    // The garbage collector must be able to change owners and finalizers. Pods select bundles by label.
    let is_unchanged = |old: &Value| {
        old["spec"] == bundle["spec"]
            && meta::labels(old) == meta::labels(bundle)
            && meta::annotations(old) == meta::annotations(bundle)
    };
    let signer = signer_name(bundle);
    if signer.is_empty() || a.old.is_some_and(is_unchanged) || may_act_for_signer(a, signer, "attest") {
        return Ok(());
    }
    Err(a.forbidden(meta::name(bundle), &format!("user not permitted to attest for signerName {signer:?}")))
}

/// Requires `sign` to change the status of a request. Upstream checks this in validation, so it cannot be disabled.
pub fn validate_pod_certificate(a: &Attributes<'_>, request: &Value) -> Result<(), ApiError> {
    let is_status_write = a.subresource == "status" && a.kind.is(GROUP, "podcertificaterequests");
    let Some(old) = a.old.filter(|old| is_status_write && old["status"] != request["status"]) else {
        return Ok(());
    };
    let signer = signer_name(old);
    if may_act_for_signer(a, signer, "sign") {
        return Ok(());
    }
    let why = format!("User {:?} is not permitted to \"sign\" for signer {signer:?}", a.writer.user.name);
    a.require_valid(request, &ErrorList::from_iter([Error::forbidden(&Path::new("spec").child("signerName"), &why)]))
}
