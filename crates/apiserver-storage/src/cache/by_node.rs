//! Objects by `spec.nodeName`. Every kubelet lists its pods, and is authorized by them: that must not take a look at all.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use api::table::Resource;

use super::selection::{self, Source};
use super::slot::Slot;
use super::{Entry, Selection};

#[derive(Default)]
pub(super) struct ByNode {
    /// `None` for a kind that cannot be selected so.
    source: Option<Source>,
    objects: HashMap<Box<str>, BTreeSet<Slot>>,
    none: BTreeSet<Slot>,
}

impl ByNode {
    pub fn new(row: &Resource) -> Self {
        Self { source: selection::source(row, "spec.nodeName"), ..Self::default() }
    }

    fn node<'a>(&self, entry: &'a Entry) -> Option<&'a str> {
        Some(self.source?.read(entry)).filter(|node| !node.is_empty())
    }

    pub fn insert(&mut self, entry: &Arc<Entry>) {
        if let Some(node) = self.node(entry) {
            self.objects.entry(node.into()).or_default().replace(Slot::Decoded(entry.clone()));
        }
    }

    pub fn remove(&mut self, entry: &Entry) {
        let Some(node) = self.node(entry) else { return };
        if self.objects.get_mut(node).is_some_and(|all| all.remove(&*entry.key) && all.is_empty()) {
            self.objects.remove(node);
        }
    }

    /// All that a selection can take, if it names a node.
    pub fn among(&self, selection: &Selection) -> Option<&BTreeSet<Slot>> {
        let node = selection.demands(self.source?).filter(|node| !node.is_empty())?;
        Some(self.objects.get(node).unwrap_or(&self.none))
    }
}
