//! Checks that defaults are valid and have no unknown fields. As upstream, defaults within a map's values are not
//! checked.

use api::ErrorList;
use api::field::{Error, Path};
use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray,
};
use serde_json::{Value, json};

use crate::custom::compiled::{AdditionalProperties, Subschema};
use crate::custom::{checks, embedded, prune, rules};

/// The path from a resource into its `apiVersion`, `kind` or `metadata`, with `None` for a list item. Empty for other
/// fields.
type MetadataPath<'a> = &'a [Option<&'a str>];

pub(super) fn check(
    subschema: &Subschema,
    schema: &JSONSchemaProps,
    path: &Path,
    meta: MetadataPath<'_>,
    errs: &mut ErrorList,
) {
    if let Some(default) = subschema.default.as_ref().map(|default| &default.value) {
        errs.extend(check_one(default, subschema, &path.child("default"), meta));
    }
    if !meta.is_empty() && matches!(&subschema.others, AdditionalProperties::Of(values) if values.default.is_some()) {
        let why = "must not be set inside additionalProperties applying to object metadata";
        errs.push(Error::forbidden(&path.child("additionalProperties").child("default"), why));
    }
    let below = |step, is_meta: bool| if is_meta || !meta.is_empty() { [meta, &[step]].concat() } else { Vec::new() };
    for (name, member) in schema.properties.iter().flatten() {
        if let Some(of) = subschema.properties.get(name) {
            check(of, member, &path.child("properties").key(name), &below(Some(name), subschema.is_meta(name)), errs);
        }
    }
    if let (Some(JSONSchemaPropsOrArray::Schema(items)), Some(subschema)) = (&schema.items, &subschema.items) {
        check(subschema, items, &path.child("items"), &below(None, false), errs);
    }
}

fn check_one(default: &Value, subschema: &Subschema, path: &Path, meta: MetadataPath<'_>) -> ErrorList {
    let error = if meta.is_empty() {
        // Metadata of any object is pruned when the default is used.
        let unknown = prune::prune(&mut default.clone(), subschema).unknown;
        unknown.iter().any(|warning| !warning.contains("metadata.")).then(|| "must not have unknown fields".to_owned())
    } else {
        validate_metadata_default(default, meta).map(|error| format!("must result in valid metadata: {error}"))
    };
    if let Some(why) = error {
        return ErrorList::from_iter([Error::invalid(path, default.clone(), &why)]);
    }
    let mut errors = checks::check(default, None, subschema, "");
    if subschema.embedded {
        errors.extend(embedded::check(default, &Path::default()));
    }
    // The default must be valid both on create and in an update that leaves it unchanged.
    for old in [None, Some(default)] {
        if errors.is_empty() {
            errors = rules::check(rules::Effort::Full, default, old, subschema).errors;
        }
    }
    checks::prefix_paths(path, &errors)
}

/// Validates a resource that contains only this default, and returns the first error.
fn validate_metadata_default(default: &Value, meta: MetadataPath<'_>) -> Option<Error> {
    let mut resource = json!({"apiVersion": "v1", "kind": "Object", "metadata": {}});
    resource[meta[0]?] = meta[1..].iter().rev().fold(default.clone(), |inner, step| match step {
        Some(name) => json!({*name: inner}),
        None => json!([inner]),
    });
    let malformed = embedded::decode(&mut resource["metadata"], "metadata").err();
    malformed.or_else(|| embedded::check(&resource, &Path::default()).iter().next().cloned())
}
