//! The form in which the store holds a version. Its value may be compressed.

use std::sync::Arc;

use bytes::Bytes;
use packed::{Packed, Packer, Splice};

use crate::kv::{Event, KeyValue};

/// A value of this size is too large for a dictionary, and is compared with an earlier version of its key instead.
const SPLICED_BYTES: usize = 60_000;

/// One version of a key. Cloning it does not copy or decompress the value.
#[derive(Debug, Clone)]
pub struct Record(Form);

#[derive(Debug, Clone)]
enum Form {
    Plain(Arc<KeyValue>),
    Packed(Arc<PackedVersion>),
    Spliced(Arc<SplicedVersion>),
}

#[derive(Debug)]
struct SplicedVersion {
    /// Its value is empty.
    head: KeyValue,
    base: Bytes,
    splice: Splice,
}

#[derive(Debug)]
struct PackedVersion {
    key: Bytes,
    value: Packed,
    create_revision: i64,
    mod_revision: i64,
    version: i64,
    lease: i64,
}

impl PackedVersion {
    fn with_value(&self, value: Bytes) -> Arc<KeyValue> {
        let Self { create_revision, mod_revision, version, lease, .. } = *self;
        Arc::new(KeyValue { key: self.key.clone(), value, create_revision, mod_revision, version, lease })
    }
}

/// The fields of a version that can be read without decompressing it.
#[derive(Clone, Copy)]
pub struct Fields<'a> {
    pub key: &'a Bytes,
    /// Empty if it is compressed.
    pub value: &'a [u8],
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub lease: i64,
}

impl<'a> Fields<'a> {
    pub(crate) fn of(kv: &'a KeyValue) -> Self {
        let KeyValue { create_revision, mod_revision, version, lease, .. } = *kv;
        Self { key: &kv.key, value: &kv.value, create_revision, mod_revision, version, lease }
    }

    pub fn is_tombstone(&self) -> bool {
        self.version == 0
    }
}

/// Gives access to the key, revisions and lease of a version.
pub trait Head {
    fn head(&self) -> Fields<'_>;
}

impl Head for Arc<KeyValue> {
    #[inline]
    fn head(&self) -> Fields<'_> {
        Fields::of(self)
    }
}

impl Head for Record {
    #[inline]
    fn head(&self) -> Fields<'_> {
        match &self.0 {
            Form::Plain(kv) => Fields::of(kv),
            Form::Spliced(spliced) => Fields::of(&spliced.head),
            Form::Packed(packed) => {
                let PackedVersion { create_revision, mod_revision, version, lease, .. } = **packed;
                Fields { key: &packed.key, value: &[], create_revision, mod_revision, version, lease }
            }
        }
    }
}

/// Compresses only Kubernetes objects in JSON or protobuf. Encrypted values would not shrink.
fn pack(packer: &mut Packer, key: &[u8], value: &[u8]) -> Option<Packed> {
    if !value.starts_with(b"{\"") && !value.starts_with(b"k8s\0") {
        return None;
    }
    // The resource in /registry/RESOURCE/...
    packer.pack(key.split(|byte| *byte == b'/').nth(2).unwrap_or_default(), value)
}

/// Prepares records for [`Store::from_records`](crate::Store::from_records). Each thread can have its own.
#[derive(Debug, Default)]
pub struct Compressor(Packer);

impl Compressor {
    /// Returns `kv` with `value` in place of its own value, compressed if possible.
    pub fn record(&mut self, kv: KeyValue, value: &[u8]) -> Record {
        match pack(&mut self.0, &kv.key, value) {
            Some(value) => Record::packed(kv, value),
            None => Record::new(KeyValue { value: Bytes::copy_from_slice(value), ..kv }, None),
        }
    }
}

impl Record {
    pub(crate) fn new(kv: KeyValue, packer: Option<&mut Packer>) -> Self {
        match packer.and_then(|packer| pack(packer, &kv.key, &kv.value)) {
            Some(value) => Self::packed(kv, value),
            None => Self(Form::Plain(Arc::new(kv))),
        }
    }

    /// Like [`Self::new`]. A large value may share most of its memory with the `previous` version of its key.
    pub(crate) fn after(previous: Option<&Self>, kv: KeyValue, packer: Option<&mut Packer>) -> Self {
        let base = match previous.filter(|_| packer.is_some() && kv.value.len() >= SPLICED_BYTES) {
            Some(Self(Form::Plain(previous))) => &previous.value,
            Some(Self(Form::Spliced(previous))) => &previous.base,
            Some(Self(Form::Packed(_))) | None => return Self::new(kv, packer),
        };
        let Some(splice) = Splice::new(base, &kv.value) else { return Self::new(kv, packer) };
        let head = KeyValue { value: Bytes::new(), ..kv };
        Self(Form::Spliced(Arc::new(SplicedVersion { head, base: base.clone(), splice })))
    }

    fn packed(kv: KeyValue, value: Packed) -> Self {
        let KeyValue { key, create_revision, mod_revision, version, lease, .. } = kv;
        Self(Form::Packed(Arc::new(PackedVersion { key, value, create_revision, mod_revision, version, lease })))
    }

    /// Replaces the key with an equal one that other versions share, unless this record is shared itself.
    pub(crate) fn sharing_key(mut self, shared: Bytes) -> Self {
        let own = match &mut self.0 {
            Form::Plain(kv) => Arc::get_mut(kv).map(|kv| &mut kv.key),
            Form::Packed(packed) => Arc::get_mut(packed).map(|packed| &mut packed.key),
            Form::Spliced(spliced) => Arc::get_mut(spliced).map(|spliced| &mut spliced.head.key),
        };
        if let Some(own) = own {
            *own = shared;
        }
        self
    }

    /// Returns the version with its value, decompressing it if necessary.
    pub fn load(&self) -> Arc<KeyValue> {
        match &self.0 {
            Form::Plain(kv) => kv.clone(),
            Form::Packed(packed) => packed.with_value(packed.value.unpack().into()),
            Form::Spliced(spliced) => {
                Arc::new(KeyValue { value: spliced.splice.apply(&spliced.base).into(), ..spliced.head.clone() })
            }
        }
    }

    /// Returns the version for a reader that ignores values.
    pub fn load_key(&self) -> Arc<KeyValue> {
        match &self.0 {
            Form::Plain(kv) => kv.clone(),
            Form::Packed(packed) => packed.with_value(Bytes::new()),
            Form::Spliced(spliced) => Arc::new(spliced.head.clone()),
        }
    }

    /// Returns the size of the key and the uncompressed value.
    pub fn bytes(&self) -> usize {
        match &self.0 {
            Form::Plain(kv) => kv.bytes(),
            Form::Packed(packed) => packed.key.len() + packed.value.size(),
            Form::Spliced(spliced) => spliced.head.key.len() + spliced.splice.size(),
        }
    }
}

/// An [`Event`] as the history holds it.
#[derive(Debug, Clone)]
pub(crate) struct StoredEvent {
    pub kv: Record,
    pub prev: Option<Record>,
}

impl StoredEvent {
    pub fn load(&self) -> Event {
        Event { kv: self.kv.load(), prev: self.prev.as_ref().map(Record::load) }
    }

    pub fn bytes(&self) -> usize {
        self.kv.bytes() + self.prev.as_ref().map_or(0, Record::bytes)
    }
}

#[cfg(test)]
mod tests {
    /// With its reference counts, it fits jemalloc's size class of 112 bytes.
    #[test]
    fn a_compressed_version_is_small() {
        assert!(size_of::<super::PackedVersion>() <= 96);
    }
}
