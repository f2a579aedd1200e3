//! Brings the JSON Schemas of the 1.36 types up to the newest served version.

use serde_json::{Map, Value, json};

use super::read::REF_PREFIX;

const FIELDS: &str = include_str!("../../data/newer-fields.tsv");

/// Returns the name that a beta definition has in v1, and any other name unchanged.
pub(super) fn stable_name(name: &str) -> String {
    name.replace(".v1beta1.", ".v1.").replace(".v1beta2.", ".v1.")
}

/// Moves the beta definitions to v1, and adds the fields of `data/newer-fields.tsv`.
pub(super) fn extend(generated: Map<String, Value>) -> Map<String, Value> {
    let (betas, mut bodies): (Map<_, _>, Map<_, _>) =
        generated.into_iter().partition(|(name, _)| stable_name(name) != *name);
    for (name, mut body) in betas {
        edit_references(&mut body, &mut stable_name);
        bodies.entry(stable_name(&name)).or_insert(body);
    }
    for line in FIELDS.lines().filter(|line| !line.starts_with('#')) {
        let [definition, field, presence, gate, schema] = Vec::from_iter(line.split('\t'))[..] else {
            panic!("the built-in table of newer fields has five columns: {line:?}")
        };
        let mut schema: Value = schema.parse().expect("the built-in table of newer fields holds JSON");
        edit_references(&mut schema, &mut |reference| {
            let name = reference.trim_start_matches("#/definitions/");
            // A struct without fields has no rows.
            bodies.entry(name).or_insert_with(|| json!({"type": "object"}));
            format!("{REF_PREFIX}{name}")
        });
        if gate != "-" {
            schema["description"] = format!("This field is dropped unless the {gate} feature gate is on.").into();
        }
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
