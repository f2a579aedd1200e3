//! Assembles the OpenAPI v2 document from encoded fragments, so that a changed CRD renders only its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::table::{Resource, Table};
use bytes::Bytes;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

use super::{AggregatedSpec, Dialect, Release, bytes, custom, definitions, empty_v2_document, hash, paths, protobuf};
use crate::builtin::Schemas;

/// The members of the document that fragments add to.
const SECTIONS: [&str; 2] = ["paths", "definitions"];

/// An encoding of the OpenAPI v2 document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum V2Encoding {
    /// `application/json`
    Json,
    /// The protobuf message `openapi.v2.Document`.
    Protobuf,
}

/// Some paths and definitions of the OpenAPI v2 document, in one encoding.
#[derive(Debug)]
pub struct V2Fragment {
    /// The entries of each section, in the order of [`SECTIONS`].
    sections: [Vec<Entry>; 2],
}

/// One path or definition.
#[derive(Debug)]
struct Entry {
    name: String,
    /// The encoded name and value. In JSON, it begins with a comma.
    encoded: Bytes,
    digest: [u8; 32],
}

/// The OpenAPI v2 document. It shares its memory with the fragments.
#[derive(Debug)]
pub struct ChunkedV2Document {
    /// The chunks whose concatenation is the document.
    pub pieces: Arc<[Bytes]>,
    /// A hash of the contents, which serves as the ETag.
    pub hash: String,
}

impl V2Fragment {
    /// Renders all resources of a table, and the definitions that every document needs.
    pub fn of_table(encoding: V2Encoding, schemas: &Schemas, table: &Table) -> Self {
        let rows: Vec<_> = table.rows().iter().collect();
        let paths = paths::render(Dialect::V2, schemas, &rows);
        let definitions = definitions::render(Dialect::V2, schemas, &rows, table);
        Self::new(encoding, [&paths, &definitions].map(|all| all.as_object().expect("rendered as an object")))
    }

    /// Renders one version of a custom resource, without the built-in definitions that it refers to.
    pub fn of_custom(encoding: V2Encoding, schemas: &Schemas, row: &Arc<Resource>) -> Self {
        let mut paths = paths::render(Dialect::V2, schemas, &[row]);
        let paths = paths.as_object_mut().expect("rendered as an object");
        let prefix = format!("/apis/{}/", row.api_version());
        paths.retain(|path, _| path.starts_with(&prefix));
        Self::new(encoding, [paths, &Map::from_iter(custom::definitions(Dialect::V2, row))])
    }

    /// Encodes the part of an aggregated API server.
    pub fn of_aggregated(encoding: V2Encoding, aggregated: &AggregatedSpec) -> Self {
        Self::new(encoding, [&aggregated.paths, &aggregated.definitions])
    }

    fn new(encoding: V2Encoding, sections: [&Map<String, Value>; 2]) -> Self {
        let entry = |section: &str, name: &String, value: &Value| {
            let encoded = match encoding {
                V2Encoding::Json => [&json_member_prefix(name)[..], &bytes(value)].concat(),
                V2Encoding::Protobuf => protobuf::section_entry(section, name, value),
            };
            Entry { name: name.clone(), digest: Sha256::digest(&encoded).into(), encoded: encoded.into() }
        };
        let section = |at: usize| sections[at].iter().map(|(name, value)| entry(SECTIONS[at], name, value)).collect();
        Self { sections: std::array::from_fn(section) }
    }
}

/// Returns what precedes the value of an object's member that is not the first.
fn json_member_prefix(name: &str) -> Vec<u8> {
    format!(",{}:", Value::from(name)).into_bytes()
}

impl Release<'_> {
    /// Joins fragments of the given encoding. Of several paths or definitions with one name, the first is used.
    pub fn assemble_v2(self, encoding: V2Encoding, fragments: &[&V2Fragment]) -> ChunkedV2Document {
        let frame = empty_v2_document(self);
        let (mut pieces, mut hashed) = (Vec::<Bytes>::new(), bytes(&frame));
        for (name, value) in frame.as_object().into_iter().flatten() {
            let Some(section) = SECTIONS.iter().position(|section| section == name) else {
                pieces.push(match encoding {
                    V2Encoding::Json => [json_member_prefix(name), bytes(value)].concat().into(),
                    V2Encoding::Protobuf => protobuf::encode_member(name, value).into(),
                });
                continue;
            };
            let mut entries = BTreeMap::new();
            for entry in fragments.iter().flat_map(|fragment| &fragment.sections[section]) {
                entries.entry(&entry.name).or_insert(entry);
            }
            hashed.extend(entries.values().flat_map(|entry| entry.digest));
            let mut encoded: Vec<Bytes> = entries.values().map(|entry| entry.encoded.clone()).collect();
            let head = match encoding {
                V2Encoding::Json => {
                    wrap_in_braces(&mut encoded);
                    json_member_prefix(name)
                }
                V2Encoding::Protobuf => protobuf::section_head(name, encoded.iter().map(Bytes::len).sum()),
            };
            pieces.push(head.into());
            pieces.append(&mut encoded);
        }
        if encoding == V2Encoding::Json {
            wrap_in_braces(&mut pieces);
        }
        ChunkedV2Document { pieces: pieces.into(), hash: hash(&hashed) }
    }
}

/// Makes a JSON object of members that each begin with a comma.
fn wrap_in_braces(members: &mut Vec<Bytes>) {
    if let Some(first) = members.first_mut() {
        *first = first.slice(1..);
    }
    members.insert(0, Bytes::from_static(b"{"));
    members.push(Bytes::from_static(b"}"));
}
