//! `pods/ephemeralcontainers`: adds debug containers to a running pod. Existing ones cannot be changed.

use api::{ApiError, ErrorList, meta};
use apiserver_model::http::reply::Reply;
use k8s_openapi::api::core::v1::Pod;
use registry::kinds::pod::validate_ephemeral_containers;
use serde_json::Value;

use super::status;
use crate::call::Call;
use crate::verbs::read;
use crate::write::update::Subresource;

const FIELD: &str = "ephemeralContainers";

pub async fn handle(call: &Call<'_>) -> Result<Reply, ApiError> {
    if call.request.info.verb == "get" {
        return read::get(call).await;
    }
    status::update_or_patch(call, Subresource { fold: with_ephemeral_containers, check: &check }).await
}

fn with_ephemeral_containers(old: &Value, new: &Value) -> Value {
    let mut out = old.clone();
    meta::copy_field(&mut out["spec"], &new["spec"], FIELD);
    out["metadata"]["resourceVersion"] = new["metadata"]["resourceVersion"].clone();
    out
}

fn check(old: &Value, new: &Value) -> Result<(), ApiError> {
    let typed = |pod: &Value| codec::from_value::<Pod>(pod).map_err(ApiError::internal);
    let (after, before) = (typed(new)?, typed(old)?);
    // Ignore existing errors, so that a pod that current validation would reject can still be debugged.
    let known = validate_ephemeral_containers(&before, &before);
    let found = validate_ephemeral_containers(&after, &before);
    let errors: ErrorList =
        found.iter().filter(|error| found.is_full() || known.iter().all(|old| old != *error)).cloned().collect();
    if errors.is_empty() { Ok(()) } else { Err(ApiError::invalid("", "Pod", meta::name(old), &errors)) }
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use serde_json::json;

    use super::*;

    #[test]
    fn containers_can_be_added_but_not_removed() {
        let pods = Catalog::builtin().find("", "v1", "pods").expect("built in").clone();
        let pod = |ephemeral: Value| {
            let spec = json!({"containers": [{"name": "a"}], "volumes": [{"name": "v"}], FIELD: ephemeral});
            let mut pod = json!({"metadata": {"name": "p"}, "spec": spec});
            pods.strategy.default(&mut pod).expect("a pod");
            pod
        };
        let check = |old: Value, new: Value, expected: bool| {
            let old = pod(old);
            assert_eq!(check(&old, &with_ephemeral_containers(&old, &pod(new.clone()))).is_ok(), expected, "{new}");
        };
        let debug = json!({"name": "debug", "image": "busybox"});
        check(json!([]), json!([debug]), true);
        check(json!([debug]), json!([]), false);
        check(json!([debug]), json!([{"name": "debug", "image": "other"}]), false);
        check(json!([]), json!([{"name": "a", "image": "busybox"}]), false);
        check(json!([]), json!([{"name": "x"}]), false);
        check(json!([]), json!([{"name": "x", "image": "i", "targetContainerName": "nope"}]), false);
        for (sub_path, expected) in [("", true), ("../..", false)] {
            let mount = json!({"name": "v", "mountPath": "/v", "subPath": sub_path});
            check(json!([]), json!([{"name": "x", "image": "i", "volumeMounts": [mount]}]), expected);
        }
    }
}
