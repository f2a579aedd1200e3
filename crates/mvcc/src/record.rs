//! The form in which the store holds a version. Its value may be compressed.

use std::sync::Arc;

use bytes::Bytes;
use packed::{Packed, Packer};

use crate::kv::{Event, KeyValue};

/// One version of a key. Cloning it does not copy or decompress the value.
#[derive(Debug, Clone)]
pub struct Record(Form);

#[derive(Debug, Clone)]
enum Form {
    Plain(Arc<KeyValue>),
    Packed(Arc<(KeyValue, Packed)>),
}

/// Gives access to the key, revisions and lease of a version.
pub trait Head {
    /// Returns the version, possibly without its value.
    fn head(&self) -> &KeyValue;
}

impl Head for Arc<KeyValue> {
    fn head(&self) -> &KeyValue {
        self
    }
}

impl Head for Record {
    fn head(&self) -> &KeyValue {
        match &self.0 {
            Form::Plain(kv) => kv,
            Form::Packed(packed) => &packed.0,
        }
    }
}

impl Record {
    /// Compresses only Kubernetes objects in JSON or protobuf. Encrypted values would not shrink.
    pub(crate) fn new(kv: &Arc<KeyValue>, packer: Option<&mut Packer>) -> Self {
        let is_object = kv.value.starts_with(b"{\"") || kv.value.starts_with(b"k8s\0");
        // The resource in /registry/RESOURCE/...
        let group = || kv.key.split(|byte| *byte == b'/').nth(2).unwrap_or_default();
        Self(match packer.filter(|_| is_object).and_then(|packer| packer.pack(group(), &kv.value)) {
            Some(value) => {
                Form::Packed(Arc::new((KeyValue { key: kv.key.clone(), value: Bytes::new(), ..**kv }, value)))
            }
            None => Form::Plain(kv.clone()),
        })
    }

    /// Returns the version with its value, decompressing it if necessary.
    pub fn load(&self) -> Arc<KeyValue> {
        match &self.0 {
            Form::Plain(kv) => kv.clone(),
            Form::Packed(packed) => Arc::new(KeyValue { value: packed.1.unpack().into(), ..packed.0.clone() }),
        }
    }

    /// Returns the version for a reader that ignores values.
    pub fn load_key(&self) -> Arc<KeyValue> {
        match &self.0 {
            Form::Plain(kv) => kv.clone(),
            Form::Packed(packed) => Arc::new(packed.0.clone()),
        }
    }

    /// Returns the size of the key and the uncompressed value.
    pub fn bytes(&self) -> usize {
        match &self.0 {
            Form::Plain(kv) => kv.bytes(),
            Form::Packed(packed) => packed.0.key.len() + packed.1.size(),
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
