//! The part of another API server's v2 document that is about one group version.

use serde_json::{Map, Value, json};

use super::{DEFAULT_RELEASE, bytes, document_path, upgrade};

#[derive(Debug, Default)]
pub struct Foreign {
    pub(super) paths: Map<String, Value>,
    pub(super) definitions: Map<String, Value>,
}

impl Foreign {
    /// `None` if it refers to something that it has not: clients would refuse the whole document.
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

    /// As a document of v3 by itself; none if there is nothing in it.
    pub fn v3(&self) -> Option<Vec<u8>> {
        let paths: Map<_, _> = self.paths.iter().map(|(path, item)| (path.clone(), upgrade::path(item))).collect();
        let schemas: Map<_, _> =
            self.definitions.iter().map(|(name, of)| (name.clone(), upgrade::schema(of))).collect();
        let info = json!({"title": "Kubernetes", "version": DEFAULT_RELEASE.0});
        let document = json!({"openapi": "3.0.0", "info": info, "paths": paths, "components": {"schemas": schemas}});
        (!self.paths.is_empty()).then(|| bytes(&document))
    }

    /// What the document has of the same name stays.
    pub(super) fn add_to(&self, document: &mut Value) {
        for (section, members) in [("paths", &self.paths), ("definitions", &self.definitions)] {
            let own = document[section].as_object_mut().expect("our document has both");
            for (name, member) in members {
                own.entry(name).or_insert_with(|| member.clone());
            }
        }
    }
}

/// With shared parameters in their places; the definitions that it names go to `wanted`.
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
        Foreign::of(&theirs, "a", "v1").expect("it is whole").add_to(&mut ours);
        assert_eq!(ours["paths"], json!({"/apis/a/v1/x": [theirs["parameters"]["p"]]}));
        assert_eq!(ours["definitions"], json!({"X": theirs["definitions"]["X"], "Meta": "ours"}));
        assert!(Foreign::of(&theirs, "b", "v1").is_none());
    }
}
