//! The OpenAPI definitions of custom resources: the CRD's schema, plus the fields that every object has.
//!
//! kubectl rejects fields that OpenAPI v2 does not list, so in v2 a partly described object allows any field.

use api::table::Resource;
use serde_json::{Map, Value, json};

use super::Dialect;
use super::definitions::{LIST_META, OBJECT_META, gvk, reference};

const API_VERSION_DESCRIPTION: &str = "APIVersion defines which version of the schema this object is in. More info: \
    https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources";
const KIND_DESCRIPTION: &str = "The kind of this object, in CamelCase. More info: \
    https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds";
const METADATA_DESCRIPTION: &str = "Standard object's metadata. More info: \
    https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata";
const PRESERVE_UNKNOWN_FIELDS: &str = "x-kubernetes-preserve-unknown-fields";
const EMBEDDED: &str = "x-kubernetes-embedded-resource";
const SELECTABLE: &str = "x-kubernetes-selectable-fields";
const JUNCTORS: &[&str] = &["allOf", "anyOf", "oneOf", "not"];

/// Returns the name of a definition, such as `com.example.stable.v1.CronTab`.
pub(super) fn name(row: &Resource, kind: &str) -> String {
    let group: Vec<&str> = row.group.rsplit('.').collect();
    format!("{}.{}.{kind}", group.join("."), row.version)
}

/// Returns the definitions of the kind and of its list.
pub(super) fn definitions(dialect: Dialect, row: &Resource) -> [(String, Value); 2] {
    definitions_for_schema(dialect, row, row.custom.as_ref().and_then(|custom| custom.schema.clone()))
}

/// Like [`definitions`], with `schema` in place of the row's.
pub(super) fn definitions_for_schema(dialect: Dialect, row: &Resource, schema: Option<Value>) -> [(String, Value); 2] {
    let own = name(row, &row.kind);
    let mut body = kind_definition(dialect, schema);
    body.insert("x-kubernetes-group-version-kind".to_owned(), json!([gvk(&row.group, &row.version, &row.kind)]));
    let items = json!({"$ref": dialect.reference(&own)});
    let mut list = json!({
        "description": format!("{} is a list of {}", row.list_kind(), row.kind),
        "type": "object",
        "required": ["items"],
        "properties": {
            "items": {"description": format!("List of {}.", row.plural), "type": "array", "items": items},
            "metadata": reference(dialect, LIST_META),
        },
        "x-kubernetes-group-version-kind": [gvk(&row.group, &row.version, &row.list_kind())],
    });
    add_type(&mut list["properties"]);
    let selectable = row.custom.iter().flat_map(|custom| &custom.selectable).map(|path| json!({"fieldPath": path}));
    let selectable: Vec<Value> = selectable.collect();
    if !selectable.is_empty() {
        body.insert(SELECTABLE.to_owned(), selectable.clone().into());
        list[SELECTABLE] = selectable.into();
    }
    [(own, body.into()), (name(row, &row.list_kind()), list)]
}

fn kind_definition(dialect: Dialect, schema: Option<Value>) -> Map<String, Value> {
    let mut body = match schema {
        Some(Value::Object(schema)) if dialect == Dialect::V3 || !has_flag(&schema, PRESERVE_UNKNOWN_FIELDS) => schema,
        _ => return Map::from_iter([("type".to_owned(), "object".into())]),
    };
    rewrite(dialect, &mut body);
    add_meta(dialect, &mut body);
    body
}

fn has_flag(schema: &Map<String, Value>, flag: &str) -> bool {
    schema.get(flag) == Some(&Value::Bool(true))
}

fn add_type(properties: &mut Value) {
    properties["apiVersion"] = json!({"description": API_VERSION_DESCRIPTION, "type": "string"});
    properties["kind"] = json!({"description": KIND_DESCRIPTION, "type": "string"});
}

fn add_meta(dialect: Dialect, schema: &mut Map<String, Value>) {
    let properties = schema.entry("properties").or_insert_with(|| json!({}));
    add_type(properties);
    let mut metadata = reference(dialect, OBJECT_META);
    metadata.insert("description".to_owned(), METADATA_DESCRIPTION.into());
    properties["metadata"] = metadata.into();
}

/// Rewrites a subschema and its descendants.
fn rewrite(dialect: Dialect, body: &mut Map<String, Value>) {
    if dialect == Dialect::V2 {
        strip_for_v2(body);
    } else if has_flag(body, "x-kubernetes-int-or-string") && !body.contains_key("allOf") {
        // The `anyOf` is for code generators that do not know `x-kubernetes-int-or-string`.
        body.entry("anyOf").or_insert_with(|| json!([{"type": "integer"}, {"type": "string"}]));
    }
    for (name, value) in &mut *body {
        match (name.as_str(), value) {
            ("properties", Value::Object(properties)) => {
                for property in properties.values_mut().filter_map(Value::as_object_mut) {
                    rewrite(dialect, property);
                }
            }
            ("items" | "additionalProperties", Value::Object(of)) => rewrite(dialect, of),
            _ => {}
        }
    }
    if has_flag(body, EMBEDDED) && !(dialect == Dialect::V2 && has_flag(body, PRESERVE_UNKNOWN_FIELDS)) {
        add_meta(dialect, body);
        let required = body.entry("required").or_insert_with(|| json!([]));
        for name in ["kind", "apiVersion"] {
            if let Some(required) = required.as_array_mut().filter(|required| !required.contains(&name.into())) {
                required.push(name.into());
            }
        }
    }
}

/// Removes what v2 cannot express, and what would make v2 clients reject valid objects.
fn strip_for_v2(body: &mut Map<String, Value>) {
    JUNCTORS.iter().chain(&["default"]).for_each(|name| drop(body.remove(*name)));
    // One list without items makes kubectl refuse the whole document.
    let is_scalar = body.get("type").is_some_and(|of| of != "object" && of != "array");
    if body.remove("nullable") == Some(Value::Bool(true)) || has_flag(body, PRESERVE_UNKNOWN_FIELDS) && !is_scalar {
        ["type", "items", "properties"].iter().for_each(|name| drop(body.remove(*name)));
    }
    let is_nullable = |name: &&Value| {
        name.as_str().and_then(|name| body.get("properties")?.get(name)).is_some_and(|of| of["nullable"] == true)
    };
    if let Some(Value::Array(required)) = body.get("required") {
        let (_, kept): (Vec<_>, Vec<_>) = required.iter().partition(is_nullable);
        let kept: Value = kept.into_iter().cloned().collect();
        body.insert("required".to_owned(), kept);
    }
    body.retain(|name, value| name != "required" || *value != json!([]));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_says_nothing_that_its_readers_would_stumble_over() {
        let mut schema = json!({"type": "object", "required": ["a", "b"], "properties": {
            "a": {"type": "string", "nullable": true},
            "b": {"type": "array", "items": {"type": "object"}, PRESERVE_UNKNOWN_FIELDS: true},
            "c": {"type": "string", "default": "d"},
        }});
        let expected = json!({"type": "object", "required": ["b"],
            "properties": {"a": {}, "b": {PRESERVE_UNKNOWN_FIELDS: true}, "c": {"type": "string"}}});
        rewrite(Dialect::V2, schema.as_object_mut().expect("an object"));
        assert_eq!(schema, expected);
    }
}
