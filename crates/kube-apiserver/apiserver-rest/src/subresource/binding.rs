//! `pods/binding` and the legacy `bindings` resource, which assign a pod to a node once.

use api::field::{Error, Path};
use api::status::GroupResource;
use api::{ApiError, ErrorList, meta, names, objectmeta};
use apiserver_admission::operation::Operation;
use apiserver_admission::{chain as admission, dynamic};
use apiserver_model::catalog::Kind;
use apiserver_model::http::reply::Reply;
use apiserver_model::object::text;
use apiserver_model::object_schema::ObjectSchema;
use apiserver_model::options::WriteOptions;
use apiserver_request::request::Writer;
use apiserver_storage::objects::{self, Objects, Storage};
use apiserver_storage::store::Written;
use features::Version;
use http::StatusCode;
use serde_json::{Value, json};

use super::partial_update::{self, Fields};
use crate::call::Call;
use crate::decode;
use crate::write::managed_fields;
use crate::write::update::{self, Mutation, Target};

/// The fields of a pod that [`apply_binding`] reads or changes.
const FIELDS: Fields = [
    &["name", "uid", "resourceVersion", "generation", "deletionTimestamp", "labels", "annotations"],
    &["nodeName", "schedulingGates"],
    &["conditions", "nominatedNodeName"],
];

pub async fn handle(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, request, .. } = *call;
    let options = WriteOptions::parse(&request.query, "CreateOptions")?;
    let row = &api.kind("", "v1", "bindings").row;
    let mut binding = decode::object(request, ObjectSchema::builtin(row), options.field_validation).await?;
    if meta::name(&binding) != request.info.name {
        return Err(ApiError::bad_request("name in URL does not match name in Binding object"));
    }
    managed_fields::track_transient(&call.transient(), ObjectSchema::builtin(row), &mut binding).await?;
    admission::admit_binding(api, &mut binding).await?;
    bind(call, call.kind, &request.info.name, &binding, options).await
}

pub async fn handle_legacy_binding(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let options = WriteOptions::parse(&request.query, "CreateOptions")?;
    let mut binding = decode::object(request, kind.object_schema(), options.field_validation).await?;
    managed_fields::track_transient(&call.transient(), kind.object_schema(), &mut binding).await?;
    bind(call, api.kind("", "v1", "pods"), meta::name(&binding), &binding, options).await
}

async fn bind(
    call: &Call<'_>,
    pods: &Kind,
    name: &str,
    binding: &Value,
    options: WriteOptions,
) -> Result<Reply, ApiError> {
    let Call { api, request, .. } = *call;
    let writer = Writer::of(request, options.dry_run);
    admission::admit_subresource_post(call.api, call.kind, &request.info, &writer).await?;
    let binding =
        &dynamic::admit_transient(&call.transient(), Operation::Create, binding.clone(), options.dry_run).await?;
    check_target(binding)?;
    check_labels(binding)?;
    if pods.features.version() >= Version::V1_37 {
        check_node_name(binding)?;
    }
    let now = meta::format_time(request.now);
    let target = Target::trusted(pods, &request.info.namespace, name, "binding");
    let change: Mutation<'_> = &|pod| apply_binding(pods, pod, binding, &now);
    // NodeRestriction is the only plugin that checks the pod update of a binding.
    let is_plain = !options.dry_run && !request.user.in_group("system:nodes");
    if !(is_plain && bind_cached(api, &target, change).await?) {
        Box::pin(update::update(api, &writer, &target, change)).await?;
    }
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    Ok(Reply::json(StatusCode::CREATED, &status))
}

/// Binds the cached pod without decoding it (docs/design/api-server.md). Returns false if nothing was written.
/// Rejections and a stale cache are then handled by the normal update path.
async fn bind_cached(api: &dyn Storage, target: &Target<'_>, change: Mutation<'_>) -> Result<bool, ApiError> {
    let Target { kind, namespace, name, .. } = *target;
    let Some(old) = api.cache(kind).and_then(|cache| cache.get(&kind.key(namespace, name))) else { return Ok(false) };
    let new = partial_update::apply_to_fields(&old.body, FIELDS, |pod| change(pod).ok());
    let Some(new) = new.filter(|new| new.len() <= objects::MAX_OBJECT_BYTES) else { return Ok(false) };
    let objects = Objects::of(api, kind);
    Ok(matches!(objects.put(kind, &objects.key(namespace, name), &new, old.revision.into()).await?, Written::At(_)))
}

fn check_target(binding: &Value) -> Result<(), ApiError> {
    let why = match text(&binding["target"]["kind"]) {
        "" | "Node" if text(&binding["target"]["name"]).is_empty() => "target.name: Required value".to_owned(),
        "" | "Node" => return Ok(()),
        kind => format!("target.kind: Unsupported value: {kind:?}: supported values: \"Node\", \"\""),
    };
    Err(ApiError::new(422, "Invalid", format!("Binding \"{}\" is invalid: {why}", meta::name(binding))))
}

fn check_node_name(binding: &Value) -> Result<(), ApiError> {
    let node = binding["target"]["name"].as_str().unwrap_or_default();
    let invalid = |why: String| Error::invalid(&Path::new("target.name"), node, &why);
    let errors = ErrorList::from_iter(names::dns_1123_subdomain(node).into_iter().map(invalid));
    if errors.is_empty() { Ok(()) } else { Err(ApiError::invalid("", "Binding", meta::name(binding), &errors)) }
}

/// Validates the binding's labels. They are copied to the pod, which is not validated again.
fn check_labels(binding: &Value) -> Result<(), ApiError> {
    let errors = objectmeta::validate_labels(&meta::labels(binding), &Path::new("metadata.labels"));
    if errors.is_empty() { Ok(()) } else { Err(ApiError::invalid("", "Binding", meta::name(binding), &errors)) }
}

fn apply_binding(pods: &Kind, pod: &Value, binding: &Value, now: &str) -> Result<Value, ApiError> {
    let gr = GroupResource { resource: "pods/binding", ..pods.row.group_resource() };
    let name = meta::name(pod);
    let conflict = |why: String| ApiError::conflict(gr, name, &why);
    let uid = meta::uid(binding);
    if !uid.is_empty() && uid != meta::uid(pod) {
        return Err(conflict(format!(
            "Precondition failed: UID in precondition: {uid}, UID in object meta: {}",
            meta::uid(pod)
        )));
    }
    let (asked, version) = (meta::resource_version(binding), meta::resource_version(pod));
    if !asked.is_empty() && asked != version {
        let why = format!("ResourceVersion in precondition: {asked}, ResourceVersion in object meta: {version}");
        return Err(conflict(format!("Precondition failed: {why}")));
    }
    if meta::is_deleting(pod) {
        return Err(conflict(format!("pod {name} is being deleted, cannot be assigned to a host")));
    }
    if let Some(node) = pod["spec"]["nodeName"].as_str().filter(|n| !n.is_empty()) {
        return Err(conflict(format!("pod {name} is already assigned to node {node:?}")));
    }
    if pod["spec"]["schedulingGates"].as_array().is_some_and(|g| !g.is_empty()) {
        return Err(conflict(format!("pod {name} has non-empty .spec.schedulingGates")));
    }
    let mut new = pod.clone();
    new["spec"]["nodeName"] = binding["target"]["name"].clone();
    if let Some(annotations) = binding["metadata"]["annotations"].as_object() {
        for (key, value) in annotations {
            new["metadata"]["annotations"][key] = value.clone();
        }
    }
    for (key, value) in meta::labels(binding) {
        new["metadata"]["labels"][key] = value.into();
    }
    set_scheduled(&mut new, now);
    if let Some(status) = new["status"].as_object_mut() {
        status.remove("nominatedNodeName");
    }
    Ok(new)
}

fn set_scheduled(pod: &mut Value, now: &str) {
    let generation = meta::generation(pod);
    if !pod["status"]["conditions"].is_array() {
        pod["status"]["conditions"] = json!([]);
    }
    let Some(conditions) = pod["status"]["conditions"].as_array_mut() else { return };
    let scheduled = json!({"type": "PodScheduled", "status": "True", "observedGeneration": generation,
        "lastProbeTime": null, "lastTransitionTime": now});
    match conditions.iter_mut().find(|c| c["type"] == "PodScheduled") {
        Some(condition) => *condition = scheduled,
        None => conditions.push(scheduled),
    }
}

#[cfg(test)]
mod tests {
    use apiserver_model::catalog::Catalog;
    use apiserver_model::object;

    use super::*;

    #[test]
    fn a_pod_is_bound_once() {
        let catalog = Catalog::builtin();
        let pods = catalog.find("", "v1", "pods").expect("built in");
        let binding =
            json!({"metadata": {"name": "a", "annotations": {"k": "v"}}, "target": {"kind": "Node", "name": "n1"}});
        let pod = json!({"metadata": {"name": "a", "generation": 3}, "spec": {}});
        let new = apply_binding(pods, &pod, &binding, "now").expect("binds");
        assert_eq!((&new["spec"]["nodeName"], &new["metadata"]["annotations"]["k"]), (&json!("n1"), &json!("v")));
        let condition = &new["status"]["conditions"][0];
        assert_eq!((&condition["type"], &condition["observedGeneration"]), (&json!("PodScheduled"), &json!(3)));
        let error = apply_binding(pods, &new, &binding, "now").expect_err("refused");
        assert_eq!(
            (error.code(), error.to_string().as_str()),
            (409, r#"Operation cannot be fulfilled on pods/binding "a": pod a is already assigned to node "n1""#)
        );
        assert!(check_target(&json!({"target": {"kind": "Pod", "name": "x"}})).is_err());
    }

    #[test]
    fn an_excerpt_is_bound_as_the_whole_pod_is() {
        let catalog = Catalog::builtin();
        let pods = catalog.find("", "v1", "pods").expect("built in");
        let metadata = json!({"uid": "u", "resourceVersion": "7", "labels": {"l": "v"}, "annotations": {"a": "v"}});
        let binding = json!({"metadata": metadata, "target": {"name": "n1"}});
        for (patch, binds) in [
            (json!({}), true),
            (json!({"metadata": {"labels": {"own": ""}, "annotations": {"own": "\"}"}, "finalizers": ["f"]}}), true),
            (
                json!({"status": {"nominatedNodeName": "n2", "conditions": [{"type": "PodScheduled"}, {"type": "X"}]}}),
                true,
            ),
            (json!({"metadata": {"uid": "other"}}), false),
            (json!({"metadata": {"resourceVersion": "8"}}), false),
            (json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}), false),
            (json!({"spec": {"nodeName": "n2"}}), false),
            (json!({"spec": {"schedulingGates": [{"name": "g"}]}}), false),
        ] {
            let mut pod = json!({"kind": "Pod", "apiVersion": "v1", "status": {"phase": "Pending"},
                "metadata": {"name": "a", "uid": "u", "resourceVersion": "7", "generation": 3},
                "spec": {"containers": [{"name": "c"}], "priority": 0}});
            json_patch::merge(&mut pod, &patch);
            let bind = |pod: &Value| apply_binding(pods, pod, &binding, "now").ok();
            let written = partial_update::apply_to_fields(&object::encode_served(&pod), FIELDS, bind);
            assert_eq!((written.is_some(), written), (binds, bind(&pod).as_ref().map(object::encode)), "{patch}");
        }
    }
}
