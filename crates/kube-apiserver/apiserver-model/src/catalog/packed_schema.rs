//! Keeps the schema of a CRD version as compressed JSON. It is read only to compile it and to render OpenAPI.

use std::sync::Arc;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
use packed::CompressedJson;
use serde::de::DeserializeOwned;
use serde_json::Value;

const DECODE_EXPECTATION: &str = "these bytes were made from a schema in memory";

/// A compressed schema. Clones share the bytes.
#[derive(Clone, Debug)]
pub struct PackedSchema(Arc<CompressedJson>);

impl PackedSchema {
    /// Compresses a schema that was decoded from JSON, and so is within the decoder's nesting limit.
    pub fn new(schema: &JSONSchemaProps) -> Self {
        Self(CompressedJson::new(&serde_json::to_vec(schema).expect("a schema has only string keys")).into())
    }

    pub fn unpack(&self) -> JSONSchemaProps {
        self.decode()
    }

    pub(super) fn value(&self) -> Value {
        self.decode()
    }

    fn decode<T: DeserializeOwned>(&self) -> T {
        serde_json::from_str(std::str::from_utf8(&self.0.unpack()).expect(DECODE_EXPECTATION))
            .expect(DECODE_EXPECTATION)
    }
}
