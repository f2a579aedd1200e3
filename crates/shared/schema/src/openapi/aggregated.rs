//! Extracts one group version from the OpenAPI v2 document of an aggregated API server.

use serde_json::{Map, Value, json};

use super::{bytes, document_path, v2_to_v3};

#[derive(Debug, Default)]
pub struct AggregatedSpec {
    pub(super) paths: Map<String, Value>,
    pub(super) definitions: Map<String, Value>,
}

impl AggregatedSpec {
    /// Returns `None` if a reference is dangling, because clients would then reject the whole document.
    pub fn of(document: &Value, group: &str, version: &str) -> Option<Self> {
        let prefix = format!("/{}/", document_path(group, version));
        let (mut part, mut wanted) = (Self::default(), Vec::new());
        for (path, item) in document["paths"].as_object()?.iter().filter(|(path, _)| path.starts_with(&prefix)) {
            part.paths.insert(path.clone(), copied(item, &document["parameters"], &mut wanted)?);
        }
        while let Some(name) = wanted.pop() {
            if !part.definitions.contains_key(name) {
                let definition = copied(document["definitions"].get(name)?, &Value::Null, &mut wanted)?;
                part.definitions.insert(name.to_owned(), definition);
            }
        }
        Some(part)
    }

    /// Converts it to a v3 document. Returns `None` if it is empty.
    pub fn v3(&self) -> Option<Vec<u8>> {
        let paths: Map<_, _> = self.paths.iter().map(|(path, item)| (path.clone(), v2_to_v3::path(item))).collect();
        let schemas: Map<_, _> =
            self.definitions.iter().map(|(name, of)| (name.clone(), v2_to_v3::schema(of))).collect();
        let info = json!({"title": "Kubernetes", "version": "v1.36.0"});
        let document = json!({"openapi": "3.0.0", "info": info, "paths": paths, "components": {"schemas": schemas}});
        (!self.paths.is_empty()).then(|| bytes(&document))
    }

    /// Adds the paths and definitions to a document. Existing ones with the same name are kept.
    pub(super) fn add_to(&self, document: &mut Value) {
        for (section, members) in [("paths", &self.paths), ("definitions", &self.definitions)] {
            let own = document[section].as_object_mut().expect("our document has both");
            for (name, member) in members {
                own.entry(name).or_insert_with(|| member.clone());
            }
        }
    }
}

/// Copies a value with shared parameters inlined, and adds the definitions that it refers to to `wanted`.
fn copied<'a>(value: &'a Value, parameters: &'a Value, wanted: &mut Vec<&'a str>) -> Option<Value> {
    if let Some(reference) = value["$ref"].as_str() {
        match reference.strip_prefix("#/parameters/") {
            Some(name) => return copied(parameters.get(name)?, &Value::Null, wanted),
            None => wanted.push(reference.strip_prefix("#/definitions/")?),
        }
    }
    match value {
        Value::Object(members) => {
            members.iter().map(|(name, of)| Some((name, copied(of, parameters, wanted)?))).collect()
        }
        Value::Array(items) => items.iter().map(|item| copied(item, parameters, wanted)).collect(),
        _ => Some(value.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_version_needs_is_taken() {
        let to = |place: &str| json!({"$ref": format!("#/{place}")});
        let theirs = json!({
            "paths": {"/apis/a/v1/x": [to("parameters/p")], "/apis/b/v1/x": to("definitions/gone")},
            "parameters": {"p": {"schema": to("definitions/X")}},
            "definitions": {"X": [to("definitions/X"), to("definitions/Meta")], "Meta": "theirs", "Unused": {}},
        });
        let mut ours = json!({"paths": {}, "definitions": {"Meta": "ours"}});
        AggregatedSpec::of(&theirs, "a", "v1").expect("it is whole").add_to(&mut ours);
        assert_eq!(ours["paths"], json!({"/apis/a/v1/x": [theirs["parameters"]["p"]]}));
        assert_eq!(ours["definitions"], json!({"X": theirs["definitions"]["X"], "Meta": "ours"}));
        assert!(AggregatedSpec::of(&theirs, "b", "v1").is_none());
    }
}
