//! AlwaysPullImages: keeps pods from using an image that is cached on a node without the credentials to pull it.

use apiserver_model::object::items;
use std::collections::HashSet;

use api::{ApiError, meta};
use serde_json::Value;

use crate::operation::Operation;
use crate::plugin::Attributes;

/// A list in the pod spec, and the pointers to the image and the pull policy in its items.
const IMAGE_FIELDS: [(&str, &str, &str); 4] = [
    ("initContainers", "/image", "/imagePullPolicy"),
    ("containers", "/image", "/imagePullPolicy"),
    ("ephemeralContainers", "/image", "/imagePullPolicy"),
    ("volumes", "/image/reference", "/image/pullPolicy"),
];

pub async fn admit(a: &Attributes<'_>, pod: &mut Value) -> Result<(), ApiError> {
    for (list, nth, policy) in not_always_pulled(a, pod) {
        pod["spec"][list][nth].pointer_mut(policy).into_iter().for_each(|policy| *policy = "Always".into());
    }
    Ok(())
}

/// Checks the policy again, because a webhook may have changed it.
pub async fn validate(a: &Attributes<'_>, pod: &Value) -> Result<(), ApiError> {
    let Some((list, nth, policy)) = not_always_pulled(a, pod).into_iter().next() else { return Ok(()) };
    let (field, given) = (policy.replace('/', "."), pod["spec"][list][nth].pointer(policy).unwrap_or(&Value::Null));
    Err(a.forbidden(
        meta::name(pod),
        &format!("spec.{list}[{nth}]{field}: Unsupported value: {given}: supported values: \"Always\""),
    ))
}

/// Returns the places where the pod has a new image with a pull policy other than `Always`.
fn not_always_pulled(a: &Attributes<'_>, pod: &Value) -> Vec<(&'static str, usize, &'static str)> {
    if !a.kind.is("", "pods")
        || a.operation == Operation::Delete
        || !matches!(a.subresource, "" | "ephemeralcontainers")
    {
        return Vec::new();
    }
    let (old, mut had) = (a.old.unwrap_or(&Value::Null), HashSet::<&Value>::new());
    for (list, image, _) in IMAGE_FIELDS {
        had.extend(items(&old["spec"][list]).filter_map(|item| item.pointer(image)));
    }
    let mut found = Vec::new();
    for (list, image, policy) in IMAGE_FIELDS {
        let is_lax = |item: &Value| {
            item.pointer(image).is_some_and(|name| !had.contains(name))
                && item.pointer(policy).is_none_or(|policy| policy != "Always")
        };
        found.extend(
            items(&pod["spec"][list]).enumerate().filter(|(_, item)| is_lax(item)).map(|(nth, _)| (list, nth, policy)),
        );
    }
    found
}
