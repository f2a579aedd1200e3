//! The part of NodeRestriction about PodCertificateRequests: a kubelet may only create one that describes its own pod.
//!
//! Signers trust these fields without reading the pod. A mismatch that a lagging cache can cause is a 500, which
//! clients retry; any other is a 403.

use api::{ApiError, meta};
use apiserver_model::authz;
use apiserver_model::object::{items, text};
use features::Version;
use serde_json::Value;

use super::certificates::GROUP;
use super::plain_error;
use crate::operation::Operation;
use crate::plugin::Attributes;

/// Allows a signer that the pod does not mount. The resource is the signer name with `:` in place of `/`.
const VERB: &str = "request-serviceaccounts-podcertificate-signer";
const MIRROR: &str = "kubernetes.io/config.mirror";

pub async fn check(a: &Attributes<'_>, request: &Value, node: &str) -> Result<(), ApiError> {
    let refuse = |why: String| Err(a.forbidden(meta::name(request), &why));
    if a.operation != Operation::Create {
        return refuse(format!("unexpected operation {}", a.operation.name()));
    }
    let field = |name: &str| text(&request["spec"][name]);
    let (named, namespace, account) = (field("nodeName"), meta::namespace(request), field("serviceAccountName"));
    if named != node {
        return refuse(format!(
            "PodCertificateRequest.Spec.NodeName={named:?}, which is not the requesting node {node:?}"
        ));
    }
    let key = format!("{namespace}/{}", field("podName"));
    let subject = format!("PodCertificateRequest for pod {key:?}");

    let (given, actual) = (field("nodeUID"), get_cached_object(a, "minions", "node", node).await?);
    if given != meta::uid(&actual) {
        let why = format!("names node UID {given:?}, inconsistent with the running node ({:?})", meta::uid(&actual));
        return Err(plain_error(format!("{subject} {why}")));
    }

    let (given, pod) = (field("podUID"), get_cached_object(a, "pods", "pod", &key).await?);
    if given != meta::uid(&pod) {
        // Unlike upstream's, this message omits the actual UID, because the pod may be another node's.
        return Err(plain_error(format!("{subject} contains pod UID ({given:?}) which differs from running pod")));
    }
    if pod["spec"]["nodeName"] != node {
        return refuse(format!("pod {key:?} is not running on node {node:?} named in the PodCertificateRequest"));
    }
    if meta::annotation(&pod, MIRROR).is_some() {
        return refuse(format!("pod {key:?} is a mirror pod"));
    }

    let actual = text(&pod["spec"]["serviceAccountName"]);
    if account != actual {
        return refuse(format!(
            "{subject} contains serviceAccountName ({account:?}) that differs from running pod ({actual:?})"
        ));
    }
    let given = field("serviceAccountUID");
    let actual = get_cached_object(a, "serviceaccounts", "service account", &format!("{namespace}/{account}")).await?;
    if given != meta::uid(&actual) {
        return Err(plain_error(format!(
            "{subject} names service account UID {given:?}, which differs from the running service account ({:?})",
            meta::uid(&actual)
        )));
    }

    let signer = field("signerName");
    let is_granted = || {
        let asked = authz::Attributes::resource(VERB, GROUP, &signer.replace('/', ":"), namespace, account);
        a.authorizer.decide(a.writer.user, &asked.in_version(&a.kind.row.version)).allowed
    };
    if a.kind.features.version() < Version::V1_37 || mounts_signer(&pod, signer) || is_granted() {
        return Ok(());
    }
    refuse(format!("pod {key:?} does not mount a podCertificate projected volume for signer {signer:?}"))
}

fn mounts_signer(pod: &Value, signer: &str) -> bool {
    let mut sources = items(&pod["spec"]["volumes"]).flat_map(|volume| items(&volume["projected"]["sources"]));
    sources.any(|source| source["podCertificate"]["signerName"] == signer)
}

async fn get_cached_object(a: &Attributes<'_>, storage_path: &str, noun: &str, key: &str) -> Result<Value, ApiError> {
    let cache = a.listers.cached(storage_path);
    a.listers.caches().wait_for_own_writes(cache).await?;
    let missing =
        || plain_error(format!("while retrieving {noun} {key:?} named in the PodCertificateRequest: not found"));
    cache.get(key).map(|entry| entry.value()).ok_or_else(missing)
}
