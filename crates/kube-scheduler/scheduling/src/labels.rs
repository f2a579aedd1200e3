//! Labels as a sorted slice, which is smaller than a map. An object has few labels, they are read far more often than
//! written, and thousands of sets stay in memory.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Sets of up to this many labels are searched linearly.
const MAX_LINEAR_SCAN: usize = 32;

/// Hashes annotations. Only extenders read them, so the scheduler needs only to detect changes.
pub fn hash_annotations(annotations: Option<&BTreeMap<String, String>>) -> u64 {
    annotations.map_or(0, |all| BuildHasherDefault::<DefaultHasher>::new().hash_one(all))
}

/// An immutable set of labels, sorted by key. Clones share their memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Deserialize, Serialize)]
pub struct Labels(Arc<[(Box<str>, Box<str>)]>);

impl Labels {
    pub fn get(&self, key: &str) -> Option<&str> {
        // A scan compares lengths first, and so reads fewer keys from memory than a binary search.
        if self.0.len() <= MAX_LINEAR_SCAN {
            return self.iter().find(|(name, _)| *name == key).map(|(_, value)| value);
        }
        self.0.binary_search_by(|(k, _)| (**k).cmp(key)).ok().map(|i| &*self.0[i].1)
    }

    pub fn contains(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(k, v)| (&**k, &**v))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<&BTreeMap<String, String>> for Labels {
    fn from(map: &BTreeMap<String, String>) -> Self {
        Labels(map.iter().map(|(k, v)| (k.as_str().into(), v.as_str().into())).collect())
    }
}

impl From<Option<&BTreeMap<String, String>>> for Labels {
    fn from(map: Option<&BTreeMap<String, String>>) -> Self {
        map.map(Labels::from).unwrap_or_default()
    }
}

impl<const N: usize> From<[(&str, &str); N]> for Labels {
    fn from(pairs: [(&str, &str); N]) -> Self {
        let map: BTreeMap<String, String> = pairs.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
        Labels::from(&map)
    }
}
