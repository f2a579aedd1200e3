//! Compresses one large JSON object without a dictionary. Long base64 strings are decoded, and the rest goes to LZ4.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::{Simd, general_purpose};

static BASE64: LazyLock<Simd> = LazyLock::new(|| Simd::standard(general_purpose::PAD));

/// Base64 strings shorter than this are not decoded, and stay in the JSON text.
const MIN_BASE64_BYTES: usize = 1024;
/// Strings are decoded in pieces of this size, which is one of jemalloc's size classes. A single allocation would waste
/// about an eighth.
const PIECE_BYTES: usize = 16 << 10;
/// Base64 can be nested: Helm encodes a release, and the Secret encodes that again.
const MAX_BASE64_LAYERS: usize = 2;

/// A compressed object, such as a CRD or a Helm release.
#[derive(Debug)]
pub struct CompressedJson {
    size: usize,
    /// The object without its `strings`, as an LZ4 block.
    text: Box<[u8]>,
    text_size: usize,
    strings: Box<[Base64]>,
}

/// A piece of a string in canonical base64, which encoding restores exactly.
#[derive(Debug)]
struct Base64 {
    /// Its position in the uncompressed text.
    at: usize,
    /// How often `decoded` has to be encoded.
    layers: usize,
    decoded: Box<[u8]>,
}

impl Base64 {
    fn decode(at: usize, string: &[u8]) -> Option<Self> {
        let (mut decoded, mut layers) = (decode(string)?, 1);
        while layers < MAX_BASE64_LAYERS
            && let Some(inner) = decode(&decoded)
        {
            (decoded, layers) = (inner, layers + 1);
        }
        Some(Self { at, layers, decoded: decoded.into() })
    }
}

fn decode(text: &[u8]) -> Option<Vec<u8>> {
    // The first bytes rule out most other data before any memory is allocated.
    let is_likely = text.len() >= MIN_BASE64_BYTES && BASE64.decode_slice(&text[..32], &mut [0; 24]).is_ok();
    is_likely.then(|| BASE64.decode(text).ok()).flatten()
}

fn encode(bytes: &[u8], layers: usize, out: &mut Vec<u8>) {
    if layers > 1 {
        return encode(BASE64.encode(bytes).as_bytes(), layers - 1, out);
    }
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    BASE64.encode_slice(bytes, &mut out[start..]).expect("the room was made for it");
}

impl CompressedJson {
    /// Compresses any bytes.
    pub fn new(object: &[u8]) -> Self {
        let (mut text, mut strings) = (Vec::new(), Vec::new());
        let (mut copied, mut start) = (0, 0);
        for end in memchr::memchr_iter(b'"', object) {
            for piece in object[start..end].chunks(PIECE_BYTES) {
                let Some(string) = Base64::decode(text.len() + start - copied, piece) else { break };
                text.extend_from_slice(&object[copied..start]);
                strings.push(string);
                start += piece.len();
                copied = start;
            }
            start = end + 1;
        }
        let text = if strings.is_empty() { object } else { &[&text, &object[copied..]].concat() };
        let block = lz4_flex::block::compress(text);
        Self { size: object.len(), text: block[..].into(), text_size: text.len(), strings: strings.into() }
    }

    /// Like [`Self::new`], but returns `None` unless it saves an eighth.
    pub fn compress_if_smaller(object: &[u8]) -> Option<Self> {
        Some(Self::new(object)).filter(|dense| dense.held_bytes() <= object.len() - object.len() / 8)
    }

    fn held_bytes(&self) -> usize {
        self.text.len() + self.strings.iter().map(|string| string.decoded.len()).sum::<usize>()
    }

    /// Returns the original bytes.
    pub fn unpack(&self) -> Vec<u8> {
        let text = lz4_flex::block::decompress(&self.text, self.text_size).expect("it was compressed in memory");
        if self.strings.is_empty() {
            return text;
        }
        let (mut object, mut copied) = (Vec::with_capacity(self.size), 0);
        for string in &self.strings {
            object.extend_from_slice(&text[copied..string.at]);
            encode(&string.decoded, string.layers, &mut object);
            copied = string.at;
        }
        object.extend_from_slice(&text[copied..]);
        object
    }

    /// Returns the number of original bytes.
    pub fn size(&self) -> usize {
        self.size
    }
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    fn random_base64(rng: &mut StdRng, size: usize, layers: usize) -> Vec<u8> {
        let bytes = Vec::from_iter((0..size).map(|_| rng.random::<u8>()));
        (0..layers).fold(bytes, |bytes, _| BASE64.encode(bytes).into_bytes())
    }

    #[test]
    fn any_bytes_round_trip() {
        for seed in 0..500 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let mut object = Vec::new();
            for _ in 0..rng.random_range(0..5) {
                let (size, layers) =
                    (rng.random_range(0..[3000, 30_000][usize::from(seed % 8 == 0)]), rng.random_range(0..4));
                object.extend(random_base64(rng, size, layers));
                // These make padding, trailing bits and lengths that are not canonical.
                object.truncate(object.len().saturating_sub(*[0, 0, 1, 2].choose(rng).expect("not empty")));
                object.extend(["\"", "\"", "=\"", "B=\"", "\\\"", "\":\"", ""].choose(rng).expect("not empty").bytes());
            }
            let dense = CompressedJson::new(&object);
            assert!(dense.unpack() == object && dense.size() == object.len(), "seed {seed}");
        }
    }

    #[test]
    fn a_helm_release_takes_the_size_of_its_archive() {
        let rng = &mut StdRng::seed_from_u64(1);
        let secret = [br#"{"data":{"release":""#, &random_base64(rng, 50_000, 2)[..], br#""}}"#].concat();
        assert!(CompressedJson::compress_if_smaller(&secret).is_some_and(|dense| dense.held_bytes() < 51_000));
        assert!(CompressedJson::compress_if_smaller(&random_base64(rng, 50_000, 0)).is_none());
    }
}
