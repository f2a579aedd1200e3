//! Merges the entries of a list that share one merge key value.

use std::collections::{HashMap, HashSet, VecDeque};

use serde_json::Value;

use super::{MergeError, Object, PATCH, merge_map, strip_directives};
use crate::node::{Field, MergeSettings, Node};

/// The server allocates a `nodePort` for one protocol, and restores it by port name if an update omits it.
const NODE_PORT: &str = "nodePort";

/// The merged entries, and whether the patch was unambiguous.
type Merged = (Vec<Value>, bool);

/// Tells entries apart by their second server-side apply key, such as `protocol`, if the list has one.
pub(super) struct SecondaryKey<'a> {
    element: &'a Node,
    field: Option<&'a Field>,
}

impl<'a> SecondaryKey<'a> {
    pub fn new(element: &'a Node, merge: &MergeSettings) -> Self {
        let name = merge.list_keys.iter().find(|key| Some(*key) != merge.merge_key.as_ref());
        Self { element, field: name.and_then(|name| element.field(name)) }
    }

    fn explicit_value<'v>(&self, entry: &'v Value) -> Option<&'v str> {
        entry[&*self.field?.name].as_str().filter(|value| !value.is_empty())
    }

    fn of(&self, entry: &Value) -> String {
        let default = self.field.and_then(|field| field.default.as_deref()?.as_str());
        self.explicit_value(entry).or(default).unwrap_or_default().to_owned()
    }

    fn positions(&self, entries: &[&Value]) -> UnmatchedIndexes {
        let mut positions = UnmatchedIndexes::default();
        entries.iter().enumerate().for_each(|(at, entry)| positions.0.entry(self.of(entry)).or_default().push_back(at));
        positions
    }

    fn patch_entry(&self, entry: &mut Value, patch: &Value) -> Result<(), MergeError> {
        let mut patch = fields(patch);
        patch.remove(PATCH);
        let before = entry.as_object_mut().map(std::mem::take).unwrap_or_default();
        *entry = merge_map(before, patch, Some(self.element))?.into();
        Ok(())
    }
}

/// The indexes of entries that are not matched yet, by identity.
#[derive(Default)]
struct UnmatchedIndexes(HashMap<String, VecDeque<usize>>);

impl UnmatchedIndexes {
    fn take(&mut self, identity: &str) -> Option<usize> {
        self.0.get_mut(identity)?.pop_front()
    }
}

fn fields(entry: &Value) -> Object {
    entry.as_object().cloned().unwrap_or_default()
}

fn is_deletion(entry: &Value) -> bool {
    entry.get(PATCH).is_some()
}

#[derive(Default)]
pub(super) struct SameKeyEntries<'a> {
    pub live: Vec<&'a Value>,
    pub patch: Vec<&'a Value>,
    /// How often `$setElementOrder` lists the key.
    pub wanted: usize,
    /// The entries in the previous manifest of a client-side apply.
    pub previous: Vec<&'a Value>,
    /// The entries in the new manifest of a client-side apply.
    pub applied: Vec<&'a Value>,
}

impl SameKeyEntries<'_> {
    fn deletions(&self) -> usize {
        self.patch.iter().filter(|entry| is_deletion(entry)).count()
    }

    pub fn has_duplicates(&self) -> bool {
        [self.live.len(), self.patch.len() - self.deletions(), self.wanted, self.previous.len()].iter().any(|n| *n > 1)
    }

    /// Describes what the standard merge does to a single live entry, if that may be unintended.
    pub fn single_entry_warning(&self, identity: &SecondaryKey<'_>) -> Option<String> {
        let ([live], [patch]) = (&self.live[..], &self.patch[..]) else { return None };
        let is_other = identity.explicit_value(patch).is_some_and(|stated| stated != identity.of(live));
        if is_deletion(patch) {
            return (is_other || self.wanted > 0).then(|| "deleted".to_owned());
        }
        let is_diff = self.wanted > 0 && self.applied.len() <= self.previous.len();
        identity.field.filter(|_| is_other && !is_diff).map(|field| format!("changed the {} of", field.name))
    }

    /// Redoes the three-way merge of a client-side apply from its manifests.
    pub fn merge_manifest(&self, identity: &SecondaryKey<'_>) -> Merged {
        let (mut live, mut previous) = (identity.positions(&self.live), identity.positions(&self.previous));
        let mut entries = Vec::new();
        for applied in &self.applied {
            let id = identity.of(applied);
            // Without a second key, the live entry at this position can be a different one.
            let current = live.take(&id).filter(|_| identity.field.is_some());
            let mut entry = current.map(|at| fields(self.live[at])).unwrap_or_default();
            if let Some(at) = previous.take(&id) {
                entry.retain(|name, _| self.previous[at].get(name).is_none());
            }
            entry.extend(fields(applied));
            entries.extend(strip_directives(entry.into()));
        }
        let mut unmatched: Vec<usize> = live.0.into_values().flatten().collect();
        unmatched.sort_unstable();
        let count = unmatched.len();
        // Entries that other clients added stay.
        unmatched.retain(|at| previous.take(&identity.of(self.live[*at])).is_none());
        let is_distinct = identity.field.is_some() || self.applied.len() + self.previous.len() == 0;
        let is_certain = unmatched.is_empty() || (is_distinct && self.deletions() <= count - unmatched.len());
        entries.extend(unmatched.into_iter().map(|at| self.live[at].clone()));
        (entries, is_certain)
    }

    /// Merges a handwritten patch: each entry matches the next live entry of its identity, or is added.
    pub fn merge_entries(&self, identity: &SecondaryKey<'_>) -> Result<Merged, MergeError> {
        let (deletions, edits): (Vec<&Value>, Vec<&Value>) = self.patch.iter().partition(|entry| is_deletion(entry));
        let deleted: HashSet<Option<&str>> = deletions.iter().map(|entry| identity.explicit_value(entry)).collect();
        let mut live = self.live.clone();
        live.retain(|entry| !deleted.contains(&None) && !deleted.contains(&Some(identity.of(entry).as_str())));
        let mut is_certain = self.live.len() - live.len() <= deletions.len();
        let mut positions = identity.positions(&live);
        let mut entries: Vec<Value> = live.iter().copied().cloned().collect();
        for edit in &edits {
            let is_vague = identity.explicit_value(edit).is_none() && edits.len() < live.len();
            is_certain &= !is_vague;
            match positions.take(&identity.of(edit)).or(is_vague.then_some(0)) {
                Some(at) => identity.patch_entry(&mut entries[at], edit)?,
                None => entries.extend(strip_directives((*edit).clone())),
            }
        }
        is_certain &= edits.iter().all(|edit| positions.take(&identity.of(edit)).is_none());
        Ok((entries, is_certain))
    }

    /// Merges a diff that client-go computed, as sent by `kubectl edit` and Helm 3.
    ///
    /// client-go pairs old and new entries from the last to the first, and sends the changed fields of each pair,
    /// followed by additions or deletions. It omits unchanged pairs, and pairs arbitrarily in lists of more than 12
    /// entries, so the result of a change is never certain.
    pub fn merge_diff(&self, identity: &SecondaryKey<'_>) -> Result<Merged, MergeError> {
        // A three-way diff can fold changed fields into the deletion.
        let has_fields = |entry: &&Value| !is_deletion(entry) || entry.as_object().is_some_and(|all| all.len() > 2);
        let changes: Vec<&Value> = self.patch.iter().copied().filter(has_fields).collect();
        let pairs = self.live.len().min(self.wanted);
        let (edits, additions) = changes.split_at(changes.len().saturating_sub(self.wanted - pairs).min(pairs));
        let mut entries: Vec<Value> = self.live.iter().rev().copied().cloned().collect();
        let mut node_ports: HashMap<&Value, usize> = HashMap::new();
        self.live.iter().chain(&changes).for_each(|entry| *node_ports.entry(&entry[NODE_PORT]).or_default() += 1);
        for (entry, edit) in entries[pairs - edits.len()..].iter_mut().zip(edits) {
            let before = identity.of(entry);
            identity.patch_entry(entry, edit)?;
            let is_inherited = edit.get(NODE_PORT).is_none() && node_ports.get(&entry[NODE_PORT]) == Some(&1);
            if is_inherited
                && identity.of(entry) != before
                && let Some(entry) = entry.as_object_mut()
            {
                entry.remove(NODE_PORT);
            }
        }
        entries.truncate(self.wanted.max(self.live.len().saturating_sub(self.deletions())));
        for addition in additions {
            let mut entry = Value::Null;
            identity.patch_entry(&mut entry, addition)?;
            entries.push(entry);
        }
        entries.reverse();
        Ok((entries, self.patch.is_empty() && self.wanted <= self.live.len()))
    }
}
