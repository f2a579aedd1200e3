//! PodNodeSelector: confines the new pods of a namespace to nodes with certain labels.

use api::{ApiError, meta};
use serde_json::Value;

use super::plain_error;
use crate::config::pod_placement::{Labels, parse_labels};
use crate::operation::Operation;
use crate::plugin::Attributes;

const ANNOTATION: &str = "scheduler.alpha.kubernetes.io/node-selector";

/// Adds the namespace's node selector to a new pod.
pub async fn admit(a: &Attributes<'_>, pod: &mut Value) -> Result<(), ApiError> {
    if !a.is(Operation::Create, "pods") {
        return Ok(());
    }
    let required = namespace_selector(a, pod).await?;
    for (key, value) in &required {
        if pod["spec"]["nodeSelector"].get(key).is_none() {
            pod["spec"]["nodeSelector"][key] = value.as_str().into();
        }
    }
    check(a, pod, &required)
}

/// Checks the selector again, because a later plugin or a webhook may have changed it.
pub async fn validate(a: &Attributes<'_>, pod: &Value) -> Result<(), ApiError> {
    if a.is(Operation::Create, "pods") { check(a, pod, &namespace_selector(a, pod).await?) } else { Ok(()) }
}

async fn namespace_selector(a: &Attributes<'_>, pod: &Value) -> Result<Labels, ApiError> {
    let namespace = a.namespace(meta::namespace(pod)).await?.value();
    match meta::annotation(&namespace, ANNOTATION) {
        Some(selector) => parse_labels(selector).map_err(plain_error),
        None => Ok(a.flags.settings.node_selectors.default.clone()),
    }
}

fn check(a: &Attributes<'_>, pod: &Value, required: &Labels) -> Result<(), ApiError> {
    let selected = || pod["spec"]["nodeSelector"].as_object().into_iter().flatten();
    if selected().any(|(key, value)| required.get(key).is_some_and(|wanted| value != wanted)) {
        return Err(
            a.forbidden(meta::name(pod), "pod node label selector conflicts with its namespace node label selector")
        );
    }
    if let Some(allowed) = a.flags.settings.node_selectors.allowed.get(meta::namespace(pod))
        && selected().any(|(key, value)| allowed.get(key).is_none_or(|wanted| value != wanted))
    {
        return Err(
            a.forbidden(meta::name(pod), "pod node label selector labels conflict with its namespace whitelist")
        );
    }
    Ok(())
}
