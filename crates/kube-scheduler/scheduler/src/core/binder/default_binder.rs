//! DefaultBinder: posts to the pod's `binding` subresource.

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::PostParams;
use scheduling::plugins::default_binder::NAME;
use serde::de::IgnoredAny;

use super::{Binder, BinderFuture};
use crate::core::Binding;
use crate::writer::{BindResult, Writer, error_message};

#[derive(Debug)]
pub struct DefaultBinder;

impl Binder for DefaultBinder {
    fn name(&self) -> &'static str {
        NAME
    }

    fn bind<'a>(&self, writer: &'a Writer, binding: &'a Binding) -> BinderFuture<'a, BindResult> {
        Some(Box::pin(bind(writer, binding)))
    }
}

async fn bind(writer: &Writer, Binding { pod, node, .. }: &Binding) -> Result<BindResult, String> {
    writer.throttle().await;
    let body = core::Binding {
        metadata: ObjectMeta {
            name: Some(pod.name.to_string()),
            namespace: Some(pod.namespace.to_string()),
            uid: Some(pod.uid.to_string()),
            ..ObjectMeta::default()
        },
        target: core::ObjectReference {
            kind: Some("Node".into()),
            name: Some(node.to_string()),
            ..core::ObjectReference::default()
        },
    };
    let result: kube::Result<IgnoredAny> =
        writer.pods(pod).create_subresource("binding", &pod.name, &PostParams::default(), &body).await;
    match result {
        Ok(_) => Ok(BindResult::Bound),
        Err(kube::Error::Api(status)) if status.code == 404 && is_about_pod(&status, &pod.name) => Ok(BindResult::Gone),
        Err(error) => Err(error_message(&error)),
    }
}

fn is_about_pod(status: &kube::core::Status, name: &str) -> bool {
    let details = status.details.as_ref();
    details.is_none_or(|d| (d.kind.is_empty() || d.kind == "pods") && (d.name.is_empty() || d.name == name))
}
