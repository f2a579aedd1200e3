//! The OpenAPI documents of a catalog, generated on first use.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use api::table::{Resource, Table};
use bytes::Bytes;
use features::Version;
use parking_lot::Mutex;
use schema::Schemas;
use schema::openapi::{self, Release};
use serde_json::Value;

use super::Catalog;
use crate::blocking::apart;

#[derive(Clone, Debug)]
pub struct Document {
    /// The encoded document.
    pub bytes: Bytes,
    pub hash: String,
}

impl Document {
    pub fn new(bytes: Vec<u8>) -> Self {
        let hash = openapi::hash(&bytes);
        Self { bytes: bytes.into(), hash }
    }

    /// Encodes a value as a JSON document.
    pub fn json(value: &Value) -> Self {
        Self::new(serde_json::to_vec(value).expect("a JSON value encodes"))
    }
}

/// Made on first use: a server at rest that nobody has asked holds none.
#[derive(Default)]
pub struct Documents {
    openapi_v2: Mutex<Arc<OpenApiV2>>,
    /// By path below `/openapi/v3/`.
    openapi_v3: OnceLock<(Document, HashMap<String, Document>)>,
    made: Arc<Mutex<Made>>,
}

/// The OpenAPI v2 document in both of its encodings.
#[derive(Default)]
pub struct OpenApiV2 {
    version: Version,
    /// The OpenAPI documents of aggregated API servers.
    others: Vec<Arc<openapi::Foreign>>,
    json: OnceLock<Document>,
    protobuf: OnceLock<Document>,
}

/// The documents of group versions with the rows that each was made of: when a custom resource comes or goes, all others
/// stay as they are.
type Made = HashMap<String, (Vec<Arc<Resource>>, Document)>;

impl Documents {
    pub(super) fn new(version: Version) -> Self {
        Self { openapi_v2: Mutex::new(Arc::new(OpenApiV2 { version, ..OpenApiV2::default() })), ..Self::default() }
    }

    /// For a catalog that has most rows in common with this one's.
    pub fn successor(&self) -> Self {
        Self { made: self.made.clone(), ..Self::new(self.openapi_v2.lock().version) }
    }

    /// Returns the OpenAPI v2 documents, merged with `others` from aggregated APIs.
    pub fn openapi_v2(&self, others: Vec<Arc<openapi::Foreign>>) -> Arc<OpenApiV2> {
        let mut known = self.openapi_v2.lock();
        if !are_the_same(&known.others, &others) {
            *known = Arc::new(OpenApiV2 { version: known.version, others, ..OpenApiV2::default() });
        }
        known.clone()
    }

    /// Returns the OpenAPI v3 index and the documents by path, generating them on first use.
    pub fn openapi_v3(&self, catalog: &Catalog) -> &(Document, HashMap<String, Document>) {
        once(&self.openapi_v3, || {
            let versions = catalog.table.group_versions();
            let mut all: HashMap<String, Document> = versions
                .into_iter()
                .map(|(group, version)| (openapi::document_path(group, version), self.of(catalog, group, version)))
                .collect();
            let release = release(catalog.features.version());
            let make = || (Vec::new(), Document::new(Release(&release).v3_version(Schemas::builtin(), &catalog.table)));
            let version = self.made.lock().entry("version".to_owned()).or_insert_with(make).1.clone();
            all.insert("version".to_owned(), version);
            let index = openapi::v3_index_of_paths(all.iter().map(|(path, document)| (path.clone(), &*document.hash)));
            (Document::new(index), all)
        })
    }

    fn of(&self, catalog: &Catalog, group: &str, version: &str) -> Document {
        let rows: Vec<Arc<Resource>> = catalog.table.of(group, version).cloned().collect();
        let path = openapi::document_path(group, version);
        if let Some((before, document)) = self.made.lock().get(&path)
            && are_the_same(before, &rows)
        {
            return document.clone();
        }
        let release = release(catalog.features.version());
        let document = Document::new(Release(&release).v3(Schemas::builtin(), &catalog.table, group, version));
        self.made.lock().insert(path, (rows, document.clone()));
        document
    }
}

fn release(version: Version) -> String {
    format!("v{version}.0")
}

/// Compares two slices by pointer identity.
pub fn are_the_same<T>(some: &[Arc<T>], others: &[Arc<T>]) -> bool {
    some.iter().map(Arc::as_ptr).eq(others.iter().map(Arc::as_ptr))
}

/// Making one takes long, and so does waiting for whoever makes it: other requests go on meanwhile.
fn once<T>(document: &OnceLock<T>, make: impl FnOnce() -> T) -> &T {
    document.get().unwrap_or_else(|| apart(|| document.get_or_init(make)))
}

impl OpenApiV2 {
    /// Returns the document as protobuf or JSON, generating it on first use.
    pub fn document(&self, table: &Table, protobuf: bool) -> &Document {
        once(if protobuf { &self.protobuf } else { &self.json }, || {
            let release = release(self.version);
            let make = if protobuf { Release::v2_protobuf } else { Release::v2 };
            Document::new(make(Release(&release), Schemas::builtin(), table, &self.others))
        })
    }
}
