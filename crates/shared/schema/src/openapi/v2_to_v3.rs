//! Converts parts of an OpenAPI v2 document to v3, for aggregated API servers that serve only v2.

use serde_json::{Map, Value, json};

use super::Dialect;

const METHODS: [&str; 7] = ["get", "put", "post", "delete", "options", "head", "patch"];
/// The fields of a v2 parameter that move into its schema in v3.
const SCHEMA_FIELDS: [&str; 6] = ["type", "format", "items", "enum", "default", "uniqueItems"];

/// Converts a schema. References get the v3 prefix, and may have no siblings.
pub fn schema(old: &Value) -> Value {
    let members = match old {
        Value::Object(members) => members,
        Value::Array(items) => return items.iter().map(schema).collect(),
        _ => return old.clone(),
    };
    let mut new: Map<_, _> = members.iter().map(|(name, of)| (name.clone(), schema(of))).collect();
    if let Some(name) = old["$ref"].as_str().and_then(|to| to.strip_prefix("#/definitions/")) {
        let reference = json!({"$ref": Dialect::V3.reference(name)});
        new.remove("$ref");
        if new.is_empty() {
            return reference;
        }
        new.insert("allOf".to_owned(), json!([reference]));
    }
    new.into()
}

/// Converts a path item with its operations.
pub fn path(old: &Value) -> Value {
    let member = |(name, of): (&String, &Value)| match name.as_str() {
        "parameters" => (name.clone(), parameters(of)),
        method if METHODS.contains(&method) => (name.clone(), operation(of)),
        _ => (name.clone(), of.clone()),
    };
    members(old).map(member).collect()
}

/// Converts an operation. The body parameter becomes `requestBody`, and media types move into `content`.
fn operation(old: &Value) -> Value {
    let is_kept = |name: &str| !matches!(name, "consumes" | "produces" | "schemes" | "parameters" | "responses");
    let mut new: Value =
        members(old).filter(|(name, _)| is_kept(name)).map(|(n, of)| (n.clone(), of.clone())).collect();
    new["parameters"] = parameters(&old["parameters"]);
    if let Some(body) = items(&old["parameters"]).find(|parameter| parameter["in"] == "body") {
        new["requestBody"] = json!({"content": content(&old["consumes"], body), "required": body["required"] == true});
    }
    let response = |(code, old_response): (&String, &Value)| {
        let mut response = json!({"description": old_response["description"].as_str().unwrap_or_default()});
        if old_response["schema"].is_object() {
            response["content"] = content(&old["produces"], old_response);
        }
        (code.clone(), response)
    };
    new["responses"] = members(&old["responses"]).map(response).collect();
    new
}

fn parameters(old: &Value) -> Value {
    let parameter = |old: &Value| {
        let all = members(old).map(|(name, of)| (name.clone(), of.clone()));
        let (of_schema, mut own): (Map<_, _>, Map<_, _>) = all.partition(|(name, _)| SCHEMA_FIELDS.contains(&&**name));
        own.insert("schema".to_owned(), of_schema.into());
        Value::from(own)
    };
    items(old).filter(|old| old["in"] != "body").map(parameter).collect()
}

fn content(media_types: &Value, holder: &Value) -> Value {
    let named: Vec<&str> = items(media_types).filter_map(Value::as_str).collect();
    let named = if named.is_empty() { vec!["*/*"] } else { named };
    named.into_iter().map(|media_type| (media_type, json!({"schema": schema(&holder["schema"])}))).collect()
}

fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_parameters_and_references_move() {
        let (old, new) = (json!({"$ref": "#/definitions/X"}), json!({"$ref": "#/components/schemas/X"}));
        let patch = json!({
            "consumes": ["a/b"], "produces": ["c/d"], "x-kubernetes-action": "patch",
            "parameters": [{"in": "body", "required": true, "schema": old}, {"in": "query", "name": "n", "type": "string"}],
            "responses": {"200": {"description": "OK", "schema": old}, "401": {"description": "No"}},
        });
        let expected = json!({
            "x-kubernetes-action": "patch",
            "parameters": [{"in": "query", "name": "n", "schema": {"type": "string"}}],
            "requestBody": {"content": {"a/b": {"schema": new}}, "required": true},
            "responses": {"200": {"description": "OK", "content": {"c/d": {"schema": new}}}, "401": {"description": "No"}},
        });
        assert_eq!(path(&json!({"patch": patch})), json!({"patch": expected}));
        let described = json!({"properties": {"a": {"$ref": old["$ref"], "description": "d"}}});
        assert_eq!(schema(&described), json!({"properties": {"a": {"allOf": [new], "description": "d"}}}));
    }
}
