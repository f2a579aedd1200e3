//! NodeDeclaredFeatureValidator: rejects pod updates that an older kubelet would silently ignore.

use api::{ApiError, meta, node_features};
use apiserver_model::object::items;
use serde_json::Value;

use crate::plugin::Attributes;

pub async fn validate(a: &Attributes<'_>, pod: &Value) -> Result<(), ApiError> {
    let mut missing = a.resized(pod).map(|old| required_features(&pod["spec"], &old["spec"])).unwrap_or_default();
    if missing.is_empty() {
        return Ok(());
    }
    let Some(node) = a.node_of(pod).await? else { return Ok(()) };
    let declared = node.status.and_then(|status| status.declared_features).unwrap_or_default();
    missing.retain(|feature| !declared.iter().any(|has| has == feature));
    if missing.is_empty() {
        return Ok(());
    }
    let (missing, node) = (missing.join(", "), node.metadata.name.unwrap_or_default());
    let why = format!("pod update requires features {missing} which are not available on node {node:?}");
    Err(a.forbidden(meta::name(pod), &why))
}

fn required_features(new: &Value, old: &Value) -> Vec<&'static str> {
    let differs = |new: &Value, old: &Value| new["resources"] != old["resources"];
    let mut init = items(&new["initContainers"]).zip(items(&old["initContainers"]));
    let init = init.any(|(new, old)| old["restartPolicy"] != "Always" && differs(new, old));
    let features = [(node_features::POD_RESIZE, differs(new, old)), (node_features::INIT_CONTAINER_RESIZE, init)];
    features.into_iter().filter_map(|(feature, is_needed)| is_needed.then_some(feature)).collect()
}
