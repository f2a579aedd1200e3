//! Renders OpenAPI documents from the schemas and the resource table. The API server caches them.

mod aggregated;
mod custom;
mod definitions;
mod discovery;
mod fragments;
mod parameters;
mod paths;
mod protobuf;
mod v2_to_v3;
mod v3_fragments;
mod yaml;

use std::sync::Arc;

use api::table::Table;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha512};

use crate::builtin::Schemas;
pub use aggregated::AggregatedSpec;
pub use fragments::{ChunkedV2Document, V2Encoding, V2Fragment};
pub use v3_fragments::v3_fragment;

/// The Kubernetes release that documents name in `info.version`, such as `v1.37.0`.
#[derive(Clone, Copy, Debug)]
pub struct Release<'a>(pub &'a str);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialect {
    V2,
    V3,
}

impl Dialect {
    fn reference(self, definition: &str) -> String {
        match self {
            Self::V2 => format!("#/definitions/{definition}"),
            Self::V3 => format!("#/components/schemas/{definition}"),
        }
    }
}

/// The hash of a document's bytes, for the URLs of the index and for ETags.
pub fn hash(document: &[u8]) -> String {
    hex::encode_upper(Sha512::digest(document))
}

/// `api/v1`, `apis/apps/v1`: the key of a document in the index, and its path below `/openapi/v3/`.
pub fn document_path(group: &str, version: &str) -> String {
    if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") }
}

/// Renders `/openapi/v3`, from each document's path below `/openapi/v3/` and its hash.
pub fn v3_index<'a>(documents: impl IntoIterator<Item = (String, &'a str)>) -> Vec<u8> {
    let mut found = Map::new();
    for (path, hash) in documents {
        let url = format!("/openapi/v3/{path}?hash={hash}");
        found.insert(path, json!({"serverRelativeURL": url}));
    }
    bytes(&json!({"paths": found}))
}

impl Release<'_> {
    /// Renders `/openapi/v3/<document_path>`. It depends only on the group version's rows and the built-in schemas.
    pub fn v3(self, schemas: &Schemas, table: &Table, group: &str, version: &str) -> Vec<u8> {
        let rows: Vec<_> = table.in_group_version(group, version).collect();
        self.v3_document(
            paths::render(Dialect::V3, schemas, &rows),
            definitions::render(Dialect::V3, schemas, &rows, table),
        )
    }

    /// `/openapi/v3/version`, which describes `/version`.
    pub fn v3_version(self, schemas: &Schemas, table: &Table) -> Vec<u8> {
        let paths = json!({"/version/": discovery::version_path(Dialect::V3)});
        self.v3_document(paths, definitions::render_one(Dialect::V3, schemas, discovery::VERSION_INFO, table))
    }

    fn v3_document(self, paths: Value, definitions: Value) -> Vec<u8> {
        let mut document = json!({
            "openapi": "3.0.0",
            "info": {"title": "Kubernetes", "version": self.0},
            "components": {"securitySchemes": {"BearerToken": bearer_token()}},
        });
        // The large members are moved in afterwards, because `json!` would copy them.
        document["paths"] = paths;
        document["components"]["schemas"] = definitions;
        bytes(&document)
    }

    /// Renders `/openapi/v2` as JSON.
    pub fn v2(self, schemas: &Schemas, table: &Table, others: &[Arc<AggregatedSpec>]) -> Vec<u8> {
        bytes(&v2_document(self, schemas, table, others))
    }

    /// Renders `/openapi/v2` as protobuf, the only form that client-go requests.
    pub fn v2_protobuf(self, schemas: &Schemas, table: &Table, others: &[Arc<AggregatedSpec>]) -> Vec<u8> {
        protobuf::encode(&v2_document(self, schemas, table, others))
    }
}

fn v2_document(release: Release<'_>, schemas: &Schemas, table: &Table, others: &[Arc<AggregatedSpec>]) -> Value {
    let rows: Vec<_> = table.rows().iter().collect();
    let mut document = empty_v2_document(release);
    document["paths"] = paths::render(Dialect::V2, schemas, &rows);
    document["definitions"] = definitions::render(Dialect::V2, schemas, &rows, table);
    others.iter().for_each(|part| part.add_to(&mut document));
    document
}

/// Returns the v2 document without any paths and definitions.
fn empty_v2_document(release: Release<'_>) -> Value {
    json!({
        "swagger": "2.0",
        "info": {"title": "Kubernetes", "version": release.0},
        "paths": {},
        "definitions": {},
        "securityDefinitions": {"BearerToken": bearer_token()},
        "security": [{"BearerToken": []}],
    })
}

fn bearer_token() -> Value {
    json!({"description": "Bearer Token authentication", "type": "apiKey", "name": "authorization", "in": "header"})
}

fn bytes(document: &Value) -> Vec<u8> {
    serde_json::to_vec(document).expect("a JSON value has only string keys")
}

#[cfg(test)]
mod tests;
