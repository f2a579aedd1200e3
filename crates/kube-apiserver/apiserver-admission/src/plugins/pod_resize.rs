//! PodResizeValidator: rejects a resize that the node could never perform, instead of leaving it pending.

use api::quantity::Quantity;
use api::{ApiError, meta};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::StatusCause;
use registry::amounts::Amounts;
use registry::pod_amounts::{self, CountingMode};
use serde_json::Value;

use crate::plugin::Attributes;

pub async fn validate(a: &Attributes<'_>, pod: &Value) -> Result<(), ApiError> {
    if a.resized(pod).is_none() {
        return Ok(());
    }
    let Some(node) = a.node_of(pod).await? else { return Ok(()) };
    let typed = codec::from_value::<Pod>(pod).map_err(ApiError::internal)?;
    let (reason, why) = match (unsupported_os(&node), insufficient_resources(&typed, &node)) {
        (Some(why), _) => ("UnsupportedPlatform", why),
        (_, Some(why)) => ("NodeCapacity", why),
        _ => return Ok(()),
    };
    // The status includes the reason as a cause, because autoscalers read it.
    let cause = StatusCause { reason: Some(reason.to_owned()), ..StatusCause::default() };
    Err(a.forbidden(meta::name(pod), &why).with_causes(vec![cause]))
}

fn unsupported_os(node: &Node) -> Option<String> {
    let system = node.metadata.labels.as_ref()?.get("kubernetes.io/os").filter(|system| *system != "linux")?;
    let name = node.metadata.name.as_deref().unwrap_or_default();
    Some(format!("pod resize is only supported on linux nodes, node {name:?} is {system:?}"))
}

/// Describes the resources that the node lacks even when empty. Other pods are ignored, because they may terminate.
fn insufficient_resources(pod: &Pod, node: &Node) -> Option<String> {
    let mut requests = pod_amounts::pod_totals(pod, CountingMode::Asked).requests;
    requests.add(&Amounts::of(pod.spec.as_ref()?.overhead.as_ref()));
    let allocatable = Amounts::of(node.status.as_ref().and_then(|status| status.allocatable.as_ref()));
    let short = |name: &str, unit: fn(&Quantity) -> i64| {
        let [wants, has] = [&requests, &allocatable].map(|amounts| amounts.get(name).as_ref().map_or(0, unit));
        (wants > has).then(|| format!("{name}, requested: {wants}, allocatable: {has}"))
    };
    let short: Vec<_> =
        short("cpu", Quantity::milli_value).into_iter().chain(short("memory", Quantity::value)).collect();
    (!short.is_empty()).then(|| format!("node didn't have enough allocatable resources: {}", short.join("; ")))
}
