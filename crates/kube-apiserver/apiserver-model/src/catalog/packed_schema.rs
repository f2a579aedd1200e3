//! Keeps the schema of a CRD version as compressed JSON. It is read only to compile it and to render OpenAPI.

use std::sync::Arc;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
use packed::CompressedJson;
use serde::de::DeserializeOwned;
use serde_json::Value;

const DECODE_EXPECTATION: &str = "these bytes were decoded as JSON before";

/// A compressed schema. Clones share the bytes.
#[derive(Clone, Debug)]
pub struct PackedSchema(Arc<CompressedJson>);

impl PackedSchema {
    /// Compresses a schema that was decoded from JSON, and so is within the decoder's nesting limit.
    pub fn new(schema: &JSONSchemaProps) -> Self {
        Self::from_json(&serde_json::to_vec(schema).expect("a schema has only string keys"))
    }

    /// Compresses a part of a cached CRD.
    pub fn from_json(json: &[u8]) -> Self {
        Self(CompressedJson::new(json).into())
    }

    /// Fails only for a CRD that was written directly to the store.
    pub fn unpack(&self) -> serde_json::Result<JSONSchemaProps> {
        self.decode()
    }

    /// Returns the schema as OpenAPI documents have it.
    pub fn value(&self) -> Value {
        let mut value = self.decode().expect(DECODE_EXPECTATION);
        // The typed form has 1.0 where the stored one has 1.
        api::meta::normalize_whole_floats(&mut value);
        value
    }

    fn decode<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_str(std::str::from_utf8(&self.0.unpack()).expect(DECODE_EXPECTATION))
    }
}
