//! Keeps an OpenAPI document as the gzip response that most clients request. Documents share compressed fragments.
//!
//! A fragment is a run of deflate blocks. Those of a CRD in OpenAPI v3 are rendered when it is written or, after a
//! start, when the index is read.

use std::io::Read as _;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use flate2::bufread::GzDecoder;
use flate2::{Compress, Compression, Crc, FlushCompress};
use sha2::{Digest as _, Sha256};

use crate::http::gzip::HEADER;

/// The fastest level that builds dynamic Huffman codes. A document is compressed once but sent often, so size matters.
const COMPRESSION_LEVEL: Compression = Compression::new(2);
/// An empty deflate block that ends the stream.
const LAST_BLOCK: [u8; 2] = [3, 0];

static LINE_BREAK: LazyLock<Fragment> = LazyLock::new(|| Fragment::new(b"\n"));
pub(super) static COMMA: LazyLock<Fragment> = LazyLock::new(|| Fragment::new(b","));

/// A part of a document. Its deflate blocks refer to nothing before them and end on a byte, so fragments can be joined.
#[derive(Debug)]
pub(super) struct Fragment {
    blocks: Bytes,
    crc: Crc,
    digest: [u8; 32],
}

impl Fragment {
    pub fn new(json: &[u8]) -> Self {
        // Compress in one call into a worst-case buffer. `DeflateEncoder::flush` can omit output if its buffer fills.
        let (mut blocks, mut crc) = (Vec::with_capacity(json.len() + json.len() / 4 + 64), Crc::new());
        let done = Compress::new(COMPRESSION_LEVEL, false).compress_vec(json, &mut blocks, FlushCompress::Sync);
        assert!(done.is_ok() && blocks.len() < blocks.capacity(), "deflate adds at most one bit for each byte");
        crc.update(json);
        Self { blocks: Bytes::copy_from_slice(&blocks), crc, digest: Sha256::digest(json).into() }
    }
}

/// A JSON document. Clones share the bytes.
#[derive(Clone, Debug)]
pub struct PackedDocument {
    /// These pieces form one gzip member, which holds the document and the newline that ends every JSON response.
    pub gzip: Arc<[Bytes]>,
    /// A hash that depends only on the document's contents.
    pub hash: String,
}

impl PackedDocument {
    pub(super) fn new(json: &[u8]) -> Self {
        Self { hash: schema::openapi::hash(json), ..Self::join(&[&Fragment::new(json)]) }
    }

    pub(super) fn join(fragments: &[&Fragment]) -> Self {
        let (mut gzip, mut crc) = (vec![Bytes::from_static(&HEADER)], Crc::new());
        for fragment in fragments.iter().copied().chain([&*LINE_BREAK]) {
            gzip.push(fragment.blocks.clone());
            crc.combine(&fragment.crc);
        }
        gzip.push([&LAST_BLOCK[..], &crc.sum().to_le_bytes(), &crc.amount().to_le_bytes()].concat().into());
        let digests = Vec::from_iter(fragments.iter().map(|fragment| fragment.digest));
        Self { gzip: gzip.into(), hash: schema::openapi::hash(digests.as_flattened()) }
    }

    /// Returns the document, without the line break.
    pub fn json(&self) -> Bytes {
        let mut json = Vec::new();
        GzDecoder::new(&*self.gzip.concat()).read_to_end(&mut json).expect("these bytes were compressed in memory");
        json.pop();
        json.into()
    }
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    #[test]
    fn fragments_of_any_size_and_content_join_into_one_member() {
        for seed in 0..12 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let parts = [1, 300, 200_000].map(|most| {
                let least = *[0, 144, 250].choose(rng).expect("not empty");
                Vec::from_iter((0..rng.random_range(1..=most)).map(|_| rng.random_range(least..=u8::MAX)))
            });
            let fragments = parts.each_ref().map(|part| Fragment::new(part));
            assert!(PackedDocument::join(&fragments.each_ref()).json() == parts.concat(), "seed {seed}");
        }
    }
}
