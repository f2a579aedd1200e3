//! An index of objects by `spec.nodeName`. Every kubelet lists its pods and is authorized through them, which must not
//! scan all pods.

use std::collections::{BTreeSet, HashMap};

use api::table::Resource;

use super::selection::{self, Source};
use super::slot::Slot;
use super::{Cache, Selection};

#[derive(Default)]
pub(super) struct ByNode {
    /// `None` if the kind has no such selectable field.
    source: Option<Source>,
    objects: HashMap<Box<str>, BTreeSet<Slot>>,
    none: BTreeSet<Slot>,
}

impl ByNode {
    pub fn new(row: &Resource) -> Self {
        Self { source: selection::source(row, "spec.nodeName"), ..Self::default() }
    }

    fn node<'a>(&self, slot: &'a Slot) -> Option<&'a str> {
        let Source::Selectable(field) = self.source? else { return None };
        slot.field(field).filter(|node| !node.is_empty())
    }

    pub fn insert(&mut self, slot: &Slot) {
        let Some(node) = self.node(slot) else { return };
        match self.objects.get_mut(node) {
            Some(all) => drop(all.replace(slot.clone())),
            None => drop(self.objects.insert(node.into(), [slot.clone()].into())),
        }
    }

    pub fn remove(&mut self, slot: &Slot) {
        let Some(node) = self.node(slot) else { return };
        if self.objects.get_mut(node).is_some_and(|all| all.remove(slot.key()) && all.is_empty()) {
            self.objects.remove(node);
        }
    }

    /// Returns the candidates for a selection that names a node.
    pub fn candidates(&self, selection: &Selection) -> Option<&BTreeSet<Slot>> {
        let node = selection.required_value(self.source?).filter(|node| !node.is_empty())?;
        Some(self.objects.get(node).unwrap_or(&self.none))
    }
}

impl Cache {
    /// Returns the keys and revisions of a node's objects in a namespace (empty: all), without decoding them.
    pub fn revisions_on_node(&self, node: &str, namespace: &str) -> Vec<(Box<str>, u64)> {
        let (prefix, state) = (Selection::in_namespace(namespace).key_prefix(), self.state.read());
        let slots = state.by_node.objects.get(node).into_iter().flatten();
        slots.filter(|slot| slot.key().starts_with(&prefix)).map(|slot| (slot.key().into(), slot.revision())).collect()
    }
}
