//! Publishes the API server's CA as a ClusterTrustBundle, and deletes old PodCertificateRequests.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::certificates::v1::PodCertificateRequest;
use ring::digest::{SHA256, digest};

use crate::meta::{Meta as _, after_seconds};
use crate::plan::{Op, Plan};

/// The signer whose bundle verifies the API server's serving certificate.
pub const SERVING_SIGNER: &str = "kubernetes.io/kube-apiserver-serving";
/// The part of the CA's hash that ends the bundle's name.
const HASH_BYTES: usize = 12;
/// How long a request is kept, whether or not it was answered.
const REQUEST_SECONDS: i64 = 15 * 60;

/// Makes `pem` the only bundle of [`SERVING_SIGNER`]. Other bundles are deleted only after it has been written.
pub fn publish_trust_bundle(pem: &str, bundles: &[Arc<ClusterTrustBundle>]) -> Plan {
    let hash = hex::encode(&digest(&SHA256, pem.as_bytes()).as_ref()[..HASH_BYTES]);
    let name = format!("{}:{hash}", SERVING_SIGNER.replace('/', ":"));
    let of_signer = || bundles.iter().filter(|bundle| bundle.spec.signer_name.as_deref() == Some(SERVING_SIGNER));
    let current = of_signer().find(|bundle| bundle.name() == name);
    let mut plan = Plan::default();
    if current.is_none_or(|bundle| bundle.spec.trust_bundle != pem) {
        let mut wanted = current.map(|bundle| ClusterTrustBundle::clone(bundle)).unwrap_or_default();
        wanted.metadata.name = Some(name.clone());
        wanted.spec.signer_name = Some(SERVING_SIGNER.to_owned());
        pem.clone_into(&mut wanted.spec.trust_bundle);
        plan.push(if current.is_some() { Op::update(&wanted) } else { Op::create(&wanted).tolerate_exists() });
    }
    let obsolete = of_signer().filter(|bundle| bundle.name() != name && !bundle.deleting());
    plan.ops.extend(obsolete.map(|bundle| Op::delete(&**bundle)));
    plan
}

/// Deletes a request 15 minutes after its creation. The kubelet has its own copy of the certificate.
pub fn delete_if_old(request: &PodCertificateRequest, now: Timestamp) -> Plan {
    match request.metadata.creation_timestamp.as_ref().filter(|_| !request.deleting()) {
        Some(created) => Plan::when_due(after_seconds(created.0, REQUEST_SECONDS), now, || Op::delete(request)),
        None => Plan::default(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;
    use crate::testing::{at, object, writes, written};

    #[test]
    fn the_serving_signer_has_one_bundle_with_the_ca() {
        const NAME: &str = "kubernetes.io:kube-apiserver-serving:ba7816bf8f01cfea414140de";
        let bundle = |name: &str, signer: &str, pem: &str| {
            Arc::new(object(json!({"metadata": {"name": name}, "spec": {"signerName": signer, "trustBundle": pem}})))
        };
        let (current, foreign) = (bundle(NAME, SERVING_SIGNER, "abc"), bundle("foreign", "a.io/b", "abc"));
        let plan = publish_trust_bundle("abc", &[bundle("old", SERVING_SIGNER, "x"), Arc::clone(&foreign)]);
        assert_eq!(writes(&plan), [&format!("create clustertrustbundles/{NAME}"), "delete clustertrustbundles/old"]);
        assert_eq!(written::<ClusterTrustBundle>(&plan.ops[0]), *current);
        let plan = publish_trust_bundle("abc", &[bundle(NAME, SERVING_SIGNER, "edited")]);
        assert_eq!(writes(&plan), [format!("update clustertrustbundles/{NAME}")]);
        assert_eq!(written::<ClusterTrustBundle>(&plan.ops[0]), *current);
        assert!(publish_trust_bundle("abc", &[current, foreign]).is_empty());
    }

    #[test]
    fn a_request_is_deleted_after_fifteen_minutes() {
        let request = object(json!({"metadata": {"name": "r", "creationTimestamp": at(0)}}));
        assert_eq!(
            delete_if_old(&request, at(899)),
            Plan { requeue_after: Some(Duration::from_secs(1)), ..Plan::default() }
        );
        assert_eq!(writes(&delete_if_old(&request, at(900))), ["delete podcertificaterequests/r"]);
    }
}
