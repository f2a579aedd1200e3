//! ImagePolicyWebhook: asks a backend whether a pod's images may run.

use api::{ApiError, meta};
use apiserver_model::object::items;
use serde_json::{Value, json};

use crate::operation::Operation;
use crate::plugin::Attributes;

/// Sends an ImageReview for a new or updated pod, and for ephemeral containers.
pub async fn validate(a: &Attributes<'_>, pod: &Value) -> Result<(), ApiError> {
    let applies = a.kind.is("", "pods") && matches!(a.operation, Operation::Create | Operation::Update);
    let Some(policy) = a.flags.settings.image_policy.as_ref().filter(|_| applies) else { return Ok(()) };
    let review = match a.subresource {
        "" => review(pod, &["containers", "initContainers"]),
        "ephemeralcontainers" => review(pod, &["ephemeralContainers"]),
        _ => return Ok(()),
    };
    let status = match Box::pin(policy.review(&review)).await {
        Ok(status) => status,
        Err(error) if policy.default_allow => {
            tracing::warn!(error, "image policy webhook failed; admitting the pod because of defaultAllow");
            audit(a, "failed-open", "true");
            return Ok(());
        }
        Err(error) => return Err(a.forbidden(meta::name(pod), &error)),
    };
    for (key, value) in status["auditAnnotations"].as_object().into_iter().flatten() {
        audit(a, key, value.as_str().unwrap_or_default());
    }
    let why = match status["reason"].as_str().unwrap_or_default() {
        _ if status["allowed"] == true => return Ok(()),
        "" => "one or more images rejected by webhook backend".to_owned(),
        reason => format!("image policy webhook backend denied one or more images: {reason}"),
    };
    Err(a.forbidden(meta::name(pod), &why))
}

fn review(pod: &Value, lists: &[&str]) -> Value {
    let containers = lists.iter().flat_map(|list| items(&pod["spec"][list])).map(|it| json!({"image": it["image"]}));
    let mut spec = json!({"containers": Value::from_iter(containers), "namespace": meta::namespace(pod)});
    for (key, value) in meta::annotations(pod).into_iter().filter(|(key, _)| key.contains(".image-policy.k8s.io/")) {
        spec["annotations"][key] = value.into();
    }
    json!({"apiVersion": "imagepolicy.k8s.io/v1alpha1", "kind": "ImageReview", "metadata": {}, "spec": spec,
        "status": {"allowed": false}})
}

fn audit(a: &Attributes<'_>, key: &str, value: &str) {
    if let Some(request) = a.writer.request {
        request.audit(|audit_context| {
            audit_context.annotate(format!("imagepolicywebhook.image-policy.k8s.io/{key}"), value.to_owned())
        });
    }
}
