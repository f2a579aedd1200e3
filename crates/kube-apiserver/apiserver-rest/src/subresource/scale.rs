//! The `scale` subresource, which exposes `spec.replicas`, or the field that a CRD names, as an autoscaling/v1 Scale.

use api::table::Resource;
use api::{ApiError, meta};
use apiserver_model::http::reply::Reply;
use apiserver_model::object_schema::ObjectSchema;
use apiserver_model::options::WriteOptions;
use apiserver_model::scale::{apply, replicas_and_selector, set_replicas, to_scale};
use apiserver_model::{object, validation};
use apiserver_request::request::Writer;
use apiserver_storage::{conversion, objects};
use http::StatusCode;
use registry::Draft;
use schema::FieldValidation;
use serde_json::{Value, json};

use crate::call::Call;
use crate::verbs::patch;
use crate::write::deps::WriteDeps;
use crate::write::managed_fields;
use crate::write::update::{self, Ownership, Rules, Target};
use crate::{decode, response};

pub async fn handle(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let info = &request.info;
    if info.verb == "get" {
        api.caches().wait_until_fresh().await?;
        let found = objects::current(api, kind, &info.namespace, &info.name).await?;
        let found = found.ok_or_else(|| ApiError::not_found(kind.row.group_resource(), &info.name))?;
        let object = conversion::served(api, kind, found.value).await?;
        // A missing value is not reported as zero, which an autoscaler would read as being disabled.
        let paths = kind.row.custom.as_ref().and_then(|custom| custom.scale.as_ref());
        if let Some(lacking) = paths.filter(|paths| paths.spec.first(&object).is_none()) {
            let field = lacking.spec.fields().unwrap_or_default().join(".");
            return Err(ApiError::internal(format!("the spec replicas field \".{field}\" does not exist")));
        }
        return reply(call, &object);
    }
    let row = scale_row(call);
    let target = |conditional, ownership| Target { conditional, ownership, ..Target::of(kind, info, Rules::Main) };
    let deps = &WriteDeps::of(api, kind);
    let updated = if info.verb == "update" {
        let options = WriteOptions::parse(&request.query, "UpdateOptions")?;
        let scale = decode::object(request, ObjectSchema::builtin(&row), options.field_validation).await?;
        update::check_name(&scale, &info.name)?;
        let target = target(object::has_version(&scale), Ownership::Changes);
        let writer = Writer::of(request, options.dry_run);
        update::update_with_draft(deps, &writer, &target, None, &|old| apply(&kind.row, old, &scale).map(Draft::from))
            .await?
    } else {
        let patch = patch::read(call).await?;
        let options = patch.options(&request.query)?;
        let target = target(patch.has_version(), patch.ownership());
        let writer = Writer::of(request, options.dry_run);
        update::update_with_draft(deps, &writer, &target, None, &|old| {
            if let Some(config) = patch.apply_configuration() {
                let configuration = parent_configuration(call, &row, config)?;
                // The apply is made to the parent, so, unlike upstream, a conflict names the parent's field.
                let new = managed_fields::applied(kind, &writer, "scale", Some(old), &configuration, options.force)?;
                // If the last manager has given up the field, it becomes zero rather than absent.
                let scale = json!({"metadata": config["metadata"], "spec": {"replicas": replicas_and_selector(&kind.row, &new).0}});
                return apply(&kind.row, &new, &scale).map(Draft::from);
            }
            let mut scale = patch.apply_and_validate(
                request,
                ObjectSchema::builtin(&row),
                &to_scale(&kind.row, old),
                options.field_validation,
            )?;
            update::check_name(&scale, &info.name)?;
            validation::ensure_namespace(kind, &mut scale, &info.namespace)?;
            apply(&kind.row, old, &scale).map(Draft::from)
        })
        .await?
    };
    reply(call, &serde_json::from_slice(&updated).map_err(ApiError::internal)?)
}

/// Returns a row for the Scale kind, which has none in the table.
fn scale_row(call: &Call<'_>) -> Resource {
    let row = &call.kind.row;
    let (group, version, kind) = api::table::Sub::Scale.kind(row);
    let printer = Some(api::printers::autoscaling::scale(row.custom.is_some()));
    Resource { group, version, kind, printer, selectable: Vec::new(), custom: None, ..(**row).clone() }
}

fn reply(call: &Call<'_>, object: &Value) -> Result<Reply, ApiError> {
    let row = scale_row(call);
    Ok(Reply::json(StatusCode::OK, &response::shaped(&row, call.request, to_scale(&call.kind.row, object))?))
}

/// Converts an applied Scale to an apply configuration of the parent object.
fn parent_configuration(call: &Call<'_>, row: &Resource, scale: &Value) -> Result<Value, ApiError> {
    let text = |field: &str| scale.get(field).and_then(Value::as_str).unwrap_or_default();
    if (text("apiVersion"), text("kind")) != (&row.api_version(), &row.kind) {
        let (version, kind) = (text("apiVersion"), text("kind"));
        let slash = if version.contains('/') { "" } else { "/" };
        return Err(ApiError::bad_request(format!("invalid object type: {slash}{version}, Kind={kind}")));
    }
    ObjectSchema::builtin(row).decode_value(scale, FieldValidation::Strict)?;
    if !meta::name(scale).is_empty() {
        update::check_name(scale, &call.request.info.name)?;
    }
    let parent = &call.kind.row;
    let mut config = json!({
        "apiVersion": parent.api_version(), "kind": parent.kind, "metadata": {"name": call.request.info.name},
    });
    if let Some(replicas) = scale["spec"]["replicas"].as_i64() {
        set_replicas(parent, &mut config, replicas);
    }
    Ok(config)
}
