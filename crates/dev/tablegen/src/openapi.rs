//! Reads the definitions in upstream's OpenAPI v2 document.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::error::{Error, Result, Source};

/// The prefix that turns a qualified name into the name of a definition.
pub(crate) const PREFIX: &str = "io.k8s.";

pub(crate) struct Document {
    source: Source,
    /// Definitions by qualified name.
    pub definitions: BTreeMap<String, Schema>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Schema {
    #[serde(rename = "type")]
    pub json_type: String,
    pub format: String,
    #[serde(rename = "$ref")]
    pub reference: Option<String>,
    pub properties: BTreeMap<String, Schema>,
    pub required: Vec<String>,
    pub items: Option<Box<Schema>>,
    #[serde(rename = "additionalProperties")]
    pub values: Option<Box<Schema>>,
    #[serde(rename = "x-kubernetes-list-type")]
    pub list_type: Option<String>,
    #[serde(rename = "x-kubernetes-list-map-keys")]
    pub list_map_keys: Option<Vec<String>>,
    #[serde(rename = "x-kubernetes-map-type")]
    pub map_type: Option<String>,
    #[serde(rename = "x-kubernetes-patch-strategy")]
    pub patch_strategy: Option<String>,
    #[serde(rename = "x-kubernetes-patch-merge-key")]
    pub patch_merge_key: Option<String>,
}

impl Schema {
    /// Returns the qualified name of the definition that this schema, or its items, refer to.
    pub fn referenced_definition(&self) -> Option<&str> {
        let reference = self.items.as_deref().unwrap_or(self).reference.as_ref()?;
        reference.strip_prefix("#/definitions/")?.strip_prefix(PREFIX)
    }

    /// Returns the JSON Schema of a property, with nothing but its type.
    pub fn type_only_schema(&self) -> Value {
        match (&self.reference, &self.items, &self.values) {
            (Some(reference), ..) => json!({"$ref": reference}),
            (_, Some(items), _) => json!({"type": "array", "items": items.type_only_schema()}),
            (.., Some(values)) => json!({"type": "object", "additionalProperties": values.type_only_schema()}),
            _ if self.format.is_empty() => json!({"type": self.json_type}),
            _ => json!({"type": self.json_type, "format": self.format}),
        }
    }

    /// Returns the names and values of the extensions that control merging, in table order.
    pub fn merge_extensions(&self) -> impl Iterator<Item = (&'static str, String)> {
        let facts = [
            ("list-type", self.list_type.clone()),
            ("list-map-keys", self.list_map_keys.as_ref().map(|keys| keys.join(","))),
            ("map-type", self.map_type.clone()),
            ("patch-strategy", self.patch_strategy.clone()),
            ("patch-merge-key", self.patch_merge_key.clone()),
        ];
        facts.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }
}

impl Document {
    pub fn parse(source: Source) -> Result<Self> {
        #[derive(Deserialize)]
        struct Swagger {
            definitions: BTreeMap<String, Schema>,
        }
        let swagger: Swagger =
            serde_json::from_str(&source.text).map_err(|error| source.at(error.line()).error(error.to_string()))?;
        let qualified = |(name, schema): (String, Schema)| Some((name.strip_prefix(PREFIX)?.to_owned(), schema));
        let definitions: BTreeMap<_, _> = swagger.definitions.into_iter().filter_map(qualified).collect();
        if definitions.is_empty() {
            return Err(source.at(1).error("no Kubernetes definitions"));
        }
        Ok(Self { source, definitions })
    }

    /// Returns the definition that `schema` refers to, or `schema` itself if it is not a reference.
    pub fn resolve<'a>(&'a self, schema: &'a Schema) -> Option<&'a Schema> {
        let Some(reference) = &schema.reference else { return Some(schema) };
        self.definitions.get(reference.strip_prefix("#/definitions/")?.strip_prefix(PREFIX)?)
    }

    /// Returns an error at the first line of `definition`.
    pub fn error(&self, definition: &str, message: &str) -> Error {
        let key = format!("\"{PREFIX}{definition}\"");
        let index = self.source.text.lines().position(|line| line.contains(&key)).unwrap_or(0);
        self.source.at(index + 1).error(format!("{definition}: {message}"))
    }
}
