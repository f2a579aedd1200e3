//! Merges a later version into the parsed tree, so that every table covers the fields of both.
//!
//! `kubernetes/api` has no OpenAPI document, so their schemas are derived from the `.proto` files and Go markers.

use serde_json::{Value, json};

use crate::error::Result;
use crate::exceptions::GATES_WITHOUT_MARKER;
use crate::openapi::{PREFIX, Schema};
use crate::proto::Label;
use crate::upstream::{ChangedField, Upstream, with_v1_package};
use crate::{go, proto};

/// The packages of the later version.
#[derive(Default)]
pub(crate) struct Api {
    pub go: go::Declarations,
    pub messages: proto::Messages,
}

/// Adds each field of a served type that only `api` has, and the types that those fields use. Records the fields that
/// `api` lacks. Whether the other fields are required follows `api`, as it does in the Rust types.
pub(crate) fn merge(upstream: &mut Upstream, api: &Api) -> Result<()> {
    let is_covered = |name: &&String| name.starts_with("api.") && upstream.is_served(name) && !upstream.is_list(name);
    for definition in Vec::from_iter(upstream.openapi.definitions.keys().filter(is_covered).cloned()) {
        compare_fields(upstream, api, &definition);
        for name in api.go.json_field_names(&definition) {
            if upstream.go.field(&definition, name).is_none() {
                add_field(upstream, api, &definition, name, true)?;
            }
        }
    }
    Ok(())
}

fn compare_fields(upstream: &mut Upstream, api: &Api, definition: &str) {
    let later = with_v1_package(definition.to_owned());
    let Some(object) = upstream.openapi.definitions.get_mut(definition) else { return };
    for name in object.properties.keys() {
        let Some((owner, field)) = upstream.go.field(definition, name) else { continue };
        if let Some((_, field)) = api.go.field(&later, name) {
            object.required.retain(|required| required != name);
            object.required.extend(is_required(field).then(|| name.clone()));
        } else if owner.starts_with("api.") || !api.go.structs.contains_key(&later) {
            let gate = feature_gate_of(definition, name, field).filter(|_| api.go.structs.contains_key(&later));
            upstream.removed.push(ChangedField { definition: definition.into(), name: name.clone(), gate });
        }
    }
}

fn is_required(field: &go::Field) -> bool {
    let is_marked = |marker| !field.marker_values(marker).is_empty();
    is_marked("required") || !(is_marked("optional") || field.omit_empty || field.omit_zero)
}

fn add_field(upstream: &mut Upstream, api: &Api, definition: &str, name: &str, needs_gate: bool) -> Result<()> {
    let Some((owner, field)) = api.go.field(definition, name) else { return Ok(()) };
    let mut tags = api.messages.get(owner).into_iter().flatten();
    let tag = tags.find(|tag| Some(tag.number) == field.number);
    let tag = tag.ok_or_else(|| field.at.error(format!("{name} is missing from generated.proto")))?;
    if owner != definition {
        return Err(field.at.error(format!("{name} is in an embedded struct, which is not supported for new fields")));
    }
    let message = upstream.messages.entry(owner.to_owned()).or_default();
    if message.iter().any(|old| old.number == tag.number) {
        return Err(field.at.error(format!("{name} reuses the field number {}", tag.number)));
    }
    message.push(tag.clone());
    upstream.go.add_newer_field(owner, field, &api.go);

    let gate = feature_gate_of(definition, name, field).filter(|_| needs_gate);
    if needs_gate && gate.is_none() {
        let message = format!("{name} has no +featureGate marker; update crates/dev/tablegen/src/exceptions.rs");
        return Err(field.at.error(message));
    }
    let schema = schema(api, tag).ok_or_else(|| field.at.error(format!("unsupported type {}", tag.element)))?;
    let object = upstream.openapi.definitions.entry(definition.to_owned()).or_default();
    let property = serde_json::from_value(schema).map_err(|error| field.at.error(error.to_string()))?;
    object.properties.insert(name.to_owned(), with_merge_facts(property, field));
    object.required.extend(is_required(field).then(|| name.to_owned()));
    upstream.added.push(ChangedField { definition: definition.into(), name: name.into(), gate });
    add_type(upstream, api, &tag.element)
}

/// Adds a struct with all its fields, unless the tables already cover it.
fn add_type(upstream: &mut Upstream, api: &Api, name: &str) -> Result<()> {
    if !api.go.structs.contains_key(name) || upstream.go.structs.contains_key(name) {
        return Ok(());
    }
    let map_type = api.go.atomic.contains(name).then(|| "atomic".to_owned());
    let object = Schema { json_type: "object".into(), map_type, ..Schema::default() };
    upstream.openapi.definitions.insert(name.to_owned(), object);
    upstream.go.structs.insert(name.to_owned(), Vec::new());
    api.go.json_field_names(name).into_iter().try_for_each(|field| add_field(upstream, api, name, field, false))
}

fn feature_gate_of(definition: &str, name: &str, field: &go::Field) -> Option<String> {
    let listed = GATES_WITHOUT_MARKER.iter().find(|row| (row.0, row.1) == (definition, name)).map(|row| row.2);
    listed.or_else(|| field.marker_values("featureGate").first().copied()).map(str::to_owned)
}

fn schema(api: &Api, tag: &proto::Field) -> Option<Value> {
    let element = match tag.element.as_str() {
        "string" => json!({"type": "string"}),
        "bytes" => json!({"type": "string", "format": "byte"}),
        "bool" => json!({"type": "boolean"}),
        format @ ("int32" | "int64") => json!({"type": "integer", "format": format}),
        // A named slice is a message with one repeated field.
        name if api.messages.contains_key(name) && !api.go.structs.contains_key(name) => {
            schema(api, api.messages[name].first()?)?
        }
        name if name.contains('.') => json!({"$ref": format!("#/definitions/{PREFIX}{name}")}),
        _ => return None,
    };
    Some(match tag.label {
        Label::Single => element,
        Label::Repeated => json!({"type": "array", "items": element}),
        Label::Map => json!({"type": "object", "additionalProperties": element}),
    })
}

fn with_merge_facts(schema: Schema, field: &go::Field) -> Schema {
    let first = |marker| field.marker_values(marker).first().map(ToString::to_string);
    let keys = Vec::from_iter(field.marker_values("listMapKey").into_iter().map(str::to_owned));
    Schema {
        list_type: first("listType"),
        list_map_keys: (!keys.is_empty()).then_some(keys),
        map_type: first("mapType").or_else(|| first("structType")),
        patch_strategy: field.patch_strategy.clone(),
        patch_merge_key: field.patch_merge_key.clone(),
        ..schema
    }
}

/// Returns the rows of `removed-fields.tsv`.
pub(crate) fn removed_rows(upstream: &Upstream) -> Vec<String> {
    let row = |ChangedField { definition, name, .. }: &ChangedField| {
        let object = &upstream.openapi.definitions[definition];
        let presence = if object.required.contains(name) { "required" } else { "optional" };
        format!("{PREFIX}{definition}\t{name}\t{presence}\t{}\n", object.properties[name].type_only_schema())
    };
    upstream.removed.iter().map(row).collect()
}
