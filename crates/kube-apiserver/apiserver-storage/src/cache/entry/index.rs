//! The parsed part of an entry, kept while its body is compressed.

use std::sync::Arc;

use bytes::Bytes;

use super::strings::Strings;
use super::{Encodings, Entry, SmallEncodings};

/// Answers selectors, and rebuilds the entry without parsing its body.
pub(in crate::cache) struct Index {
    labels: Option<Arc<Strings>>,
    /// The UID, then the selectable fields.
    values: Strings,
    encodings: Arc<SmallEncodings>,
}

/// Makes indexes. Consecutive objects, which in key order are often replicas, share equal labels.
#[derive(Default)]
pub(in crate::cache) struct Indexer {
    labels: Option<Arc<Strings>>,
}

impl Indexer {
    /// `entry` must be of a built-in kind.
    pub fn index(&mut self, entry: &Entry) -> Index {
        if self.labels != entry.labels {
            self.labels.clone_from(&entry.labels);
        }
        let values = Strings::new(std::iter::once(&entry.uid).chain(&entry.fields).map(|value| &**value));
        Index { labels: self.labels.clone(), values, encodings: entry.small_encodings().clone() }
    }
}

impl Index {
    pub fn label(&self, key: &str) -> Option<&str> {
        self.labels.as_ref()?.value(key)
    }

    pub fn field(&self, field: usize) -> &str {
        self.values.get(1 + field).unwrap_or_default()
    }

    pub fn entry(&self, key: &str, revision: u64, body: Bytes) -> Entry {
        let mut values = self.values.iter().map(Box::<str>::from);
        Entry {
            key: key.into(),
            uid: values.next().unwrap_or_default(),
            revision,
            labels: self.labels.clone(),
            fields: values.collect(),
            body,
            is_outdated: false,
            encodings: Encodings { small: self.encodings.clone().into(), ..Encodings::default() },
        }
    }
}
