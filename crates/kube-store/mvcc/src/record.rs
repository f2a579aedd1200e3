//! The form in which the store holds a version. Its value may be compressed.

use std::sync::Arc;

use bytes::Bytes;
use packed::{CompressedJson, Packed, Packer, VersionDelta};

use crate::kv::{Event, KeyValue};

/// A value of this size is too large for dictionary compression. It is stored as a difference from an earlier version
/// of its key instead, or compressed by itself.
const LARGE_VALUE_BYTES: usize = 60_000;

/// One version of a key. Cloning it does not copy or decompress the value.
#[derive(Debug, Clone)]
pub struct StoredVersion(RecordEncoding);

#[derive(Debug, Clone)]
enum RecordEncoding {
    Plain(Arc<KeyValue>),
    Packed(Arc<CompressedVersion>),
    Large(Arc<LargeVersion>),
}

#[derive(Debug)]
struct LargeVersion {
    /// The key, revisions and lease. The value is stored as `base` and `splice`.
    without_value: KeyValue,
    base: SharedBaseValue,
    /// The difference from `base`, or `None` if the value equals it.
    splice: Option<VersionDelta>,
}

impl LargeVersion {
    fn value(&self) -> Bytes {
        let base = self.base.load();
        self.splice.as_ref().map(|splice| splice.apply(&base).into()).unwrap_or(base)
    }

    fn size(&self) -> usize {
        match (&self.splice, &self.base) {
            (Some(splice), _) => splice.size(),
            (None, SharedBaseValue::Dense(dense)) => dense.size(),
            (None, SharedBaseValue::Plain(value)) => value.len(),
        }
    }
}

/// A large value that later versions of its key can share.
#[derive(Debug, Clone)]
enum SharedBaseValue {
    Plain(Bytes),
    Dense(Arc<CompressedJson>),
}

impl SharedBaseValue {
    fn load(&self) -> Bytes {
        match self {
            Self::Plain(value) => value.clone(),
            Self::Dense(dense) => dense.unpack().into(),
        }
    }
}

#[derive(Debug)]
struct CompressedVersion {
    key: Bytes,
    value: Packed,
    create_revision: i64,
    mod_revision: i64,
    version: i64,
    lease: i64,
}

impl CompressedVersion {
    fn with_value(&self, value: Bytes) -> Arc<KeyValue> {
        let Self { create_revision, mod_revision, version, lease, .. } = *self;
        Arc::new(KeyValue { key: self.key.clone(), value, create_revision, mod_revision, version, lease })
    }
}

/// The fields of a version that can be read without decompressing it.
#[derive(Clone, Copy)]
pub(crate) struct VersionFields<'a> {
    pub key: &'a Bytes,
    /// The value, which is empty here if it is stored compressed.
    pub value: &'a [u8],
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub lease: i64,
}

impl<'a> VersionFields<'a> {
    pub(crate) fn of(kv: &'a KeyValue) -> Self {
        let KeyValue { create_revision, mod_revision, version, lease, .. } = *kv;
        Self { key: &kv.key, value: &kv.value, create_revision, mod_revision, version, lease }
    }

    pub fn is_tombstone(&self) -> bool {
        self.version == 0
    }
}

/// Gives access to the key, revisions and lease of a version.
pub(crate) trait HasFields {
    fn fields(&self) -> VersionFields<'_>;
}

impl HasFields for Arc<KeyValue> {
    #[inline]
    fn fields(&self) -> VersionFields<'_> {
        VersionFields::of(self)
    }
}

impl HasFields for StoredVersion {
    #[inline]
    fn fields(&self) -> VersionFields<'_> {
        match &self.0 {
            RecordEncoding::Plain(kv) => VersionFields::of(kv),
            RecordEncoding::Large(large) => VersionFields::of(&large.without_value),
            RecordEncoding::Packed(packed) => {
                let CompressedVersion { create_revision, mod_revision, version, lease, .. } = **packed;
                VersionFields { key: &packed.key, value: &[], create_revision, mod_revision, version, lease }
            }
        }
    }
}

/// Returns `kv` with a compressed `value`. Only Kubernetes objects in JSON or protobuf are compressed, because encrypted
/// values would not shrink.
fn compress(packer: &mut Packer, kv: &KeyValue, value: &[u8]) -> Option<StoredVersion> {
    if !value.starts_with(b"{\"") && !value.starts_with(b"k8s\0") {
        return None;
    }
    if value.len() >= LARGE_VALUE_BYTES {
        return Some(StoredVersion::from_large_value(
            kv,
            SharedBaseValue::Dense(CompressedJson::compress_if_smaller(value)?.into()),
            None,
        ));
    }
    // Values are compressed per resource type, which is the RESOURCE in the key /registry/RESOURCE/...
    let value = packer.pack(kv.key.split(|byte| *byte == b'/').nth(2).unwrap_or_default(), value)?;
    let KeyValue { create_revision, mod_revision, version, lease, .. } = *kv;
    let packed = CompressedVersion { key: kv.key.clone(), value, create_revision, mod_revision, version, lease };
    Some(StoredVersion(RecordEncoding::Packed(Arc::new(packed))))
}

/// Prepares records for [`Store::restore_records`](crate::Store::restore_records). Each thread can have its own.
#[derive(Debug, Default)]
pub struct Compressor(Packer);

impl Compressor {
    /// Returns `kv` with `value` in place of its own value, compressed if possible.
    pub fn compress_record(&mut self, kv: KeyValue, value: &[u8]) -> StoredVersion {
        compress(&mut self.0, &kv, value)
            .unwrap_or_else(|| StoredVersion::new(KeyValue { value: Bytes::copy_from_slice(value), ..kv }, None))
    }
}

impl StoredVersion {
    pub(crate) fn new(kv: KeyValue, packer: Option<&mut Packer>) -> Self {
        packer
            .and_then(|packer| compress(packer, &kv, &kv.value))
            .unwrap_or_else(|| Self(RecordEncoding::Plain(Arc::new(kv))))
    }

    /// Like [`Self::new`]. A large value may share most of its memory with the `previous` version of its key.
    pub(crate) fn new_after_previous(previous: Option<&Self>, kv: KeyValue, packer: Option<&mut Packer>) -> Self {
        let base = match previous.filter(|_| packer.is_some() && kv.value.len() >= LARGE_VALUE_BYTES) {
            Some(Self(RecordEncoding::Plain(previous))) => SharedBaseValue::Plain(previous.value.clone()),
            Some(Self(RecordEncoding::Large(previous))) => previous.base.clone(),
            Some(Self(RecordEncoding::Packed(_))) | None => return Self::new(kv, packer),
        };
        match VersionDelta::new(&base.load(), &kv.value) {
            Some(splice) => Self::from_large_value(&kv, base, Some(splice)),
            None => Self::new(kv, packer),
        }
    }

    fn from_large_value(kv: &KeyValue, base: SharedBaseValue, splice: Option<VersionDelta>) -> Self {
        let without_value = KeyValue { key: kv.key.clone(), value: Bytes::new(), ..*kv };
        Self(RecordEncoding::Large(Arc::new(LargeVersion { without_value, base, splice })))
    }

    /// Replaces the key with `shared`, an equal one, so that all versions of a key use one allocation. A record that
    /// has other references stays unchanged.
    pub(crate) fn with_shared_key(mut self, shared: Bytes) -> Self {
        let own = match &mut self.0 {
            RecordEncoding::Plain(kv) => Arc::get_mut(kv).map(|kv| &mut kv.key),
            RecordEncoding::Packed(packed) => Arc::get_mut(packed).map(|packed| &mut packed.key),
            RecordEncoding::Large(large) => Arc::get_mut(large).map(|large| &mut large.without_value.key),
        };
        if let Some(own) = own {
            *own = shared;
        }
        self
    }

    /// Returns the version with its value, decompressing it if necessary.
    pub fn load(&self) -> Arc<KeyValue> {
        match &self.0 {
            RecordEncoding::Plain(kv) => kv.clone(),
            RecordEncoding::Packed(packed) => packed.with_value(packed.value.unpack().into()),
            RecordEncoding::Large(large) => Arc::new(KeyValue { value: large.value(), ..large.without_value.clone() }),
        }
    }

    /// Returns the version for a reader that ignores values.
    pub fn load_ignoring_value(&self) -> Arc<KeyValue> {
        match &self.0 {
            RecordEncoding::Plain(kv) => kv.clone(),
            RecordEncoding::Packed(packed) => packed.with_value(Bytes::new()),
            RecordEncoding::Large(large) => Arc::new(large.without_value.clone()),
        }
    }

    pub fn uncompressed_bytes(&self) -> usize {
        match &self.0 {
            RecordEncoding::Plain(kv) => kv.size_bytes(),
            RecordEncoding::Packed(packed) => packed.key.len() + packed.value.size(),
            RecordEncoding::Large(large) => large.without_value.key.len() + large.size(),
        }
    }
}

/// An [`Event`] whose values may be compressed.
#[derive(Debug, Clone)]
pub(crate) struct StoredEvent {
    pub kv: StoredVersion,
    pub prev: Option<StoredVersion>,
}

impl StoredEvent {
    pub fn load(&self) -> Event {
        Event { kv: self.kv.load(), prev: self.prev.as_ref().map(StoredVersion::load) }
    }

    pub fn uncompressed_bytes(&self) -> usize {
        self.kv.uncompressed_bytes() + self.prev.as_ref().map_or(0, StoredVersion::uncompressed_bytes)
    }
}

#[cfg(test)]
mod tests {
    /// With its reference counts, it fits jemalloc's size class of 112 bytes.
    #[test]
    fn a_compressed_version_is_small() {
        assert!(size_of::<super::CompressedVersion>() <= 96);
    }
}
