//! The OpenAPI documents of a catalog, generated on first use.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use api::table::{Resource, Sub, Table};
use bytes::Bytes;
use features::Version;
use parking_lot::Mutex;
use schema::Schemas;
use schema::openapi::{self, ChunkedV2Document, Release, V2Encoding, V2Fragment};
use serde_json::Value;

use super::packed_document::{COMMA, Fragment, PackedDocument};
use super::packed_schema::PackedSchema;
use super::{Catalog, Kind};
use crate::blocking::run_blocking;

#[derive(Clone, Debug)]
pub struct Document {
    pub bytes: Bytes,
    pub hash: String,
}

impl Document {
    pub fn new(bytes: Vec<u8>) -> Self {
        let hash = openapi::hash(&bytes);
        // Convert to a boxed slice first, which frees the vector's spare capacity.
        Self { bytes: bytes.into_boxed_slice().into(), hash }
    }

    pub fn json(value: &Value) -> Self {
        Self::new(serde_json::to_vec(value).expect("a JSON value encodes"))
    }
}

/// The documents are generated on first use, so they take no memory until a client requests one.
#[derive(Default)]
pub struct Documents {
    openapi_v2: Mutex<Arc<OpenApiV2>>,
    /// By path below `/openapi/v3/`.
    packed_v3: OnceLock<(Document, HashMap<String, PackedDocument>)>,
    shared: DocumentInputs,
}

/// The inputs of a catalog's documents, besides its table.
#[derive(Clone, Default)]
struct DocumentInputs {
    version: Version,
    custom_kinds: Arc<[Arc<Kind>]>,
    /// Shared by successive catalogs.
    render_cache: Arc<Mutex<RenderCache>>,
}

/// The OpenAPI v2 document in both of its encodings.
#[derive(Default)]
pub struct OpenApiV2 {
    shared: DocumentInputs,
    /// The OpenAPI documents of aggregated API servers.
    others: Vec<Arc<openapi::AggregatedSpec>>,
    /// The JSON document, then the protobuf one.
    pieces: [OnceLock<ChunkedV2Document>; 2],
}

/// The schema of a custom resource in one version, and its OpenAPI fragments. They are freed with the kind.
#[derive(Default)]
pub(super) struct CustomDocuments {
    schema: Option<PackedSchema>,
    v2: [OnceLock<V2Fragment>; 2],
    /// The OpenAPI v3 fragments: first the schema definitions, then the paths.
    v3: OnceLock<[Fragment; 2]>,
}

impl CustomDocuments {
    pub(super) fn new(schema: PackedSchema) -> Self {
        Self { schema: Some(schema), ..Self::default() }
    }
}

impl Kind {
    /// Renders a custom resource's part of OpenAPI v3 now, so that no client waits for it.
    pub fn prepare_openapi(&self) {
        self.v3_fragment();
    }

    fn v3_fragment(&self) -> &[Fragment; 2] {
        self.documents.v3.get_or_init(|| {
            let schema = self.documents.schema.as_ref().map(PackedSchema::value);
            let schema = schema.or_else(|| self.row.custom.as_ref()?.schema.clone());
            openapi::v3_fragment(Schemas::builtin(), &self.row, schema).map(|json| Fragment::new(&json))
        })
    }
}

type Rows = Vec<Arc<Resource>>;

/// Rendered documents with their source rows, so that a changed CRD invalidates only its own.
#[derive(Default)]
struct RenderCache {
    /// By path below `/openapi/v3/`.
    v3: HashMap<String, (Rows, PackedDocument)>,
    /// The shared JSON around the fragments of custom resources, indexed by whether any has a scale subresource.
    v3_frames: [Option<Arc<[Fragment; 3]>>; 2],
    builtin_v2: [Option<(Rows, Arc<V2Fragment>)>; 2],
}

/// The resources of a table, split into built-in and custom ones.
struct RowsByOrigin<'a> {
    builtin: Rows,
    custom_kinds: Vec<&'a Kind>,
}

impl DocumentInputs {
    fn rows_by_origin(&self, table: &Table) -> RowsByOrigin<'_> {
        let kinds: HashMap<_, _> = self.custom_kinds.iter().map(|kind| (Arc::as_ptr(&kind.row), &**kind)).collect();
        let mut sources = RowsByOrigin { builtin: Vec::new(), custom_kinds: Vec::new() };
        for row in table.rows() {
            match kinds.get(&Arc::as_ptr(row)) {
                Some(kind) => sources.custom_kinds.push(kind),
                None => sources.builtin.push(row.clone()),
            }
        }
        sources
    }

    /// Returns the v3 document of a group version that has only custom resources.
    fn custom_v3(&self, builtin: &[Arc<Resource>], custom_kinds: &[&Kind]) -> PackedDocument {
        let has_scale = custom_kinds.iter().any(|kind| kind.row.has_subresource(Sub::Scale));
        let render = || {
            let table = Table::from_shared(builtin.to_vec());
            let frame = Release(&release_name(self.version)).v3_common_parts(Schemas::builtin(), &table, has_scale);
            Arc::new(frame.map(|json| Fragment::new(&json)))
        };
        let frame = self.render_cache.lock().v3_frames[usize::from(has_scale)].get_or_insert_with(render).clone();
        let mut fragments = vec![&frame[0]];
        fragments.extend(custom_kinds.iter().map(|kind| &kind.v3_fragment()[0]));
        fragments.push(&frame[1]);
        fragments.extend(custom_kinds.iter().flat_map(|kind| [&*COMMA, &kind.v3_fragment()[1]]).skip(1));
        fragments.push(&frame[2]);
        PackedDocument::join(&fragments)
    }

    fn builtin_v2(&self, rows: Rows, protobuf: bool) -> Arc<V2Fragment> {
        if let Some((before, fragment)) = &self.render_cache.lock().builtin_v2[usize::from(protobuf)]
            && same_pointers(before, &rows)
        {
            return fragment.clone();
        }
        let table = Table::from_shared(rows.clone());
        let fragment = Arc::new(V2Fragment::of_table(encoding(protobuf), Schemas::builtin(), &table));
        self.render_cache.lock().builtin_v2[usize::from(protobuf)] = Some((rows, fragment.clone()));
        fragment
    }
}

/// Returns the row of a custom resource with its schema, which is several times the size of its JSON.
fn row_with_schema(kind: &Kind) -> Arc<Resource> {
    let Some((schema, custom)) = kind.documents.schema.as_ref().zip(kind.row.custom.as_deref()) else {
        return kind.row.clone();
    };
    let custom = api::table::CrdVersion { schema: Some(schema.value()), ..custom.clone() };
    Arc::new(Resource { custom: Some(Arc::new(custom)), ..Resource::clone(&kind.row) })
}

fn table_with_schemas(builtin: &[Arc<Resource>], custom_kinds: &[&Kind]) -> Table {
    Table::from_shared(builtin.iter().cloned().chain(custom_kinds.iter().map(|kind| row_with_schema(kind))).collect())
}

fn encoding(protobuf: bool) -> V2Encoding {
    if protobuf { V2Encoding::Protobuf } else { V2Encoding::Json }
}

impl Documents {
    pub(super) fn new(version: Version) -> Self {
        Self::from_shared(DocumentInputs { version, ..DocumentInputs::default() })
    }

    fn from_shared(shared: DocumentInputs) -> Self {
        let v2 = OpenApiV2 { shared: shared.clone(), ..OpenApiV2::default() };
        Self { openapi_v2: Mutex::new(Arc::new(v2)), packed_v3: OnceLock::new(), shared }
    }

    /// Returns the documents of a catalog that adds `custom_kinds`. Frees those of all other custom resources.
    pub(super) fn with_custom_kinds(&self, custom_kinds: &[Arc<Kind>]) -> Self {
        let custom_kinds: Arc<[_]> = self.shared.custom_kinds.iter().chain(custom_kinds).cloned().collect();
        let v3 = &mut self.shared.render_cache.lock().v3;
        if !v3.is_empty() {
            let current: HashSet<_> = custom_kinds.iter().map(|kind| Arc::as_ptr(&kind.row)).collect();
            let is_current = |row: &Arc<Resource>| row.custom.is_none() || current.contains(&Arc::as_ptr(row));
            v3.retain(|_, (rows, _)| rows.iter().all(is_current));
        }
        Self::from_shared(DocumentInputs { custom_kinds, ..self.shared.clone() })
    }

    /// Returns the OpenAPI v2 documents, merged with `others` from aggregated APIs.
    pub fn openapi_v2(&self, others: Vec<Arc<openapi::AggregatedSpec>>) -> Arc<OpenApiV2> {
        let mut known = self.openapi_v2.lock();
        if !same_pointers(&known.others, &others) {
            *known = Arc::new(OpenApiV2 { shared: self.shared.clone(), others, ..OpenApiV2::default() });
        }
        known.clone()
    }

    /// Returns the OpenAPI v3 index and the documents by path, generating them on first use.
    pub fn packed_v3(&self, catalog: &Catalog) -> &(Document, HashMap<String, PackedDocument>) {
        get_or_render(&self.packed_v3, || {
            let RowsByOrigin { builtin, custom_kinds } = self.shared.rows_by_origin(&catalog.table);
            let mut versions: BTreeMap<(&str, &str), Vec<&Kind>> =
                builtin.iter().map(|row| ((&*row.group, &*row.version), Vec::new())).collect();
            for kind in custom_kinds {
                versions.entry((&kind.row.group, &kind.row.version)).or_default().push(kind);
            }
            let mut all: HashMap<String, PackedDocument> = versions
                .iter()
                .map(|(version, custom_kinds)| self.of(catalog, *version, &builtin, custom_kinds))
                .collect();
            let release = release_name(catalog.features.version());
            let make =
                || (Vec::new(), PackedDocument::new(&Release(&release).v3_version(Schemas::builtin(), &catalog.table)));
            let version = self.shared.render_cache.lock().v3.entry("version".to_owned()).or_insert_with(make).1.clone();
            all.insert("version".to_owned(), version);
            let index = openapi::v3_index(all.iter().map(|(path, document)| (path.clone(), &*document.hash)));
            (Document::new(index), all)
        })
    }

    /// Returns the path and the v3 document of a group version, which has these `custom_kinds`.
    fn of(
        &self,
        catalog: &Catalog,
        (group, version): (&str, &str),
        builtin: &[Arc<Resource>],
        custom_kinds: &[&Kind],
    ) -> (String, PackedDocument) {
        let own = builtin.iter().filter(|row| row.group == group && row.version == version);
        let rows: Rows = own.chain(custom_kinds.iter().map(|kind| &kind.row)).cloned().collect();
        let path = openapi::document_path(group, version);
        if rows.len() == custom_kinds.len() {
            return (path, self.shared.custom_v3(builtin, custom_kinds));
        }
        if let Some((before, document)) = self.shared.render_cache.lock().v3.get(&path)
            && same_pointers(before, &rows)
        {
            return (path, document.clone());
        }
        let (release, table) = (release_name(catalog.features.version()), table_with_schemas(builtin, custom_kinds));
        let document = PackedDocument::new(&Release(&release).v3(Schemas::builtin(), &table, group, version));
        self.shared.render_cache.lock().v3.insert(path.clone(), (rows, document.clone()));
        (path, document)
    }
}

fn release_name(version: Version) -> String {
    format!("v{version}.0")
}

/// Compares two slices by pointer identity.
pub fn same_pointers<T>(some: &[Arc<T>], others: &[Arc<T>]) -> bool {
    some.iter().map(Arc::as_ptr).eq(others.iter().map(Arc::as_ptr))
}

/// Returns a document, generating it on first use. Both generating and waiting for it are slow, so they leave the async
/// worker.
fn get_or_render<T>(document: &OnceLock<T>, make: impl FnOnce() -> T) -> &T {
    document.get().unwrap_or_else(|| run_blocking(|| document.get_or_init(make)))
}

impl OpenApiV2 {
    /// Returns the document as protobuf or JSON, in shared fragments. Only those of new custom resources are rendered.
    pub fn encoded_fragments(&self, table: &Table, protobuf: bool) -> &ChunkedV2Document {
        let (at, encoding) = (usize::from(protobuf), encoding(protobuf));
        get_or_render(&self.pieces[at], || {
            let RowsByOrigin { builtin, custom_kinds } = self.shared.rows_by_origin(table);
            let builtin = self.shared.builtin_v2(builtin, protobuf);
            let render = |kind| V2Fragment::of_custom(encoding, Schemas::builtin(), &row_with_schema(kind));
            let custom_kinds =
                custom_kinds.into_iter().rev().map(|kind| kind.documents.v2[at].get_or_init(|| render(kind)));
            let others: Vec<_> = self.others.iter().map(|other| V2Fragment::of_aggregated(encoding, other)).collect();
            let fragments: Vec<_> = std::iter::once(&*builtin).chain(custom_kinds).chain(&others).collect();
            Release(&release_name(self.shared.version)).assemble_v2(encoding, &fragments)
        })
    }
}
