//! Adds the fields and types that are still served, but that the generated types no longer have.

use serde_json::{Map, Value, json};

use super::kinds::REF_PREFIX;

const FIELDS: &str = include_str!("../../data/removed-fields.tsv");

/// Adds the rows of `data/removed-fields.tsv` to the JSON Schemas of the generated types.
pub(super) fn add(mut bodies: Map<String, Value>) -> Map<String, Value> {
    for line in FIELDS.lines().filter(|line| !line.starts_with('#')) {
        let [definition, field, presence, schema] = Vec::from_iter(line.split('\t'))[..] else {
            panic!("the built-in table of removed fields has four columns: {line:?}")
        };
        let mut schema: Value = schema.parse().expect("the built-in table of removed fields holds JSON");
        edit_references(&mut schema, &mut |reference| {
            let name = reference.trim_start_matches("#/definitions/");
            // A struct without fields has no rows.
            bodies.entry(name).or_insert_with(|| json!({"type": "object"}));
            format!("{REF_PREFIX}{name}")
        });
        let body = bodies.entry(definition).or_insert_with(|| json!({"type": "object"}));
        body["properties"][field] = schema;
        if presence == "required" {
            let known = body["required"].as_array().into_iter().flatten().cloned();
            body["required"] = known.chain([field.into()]).collect();
        }
    }
    bodies
}

fn edit_references(schema: &mut Value, edit: &mut dyn FnMut(&str) -> String) {
    for (key, value) in schema.as_object_mut().into_iter().flatten() {
        match value {
            Value::String(reference) if key == "$ref" => *reference = edit(reference),
            _ => edit_references(value, edit),
        }
    }
}
