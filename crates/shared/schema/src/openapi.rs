//! OpenAPI documents, made from the model and the resource table on demand. The server keeps them; nothing here does.

mod custom;
mod definitions;
mod discovery;
mod foreign;
mod fragments;
mod parameters;
mod paths;
mod protobuf;
mod upgrade;
mod v3_fragments;
mod yaml;

use std::fmt::Write as _;
use std::sync::Arc;

use api::table::Table;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha512};

use crate::builtin::Schemas;
pub use foreign::Foreign;
pub use fragments::{V2Encoding, V2Fragment, V2Pieces};
pub use v3_fragments::v3_fragment;

/// The Kubernetes release that documents name in `info.version`, such as `v1.37.0`.
#[derive(Clone, Copy, Debug)]
pub struct Release<'a>(pub &'a str);

const DEFAULT_RELEASE: Release<'_> = Release("v1.36.0");

/// Which OpenAPI a document is written in.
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
    Sha512::digest(document).iter().fold(String::with_capacity(128), |mut text, byte| {
        let _ = write!(text, "{byte:02X}");
        text
    })
}

/// `api/v1`, `apis/apps/v1`: the key of a document in the index, and its path below `/openapi/v3/`.
pub fn document_path(group: &str, version: &str) -> String {
    if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") }
}

/// `/openapi/v3`: where each document is, as (group, version, hash of the document).
pub fn v3_index(documents: &[(&str, &str, &str)]) -> Vec<u8> {
    v3_index_of_paths(documents.iter().map(|&(group, version, hash)| (document_path(group, version), hash)))
}

/// Like [`v3_index`], from each document's path below `/openapi/v3/` and its hash.
pub fn v3_index_of_paths<'a>(documents: impl IntoIterator<Item = (String, &'a str)>) -> Vec<u8> {
    let mut found = Map::new();
    for (path, hash) in documents {
        let url = format!("/openapi/v3/{path}?hash={hash}");
        found.insert(path, json!({"serverRelativeURL": url}));
    }
    bytes(&json!({"paths": found}))
}

/// `/openapi/v3/<document_path>`. Follows from the rows of the group version and from what is built in alone.
pub fn v3(schemas: &Schemas, table: &Table, group: &str, version: &str) -> Vec<u8> {
    DEFAULT_RELEASE.v3(schemas, table, group, version)
}

/// `/openapi/v2` as JSON: everything in one document.
pub fn v2(schemas: &Schemas, table: &Table, others: &[Arc<Foreign>]) -> Vec<u8> {
    DEFAULT_RELEASE.v2(schemas, table, others)
}

/// `/openapi/v2` as `application/com.github.proto-openapi.spec.v2.v1.0+protobuf`, the one form in which clients built on
/// client-go ask for it (they spell it `...spec.v2@v1.0+protobuf`).
pub fn v2_protobuf(schemas: &Schemas, table: &Table, others: &[Arc<Foreign>]) -> Vec<u8> {
    DEFAULT_RELEASE.v2_protobuf(schemas, table, others)
}

impl Release<'_> {
    /// Like [`v3`], for this release.
    pub fn v3(self, schemas: &Schemas, table: &Table, group: &str, version: &str) -> Vec<u8> {
        let rows: Vec<_> = table.of(group, version).collect();
        self.v3_document(
            paths::render(Dialect::V3, schemas, &rows),
            definitions::render(Dialect::V3, schemas, &rows, table),
        )
    }

    /// `/openapi/v3/version`, which describes `/version`.
    pub fn v3_version(self, schemas: &Schemas, table: &Table) -> Vec<u8> {
        let paths = json!({"/version/": discovery::version_path(Dialect::V3)});
        self.v3_document(paths, definitions::render_one(Dialect::V3, schemas, discovery::BUILD, table))
    }

    fn v3_document(self, paths: Value, definitions: Value) -> Vec<u8> {
        let mut document = json!({
            "openapi": "3.0.0",
            "info": {"title": "Kubernetes", "version": self.0},
            "components": {"securitySchemes": {"BearerToken": bearer_token()}},
        });
        // `json!` would copy them.
        document["paths"] = paths;
        document["components"]["schemas"] = definitions;
        bytes(&document)
    }

    /// Like [`v2`], for this release.
    pub fn v2(self, schemas: &Schemas, table: &Table, others: &[Arc<Foreign>]) -> Vec<u8> {
        bytes(&v2_document(self, schemas, table, others))
    }

    /// Like [`v2_protobuf`], for this release.
    pub fn v2_protobuf(self, schemas: &Schemas, table: &Table, others: &[Arc<Foreign>]) -> Vec<u8> {
        protobuf::encode(&v2_document(self, schemas, table, others))
    }
}

fn v2_document(release: Release<'_>, schemas: &Schemas, table: &Table, others: &[Arc<Foreign>]) -> Value {
    let rows: Vec<_> = table.rows().iter().collect();
    let mut document = v2_frame(release);
    document["paths"] = paths::render(Dialect::V2, schemas, &rows);
    document["definitions"] = definitions::render(Dialect::V2, schemas, &rows, table);
    others.iter().for_each(|part| part.add_to(&mut document));
    document
}

/// Returns the v2 document without any paths and definitions.
fn v2_frame(release: Release<'_>) -> Value {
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
