//! Embedded resources (`x-kubernetes-embedded-resource`). They need `apiVersion`, `kind` and valid metadata, but no
//! name.

use api::ErrorList;
use api::field::{Error, Path};
use api::k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use api::names::{self, NameRule};
use api::table::Scope;
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::decode::{self, FieldValidation};
use crate::json_schema;
use crate::node::Gvk;

/// Reads the metadata at `path` as that of any object, and returns the warnings.
pub(super) fn decode(metadata: &mut Value, path: &str) -> Result<Vec<String>, Error> {
    let (object, gvk) = (json!({"metadata": metadata}), Gvk::new("", "v1", "Object"));
    let decoded = decode::decode_value(&object, &gvk, &json_schema::envelope(), FieldValidation::Warn);
    let (mut object, warnings) = decoded.map_err(|error| {
        let cause = error.cause().replace("ObjectMeta.metadata.", "ObjectMeta.");
        Error::invalid(&Path::new(path), metadata.clone(), &cause)
    })?;
    *metadata = object.get_mut("metadata").map_or_else(|| json!({}), Value::take);
    Ok(warnings.iter().map(|warning| warning.replacen("metadata", path, 1)).collect())
}

pub(super) fn check(resource: &Value, path: &Path) -> ErrorList {
    let mut errors: ErrorList =
        ["apiVersion", "kind"].into_iter().filter_map(|name| type_field_error(resource, name, path)).collect();
    if let Ok(mut metadata) = ObjectMeta::deserialize(&resource["metadata"]) {
        metadata.name = metadata.name.filter(|name| !name.is_empty()).or_else(|| Some("unnamed".to_owned()));
        let scope = if api::meta::namespace(resource).is_empty() { Scope::Cluster } else { Scope::Namespaced };
        errors.extend(api::objectmeta::validate_create(
            &metadata,
            scope,
            NameRule::PathSegment,
            &path.child("metadata"),
        ));
    }
    errors
}

fn type_field_error(resource: &Value, name: &str, path: &Path) -> Option<Error> {
    let path = path.child(name);
    let Some(value) = resource.get(name) else { return Some(Error::required(&path, "")) };
    let why = match value.as_str() {
        None => "must be a string".to_owned(),
        Some("") => "must not be empty".to_owned(),
        Some(kind) if name == "kind" => match &names::dns_1035_label(&kind.to_lowercase())[..] {
            [] => return None,
            all => format!("may have mixed case, but should otherwise match: {}", all.join(",")),
        },
        Some(version) if version.matches('/').count() > 1 => format!("unexpected GroupVersion string: {version}"),
        Some(_) => return None,
    };
    Some(Error::invalid(&path, value.clone(), &why))
}
