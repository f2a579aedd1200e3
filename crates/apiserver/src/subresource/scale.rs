//! `scale`: autoscaling/v1 Scale over spec.replicas, or over what a CustomResourceDefinition names instead.

use api::field::{Error, Path};
use api::selector::Selector;
use api::table::Resource;
use api::{ApiError, meta};
use http::StatusCode;
use schema::FieldValidation;
use schema::apply::{Element, Entry};
use serde_json::{Map, Value, json};

use crate::catalog::Kind;
use crate::form::Form;
use crate::http::reply::Reply;
use crate::rest::options::WriteOptions;
use crate::rest::update::{self, Owns, Rules, Target};
use crate::rest::write::{self, Writer};
use crate::rest::{Call, decode, ownership, patch, present, versions};

pub async fn handle(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = call;
    let info = &request.info;
    if info.verb == "get" {
        api.caches.fresh().await?;
        let found = write::current(api, kind, &info.namespace, &info.name).await?;
        let found = found.ok_or_else(|| ApiError::not_found(kind.row.group_resource(), &info.name))?;
        let object = versions::served(api, kind, found.value).await?;
        // No number is not zero: an autoscaler would take that for being switched off.
        let paths = kind.row.custom.as_ref().and_then(|custom| custom.scale.as_ref());
        if let Some(lacking) = paths.filter(|paths| paths.spec.first(&object).is_none()) {
            let field = lacking.spec.fields().unwrap_or_default().join(".");
            return Err(ApiError::internal(format!("the spec replicas field \".{field}\" does not exist")));
        }
        return reply(call, &object);
    }
    let row = scale_row(call)?;
    let target = |conditional: bool, owns: Owns| Target {
        kind,
        namespace: &info.namespace,
        name: &info.name,
        subresource: &info.subresource,
        rules: Rules::Main,
        conditional,
        owns,
    };
    let updated = if info.verb == "update" {
        let options = WriteOptions::parse(&request.query, "UpdateOptions")?;
        let scale = decode::object(request, Form::builtin(&row), options.field_validation).await?;
        update::check_name(&scale, &info.name)?;
        let target = target(update::names_version(&scale), Owns::Changes);
        let writer = Writer::of(request, options.dry_run);
        update::update_served(api, &writer, &target, &|old| apply(&kind.row, old, &scale)).await?
    } else {
        let patch = patch::read(call).await?;
        let options = patch.options(&request.query)?;
        let target = target(patch.names_version(), patch.owns());
        let writer = Writer::of(request, options.dry_run);
        update::update_served(api, &writer, &target, &|old| {
            if let Some(config) = patch.config() {
                let said = of_parent(call, &row, config)?;
                let new = ownership::applied(kind, &writer, "scale", Some(old), &said, options.force)?;
                // A number that its last owner has given up is zero, not absent.
                let scale = json!({"metadata": config["metadata"], "spec": {"replicas": read(&kind.row, &new).0}});
                return apply(&kind.row, &new, &scale);
            }
            let mut scale =
                patch.checked(request, Form::builtin(&row), &to_scale(&kind.row, old), options.field_validation)?;
            update::check_name(&scale, &info.name)?;
            write::settle_namespace(kind, &mut scale, &info.namespace)?;
            apply(&kind.row, old, &scale)
        })
        .await?
    };
    reply(call, &serde_json::from_slice(&updated.bytes).map_err(ApiError::internal)?)
}

/// The kind that the body speaks; it has no row of its own in the table.
fn scale_row(call: &Call<'_>) -> Result<Resource, ApiError> {
    let row = &call.kind.row;
    let (group, version, kind) = api::table::Sub::Scale.kind(row);
    Ok(Resource {
        group,
        version,
        kind,
        printer: Some(api::printers::autoscaling::scale(row.custom.is_some())),
        selectable: Vec::new(),
        custom: None,
        ..(**row).clone()
    })
}

fn reply(call: &Call<'_>, object: &Value) -> Result<Reply, ApiError> {
    let row = scale_row(call)?;
    Ok(Reply::json(StatusCode::OK, &present::shaped(&row, call.request, to_scale(&call.kind.row, object))?))
}

/// What a scale asks for, done to the object.
pub fn apply(row: &Resource, old: &Value, scale: &Value) -> Result<Value, ApiError> {
    let replicas = scale["spec"]["replicas"].as_i64().unwrap_or(0);
    let mut errors = api::objectmeta::validate_labels(&meta::labels(scale), &Path::new("metadata.labels"));
    if replicas < 0 {
        errors.push(Error::invalid(&Path::new("spec.replicas"), replicas, "must be greater than or equal to 0"));
    }
    if !errors.is_empty() {
        return Err(ApiError::invalid("autoscaling", "Scale", meta::name(old), &errors));
    }
    let mut new = old.clone();
    set_replicas(row, &mut new, replicas);
    // A scale without a resourceVersion is unconditional.
    if update::names_version(scale) {
        meta::set_text(&mut new, "resourceVersion", meta::resource_version(scale));
    }
    if !meta::uid(scale).is_empty() {
        meta::set_text(&mut new, "uid", meta::uid(scale));
    }
    Ok(new)
}

/// What a scale that is applied says of the object itself.
fn of_parent(call: &Call<'_>, row: &Resource, scale: &Value) -> Result<Value, ApiError> {
    let text = |field: &str| scale.get(field).and_then(Value::as_str).unwrap_or_default();
    if (text("apiVersion"), text("kind")) != (&row.api_version(), &row.kind) {
        let (version, kind) = (text("apiVersion"), text("kind"));
        let slash = if version.contains('/') { "" } else { "/" };
        return Err(ApiError::bad_request(format!("invalid object type: {slash}{version}, Kind={kind}")));
    }
    Form::builtin(row).decode_value(scale, FieldValidation::Strict)?;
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

/// The object as ownership sees it, if it has been scaled to zero. A Scale leaves that number out, so nobody owns it then, and
/// whoever applies the next one has no conflict.
pub fn without_zero(row: &Resource, old: &Value, new: &Value) -> Option<Value> {
    let mut seen = (read(row, old).0 != 0 && read(row, new).0 == 0).then(|| new.clone())?;
    let fields = replicas_path(row);
    let (last, above) = fields.split_last()?;
    above.iter().try_fold(&mut seen, |at, field| at.get_mut(field))?.as_object_mut()?.remove(*last);
    Some(seen)
}

/// Whether that manager has the number of replicas, wherever its version has that.
pub fn is_owned_by(kind: &Kind, owner: &Entry) -> bool {
    let sibling = kind.sibling(&owner.api_version);
    let path = replicas_path(sibling.as_ref().map_or(&kind.row, |sibling| &sibling.row));
    owner.fields.has(&path.into_iter().map(Element::field).collect::<Vec<_>>())
}

fn replicas_path(row: &Resource) -> Vec<&str> {
    let own = row.custom.as_ref().and_then(|custom| custom.scale.as_ref()).and_then(|paths| paths.spec.fields());
    own.unwrap_or_else(|| vec!["spec", "replicas"])
}

fn set_replicas(row: &Resource, object: &mut Value, replicas: i64) {
    let mut at = object;
    for field in replicas_path(row) {
        if !at.is_object() {
            *at = json!({});
        }
        at = &mut at[field];
    }
    *at = replicas.into();
}

/// Replicas as asked for and as there are, and the selector as text.
fn read(row: &Resource, object: &Value) -> (i64, i64, String) {
    let number = |value: Option<&Value>| value.and_then(Value::as_i64).unwrap_or(0);
    match row.custom.as_ref().and_then(|custom| custom.scale.as_ref()) {
        Some(paths) => {
            let selector = paths.selector.as_ref().and_then(|path| path.first(object)).and_then(Value::as_str);
            let (spec, status) = (paths.spec.first(object), paths.status.first(object));
            (number(spec), number(status), selector.unwrap_or_default().to_owned())
        }
        None => {
            let (spec, status) = (object.pointer("/spec/replicas"), object.pointer("/status/replicas"));
            (number(spec), number(status), selector(&object["spec"]["selector"]))
        }
    }
}

pub fn to_scale(row: &Resource, object: &Value) -> Value {
    let mut metadata = Map::new();
    for field in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = object["metadata"].get(field) {
            metadata.insert(field.to_owned(), value.clone());
        }
    }
    let (replicas, current, selector) = read(row, object);
    let mut spec = json!({});
    if replicas != 0 {
        spec["replicas"] = replicas.into();
    }
    let mut status = json!({"replicas": current});
    if !selector.is_empty() {
        status["selector"] = selector.into();
    }
    json!({"kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata, "spec": spec, "status": status})
}

/// A label selector, or the plain map of a ReplicationController, as text.
fn selector(value: &Value) -> String {
    if value["matchLabels"].is_object() || value["matchExpressions"].is_array() {
        return Selector::from_value(value).map(|s| s.to_string()).unwrap_or_default();
    }
    let pairs = value.as_object().into_iter().flatten();
    let pairs: Vec<String> = pairs.map(|(k, v)| format!("{k}={}", v.as_str().unwrap_or_default())).collect();
    pairs.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scale_and_back() {
        let object = json!({
            "metadata": {"name": "a", "namespace": "b", "uid": "u", "resourceVersion": "7", "labels": {"x": "y"}},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}}, "status": {"replicas": 2},
        });
        let catalog = crate::catalog::Catalog::builtin();
        let row = &catalog.find("apps", "v1", "deployments").expect("built in").row;
        let scale = to_scale(row, &object);
        assert_eq!(scale["status"], json!({"replicas": 2, "selector": "app=web"}));
        assert!(scale["metadata"].get("labels").is_none());
        assert_eq!(selector(&json!({"matchLabels": "x"})), "matchLabels=x");
        let mut wanted = scale.clone();
        wanted["spec"]["replicas"] = 5.into();
        assert_eq!(apply(row, &object, &wanted).expect("valid")["spec"]["replicas"], 5);
        wanted["spec"]["replicas"] = (-1).into();
        assert_eq!(apply(row, &object, &wanted).expect_err("refused").code(), 422);
    }
}
