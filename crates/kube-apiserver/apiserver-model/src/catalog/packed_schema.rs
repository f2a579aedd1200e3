//! Keeps the schema of a CRD version as compressed JSON. It is read only to compile it and to render OpenAPI.

use std::io::{Read as _, Write as _};
use std::sync::Arc;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
use flate2::Compression;
use flate2::bufread::DeflateDecoder;
use flate2::write::DeflateEncoder;
use serde::de::DeserializeOwned;
use serde_json::Value;

const PACKED: &str = "these bytes were made from a schema in memory";

/// A compressed schema. Clones share the bytes.
#[derive(Clone, Debug)]
pub struct PackedSchema {
    deflated: Arc<[u8]>,
    length: usize,
}

impl PackedSchema {
    /// Compresses a schema that was decoded from JSON, and so is within the decoder's nesting limit.
    pub fn new(schema: &JSONSchemaProps) -> Self {
        let json = serde_json::to_vec(schema).expect("a schema has only string keys");
        let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
        let deflated = encoder.write_all(&json).and_then(|()| encoder.finish()).expect("it writes to memory");
        Self { deflated: deflated.into(), length: json.len() }
    }

    /// Returns the schema.
    pub fn unpack(&self) -> JSONSchemaProps {
        self.decode()
    }

    pub(super) fn value(&self) -> Value {
        self.decode()
    }

    fn decode<T: DeserializeOwned>(&self) -> T {
        let mut json = String::with_capacity(self.length);
        DeflateDecoder::new(&*self.deflated).read_to_string(&mut json).expect(PACKED);
        serde_json::from_str(&json).expect(PACKED)
    }
}
