//! Keeps an OpenAPI document as the gzip response that nearly all clients ask for.

use std::io::{Read as _, Write as _};

use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;

/// A JSON document. Clones share the bytes.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PackedDocument {
    /// The document and the line break that ends every JSON response.
    pub gzip: Bytes,
    /// The hash of the document alone.
    pub hash: String,
}

impl PackedDocument {
    pub(super) fn new(json: &[u8]) -> Self {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        let written = encoder.write_all(json).and_then(|()| encoder.write_all(b"\n"));
        let gzip = written.and_then(|()| encoder.finish()).expect("it writes to memory");
        // A boxed slice has no spare capacity.
        Self { gzip: gzip.into_boxed_slice().into(), hash: schema::openapi::hash(json) }
    }

    /// Returns the document, without the line break.
    pub fn json(&self) -> Bytes {
        let mut json = Vec::new();
        GzDecoder::new(&*self.gzip).read_to_end(&mut json).expect("these bytes were compressed in memory");
        json.pop();
        json.into()
    }
}
