//! Validates the fields of one version of a CRD.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceColumnDefinition, CustomResourceDefinitionVersion, CustomResourceSubresources,
    CustomResourceValidation, JSONSchemaProps, JSONSchemaPropsOrBool,
};
use schema::custom::structural;
use serde::de::IgnoredAny;

use crate::validation::{Error, ErrorList, Path, json, max_items, required, text};

const TYPES: &[&str] = &["boolean", "date", "integer", "number", "string"];
const FORMATS: &[&str] = &["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
const MAX_WARNING: usize = 256;
const MAX_SELECTABLE: usize = 8;

pub fn validate_deprecation(version: &CustomResourceDefinitionVersion, path: &Path, errs: &mut ErrorList) {
    let Some(warning) = version.deprecation_warning.as_deref() else { return };
    let mut reject = |why: &str| errs.push(Error::invalid(&path.child("deprecationWarning"), warning, why));
    if version.deprecated != Some(true) {
        return reject("can only be set for deprecated versions");
    }
    if warning.len() > MAX_WARNING {
        reject("must be <= 256 characters long");
    }
    if warning.is_empty() {
        reject("must not be an empty string");
    }
    if let Some((at, _)) = warning.char_indices().find(|(_, letter)| letter.is_control()) {
        reject(&format!("must only contain printable UTF-8 characters; non-printable character found at index {at}"));
    }
}

pub fn validate_schema(
    validation: &CustomResourceValidation,
    version: &CustomResourceDefinitionVersion,
    path: &Path,
    errs: &mut ErrorList,
) {
    if let Some(schema) = &validation.open_api_v3_schema {
        errs.extend(structural::validate(schema, &path.child("openAPIV3Schema")));
        if version.subresources.as_ref().is_some_and(|of| of.status.is_some()) {
            validate_schema_root(schema, &path.child("openAPIV3Schema"), errs);
        }
    }
}

/// Limits the keywords at the root, because a status write is validated only against the schema of the status.
fn validate_schema_root(schema: &JSONSchemaProps, path: &Path, errs: &mut ErrorList) {
    const ALLOWED: &str = "Description Type Format Title Maximum ExclusiveMaximum Minimum ExclusiveMinimum MaxLength \
        MinLength Pattern MaxItems MinItems UniqueItems MultipleOf Required Items Properties ExternalDocs Example \
        XPreserveUnknownFields XValidations";
    const WHERE: &str = "at the root of the schema if the status subresource is enabled";
    if !matches!(text(&schema.type_), "" | "object") {
        let why = format!("only \"object\" is allowed as the type {WHERE}");
        return errs.push(Error::invalid(&path.child("type"), text(&schema.type_), &why));
    }
    let is_allowed = |key: &String| {
        let name = key.replace("-kubernetes", "").replace('-', "");
        ALLOWED.split(' ').any(|allowed| allowed.eq_ignore_ascii_case(&name))
    };
    if !field_names(schema).iter().all(is_allowed) {
        errs.push(Error::invalid(path, json(schema), &format!("only [{ALLOWED}] fields are allowed {WHERE}")));
    }
}

/// Returns the fields that a schema sets. Their values are only written as text, which is far cheaper than a tree.
fn field_names(schema: &JSONSchemaProps) -> Vec<String> {
    let text = serde_json::to_vec(schema).expect("a schema has only string keys");
    let fields: BTreeMap<String, IgnoredAny> = serde_json::from_slice(&text).expect("it was just written");
    fields.into_keys().collect()
}

pub fn validate_subresources(
    subresources: &CustomResourceSubresources,
    _version: &CustomResourceDefinitionVersion,
    path: &Path,
    errs: &mut ErrorList,
) {
    let Some(scale) = &subresources.scale else { return };
    let mut check = |field: &str, given: &str, roots: &[&str], roots_text: &str| {
        let path = path.child(&format!("scale.{field}"));
        if given.is_empty() {
            return errs.push(Error::required(&path, ""));
        }
        if !require_leading_dot(given, &path, errs) {
            return;
        }
        if given.parse::<api::jsonpath::JsonPath>().is_err() {
            return errs.push(Error::invalid(&path, given, "must be a json path in the dot notation"));
        }
        if !roots.iter().any(|root| given.starts_with(root)) {
            errs.push(Error::invalid(&path, given, &format!("should be a json path under {roots_text}")));
        }
    };
    check("specReplicasPath", &scale.spec_replicas_path, &[".spec."], ".spec");
    check("statusReplicasPath", &scale.status_replicas_path, &[".status."], ".status");
    if let Some(selector) = scale.label_selector_path.as_deref().filter(|path| !path.is_empty()) {
        check("labelSelectorPath", selector, &[".spec.", ".status."], "either .spec or .status");
    }
}

fn require_leading_dot(given: &str, path: &Path, errs: &mut ErrorList) -> bool {
    let fits = given.starts_with('.');
    if !fits {
        errs.push(Error::invalid(path, given, "must be a simple json path starting with ."));
    }
    fits
}

#[expect(clippy::ptr_arg, reason = "it is checked as the part of a version that it is")]
pub fn columns(
    columns: &Vec<CustomResourceColumnDefinition>,
    _version: &CustomResourceDefinitionVersion,
    path: &Path,
    errs: &mut ErrorList,
) {
    for (at, column) in columns.iter().enumerate() {
        let path = path.index(at);
        required(&column.name, &path.child("name"), errs);
        let kinds = format!("must be one of {}", TYPES.join(","));
        match column.type_.as_str() {
            "" => errs.push(Error::required(&path.child("type"), &kinds)),
            other if !TYPES.contains(&other) => errs.push(Error::invalid(&path.child("type"), other, &kinds)),
            _ => {}
        }
        let format = text(&column.format);
        if !format.is_empty() && !FORMATS.contains(&format) {
            let why = format!("must be one of {}", FORMATS.join(","));
            errs.push(Error::invalid(&path.child("format"), format, &why));
        }
        let json_path = path.child("JSONPath");
        if column.json_path.is_empty() {
            errs.push(Error::required(&json_path, ""));
        } else {
            require_leading_dot(&column.json_path, &json_path, errs);
        }
    }
}

pub fn validate_selectable_fields(version: &CustomResourceDefinitionVersion, path: &Path, errs: &mut ErrorList) {
    let Some(fields) = version.selectable_fields.as_ref().filter(|fields| !fields.is_empty()) else { return };
    let Some(schema) = version.schema.as_ref().and_then(|schema| schema.open_api_v3_schema.as_ref()) else {
        let why = "may only be set when `version.schema.openAPIV3Schema` is not included";
        return errs.push(Error::invalid(path, "", why));
    };
    let mut seen = BTreeSet::new();
    for (at, field) in fields.iter().enumerate() {
        let (given, path) = (field.json_path.as_str(), path.index(at).child("jsonPath"));
        let mut reject = |why: &str| errs.push(Error::invalid(&path, given, why));
        if given.is_empty() {
            errs.push(Error::required(&path, ""));
            continue;
        }
        match schema_at(schema, given) {
            Err(why) => reject(&format!("is an invalid path: {why}")),
            Ok(_) if given.split(['.', '[']).nth(1) == Some("metadata") => {
                reject("must not point to fields in metadata")
            }
            Ok(of) if !matches!(text(&of.type_), "string" | "boolean" | "integer") => reject(
                "must point to a field of type string, boolean or integer. Enum string fields and strings with formats \
                 are allowed.",
            ),
            Ok(_) => {}
        }
        if !seen.insert(given) {
            errs.push(Error::duplicate(&path, given));
        }
    }
    max_items(fields.len(), MAX_SELECTABLE, path, errs);
}

/// Returns the schema at a JSONPath.
fn schema_at<'a>(schema: &'a JSONSchemaProps, path: &str) -> Result<&'a JSONSchemaProps, String> {
    if !path.starts_with(['.', '[']) {
        return Err(format!("expected [ or . but got: {}", path.split(['.', '[']).next().unwrap_or_default()));
    }
    if path.contains('[') {
        return Err("array notation is not allowed".to_owned());
    }
    if path.ends_with('.') {
        return Err("unexpected end of JSON path".to_owned());
    }
    let parsed: api::jsonpath::JsonPath = path.parse().map_err(|error: api::jsonpath::BadPath| error.to_string())?;
    let names = parsed.fields().ok_or("only field names are allowed in the path")?;
    names.into_iter().try_fold(schema, |schema, name| {
        let found = match (&schema.properties, &schema.additional_properties) {
            (Some(properties), _) => properties.get(name),
            (None, Some(JSONSchemaPropsOrBool::Schema(values))) => Some(&**values),
            (None, _) => None,
        };
        found.ok_or_else(|| "does not refer to a valid field".to_owned())
    })
}
