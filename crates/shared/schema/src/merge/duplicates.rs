//! Lists in which entries share a merge key, such as one port number for TCP and UDP.
//!
//! The standard merge folds such entries into one, or deletes all of them. This pass runs first: it merges those lists
//! itself and removes them from the patch.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::fmt::Write as _;

use serde_json::{Value, json};

use super::group::{SameKeyEntries, SecondaryKey};
use super::{MergeError, Object, PATCH, SET_ORDER, child, merge_map};
use crate::node::{MergeSettings, Node};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The size limit of an object's annotations.
const MAX_MANIFEST_BYTES: usize = 256 << 10;
const MAX_WARNINGS: usize = 16;
/// The merged lists in which validation allows a repeated merge key. Their entries contain no merged lists.
const LISTS_ALLOWING_DUPLICATES: [&str; 7] =
    ["addresses", "env", "hostAliases", "imagePullSecrets", "ports", "secrets", "topologySpreadConstraints"];

/// The previous and the new manifest of a client-side apply, at the current path. Null if unknown.
type Manifests<'a> = [&'a Value; 2];

/// Applies the parts of `patch` that involve repeated merge keys to `live`, and returns warnings.
pub(super) fn merge_duplicate_keys(
    live: &mut Object,
    patch: &mut Object,
    node: &Node,
    is_apply: bool,
) -> Result<Vec<String>, MergeError> {
    let applied = manifest(patch).or_else(|| if is_apply { manifest(live) } else { None });
    let previous = applied.as_ref().and_then(|_| manifest(live));
    let mut walk = DuplicateKeyMerger::default();
    walk.object(live, patch, node, [&previous.unwrap_or_default(), &applied.unwrap_or_default()])?;
    Ok(walk.warnings)
}

fn manifest(object: &Object) -> Option<Value> {
    let text = object.get("metadata")?["annotations"][LAST_APPLIED].as_str();
    serde_json::from_str(text.filter(|text| text.len() <= MAX_MANIFEST_BYTES)?).ok()
}

fn items(list: Option<&Value>) -> &[Value] {
    list.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn items_mut(list: Option<&mut Value>) -> impl Iterator<Item = &mut Value> {
    list.and_then(Value::as_array_mut).into_iter().flatten()
}

/// A list field that merges by key.
#[derive(Clone, Copy)]
struct List<'a> {
    parent: &'a Node,
    name: &'a str,
    key: &'a str,
    element: &'a Node,
    merge: &'a MergeSettings,
}

#[derive(Default)]
struct DuplicateKeyMerger {
    path: String,
    warnings: Vec<String>,
}

impl DuplicateKeyMerger {
    fn warn(&mut self, text: &str) {
        if self.warnings.len() < MAX_WARNINGS {
            self.warnings.push(format!("{}: {text}", self.path.trim_start_matches('.')));
        }
    }

    fn object(
        &mut self,
        live: &mut Object,
        patch: &mut Object,
        parent: &Node,
        manifests: Manifests<'_>,
    ) -> Result<(), MergeError> {
        if patch.contains_key(PATCH) {
            return Ok(());
        }
        let nested = patch.iter().filter(|(_, value)| value.is_object() || value.is_array());
        let fields = nested.filter_map(|(name, _)| parent.field(name.strip_prefix(SET_ORDER).unwrap_or(name)));
        let mut names: Vec<&str> = fields.map(|field| &*field.name).collect();
        names.sort_unstable();
        names.dedup();
        let depth = self.path.len();
        for name in names {
            let (Some(node), merge) = child(Some(parent), name) else { continue };
            let manifests = manifests.map(|manifest| &manifest[name]);
            self.path.extend([".", name]);
            if let Some(merge) = merge.filter(|merge| merge.strategy.merge)
                && let (Some(key), Some(element)) = (merge.merge_key.as_deref(), node.element())
            {
                self.list(live, patch, List { parent, name, key, element, merge }, manifests)?;
            } else if let (Some(Value::Object(live)), Some(Value::Object(patch))) =
                (live.get_mut(name), patch.get_mut(name))
            {
                self.object(live, patch, node, manifests)?;
            }
            self.path.truncate(depth);
        }
        Ok(())
    }

    fn list(
        &mut self,
        live: &mut Object,
        patch: &mut Object,
        list: List<'_>,
        manifests: Manifests<'_>,
    ) -> Result<(), MergeError> {
        let entries = items(patch.get(list.name));
        if entries.iter().any(|entry| entry[PATCH] == "replace" && entry.get(list.key).is_some()) {
            self.warn("an entry with \"$patch: replace\" replaces the whole list, and is itself dropped");
        }
        let is_regular = |entry: &Value| {
            matches!(entry[list.key], Value::String(_) | Value::Number(_))
                && entry.get(PATCH).is_none_or(|directive| directive == "delete")
        };
        // The standard merge replaces or deletes the list, or reports the error.
        if patch.get(list.name).is_some_and(|entries| !entries.is_array()) || !entries.iter().all(is_regular) {
            return Ok(());
        }
        if LISTS_ALLOWING_DUPLICATES.contains(&list.name) {
            self.merge_duplicate_key_list(live, patch, list, manifests)
        } else {
            self.merge_unique_key_list(live, patch, list, manifests)
        }
    }

    /// Warns about keys that the patch repeats, and descends into the other entries.
    fn merge_unique_key_list(
        &mut self,
        live: &mut Object,
        patch: &mut Object,
        List { name, key, element, .. }: List<'_>,
        manifests: Manifests<'_>,
    ) -> Result<(), MergeError> {
        let mut by_key: HashMap<Value, Option<&mut Value>> = HashMap::new();
        for entry in items_mut(patch.get_mut(name)).filter(|entry| entry.get(PATCH).is_none()) {
            let value = entry[key].clone();
            match by_key.get_mut(&value) {
                Some(first) => {
                    if first.take().is_some() && live.contains_key(name) {
                        self.warn(&format!("entries with the same {key} {value} were merged into one"));
                    }
                }
                None => _ = by_key.insert(value, Some(entry)),
            }
        }
        let manifests: [HashMap<&Value, &Value>; 2] =
            manifests.map(|list| items(Some(list)).iter().map(|entry| (&entry[key], entry)).collect());
        let depth = self.path.len();
        for (index, entry) in items_mut(live.get_mut(name)).enumerate() {
            let manifests = manifests.each_ref().map(|by_key| by_key.get(&entry[key]).copied().unwrap_or(&Value::Null));
            if let (Some(Value::Object(patch)), Value::Object(live)) = (by_key.remove(&entry[key]).flatten(), entry) {
                _ = write!(self.path, "[{index}]");
                self.object(live, patch, element, manifests)?;
                self.path.truncate(depth);
            }
        }
        Ok(())
    }

    fn merge_duplicate_key_list(
        &mut self,
        live: &mut Object,
        patch: &mut Object,
        list: List<'_>,
        manifests: Manifests<'_>,
    ) -> Result<(), MergeError> {
        let List { name, key, .. } = list;
        let order = items(patch.get(&format!("{SET_ORDER}{name}")));
        let [previous, applied] = manifests.map(|list| items(Some(list)));
        // The annotation counts only if the patch was computed from it.
        let is_apply = !order.is_empty() && order.iter().map(|e| &e[key]).eq(applied.iter().map(|e| &e[key]));
        let mut groups: BTreeMap<String, SameKeyEntries<'_>> = BTreeMap::new();
        let id = |entry: &Value| entry[key].to_string();
        items(live.get(name)).iter().for_each(|entry| groups.entry(id(entry)).or_default().live.push(entry));
        items(patch.get(name)).iter().for_each(|entry| groups.entry(id(entry)).or_default().patch.push(entry));
        order.iter().for_each(|entry| groups.entry(id(entry)).or_default().wanted += 1);
        if is_apply {
            previous.iter().for_each(|entry| groups.entry(id(entry)).or_default().previous.push(entry));
            applied.iter().for_each(|entry| groups.entry(id(entry)).or_default().applied.push(entry));
        }
        let identity = SecondaryKey::new(list.element, list.merge);
        let mut resolved = BTreeMap::new();
        for (value, group) in groups {
            if !group.has_duplicates() {
                if let Some(loss) = group.single_entry_warning(&identity) {
                    self.warn(&format!("the patch {loss} the existing entry with {key} {value}"));
                }
                continue;
            }
            let (entries, is_certain) = match group.wanted {
                _ if is_apply => group.merge_manifest(&identity),
                0 => group.merge_entries(&identity)?,
                _ => group.merge_diff(&identity)?,
            };
            if !is_certain {
                self.warn(&format!(
                    "several entries have {key} {value} and the patch does not identify them; check the result, or \
                     replace the whole list"
                ));
            }
            resolved.insert(value, VecDeque::from(entries));
        }
        if resolved.is_empty() { Ok(()) } else { merge_remaining_entries(resolved, live, patch, list) }
    }
}

/// Puts the resolved groups into the live list, then applies the other entries of the patch and its order.
fn merge_remaining_entries(
    mut resolved: BTreeMap<String, VecDeque<Value>>,
    live: &mut Object,
    patch: &mut Object,
    List { parent, name, key, .. }: List<'_>,
) -> Result<(), MergeError> {
    let (mut entries, mut others) = (Vec::new(), Vec::new());
    for entry in items(live.get(name)) {
        let group = resolved.get_mut(&entry[key].to_string());
        entries.extend(group.map_or_else(|| Some(entry.clone()), VecDeque::pop_front));
    }
    let is_new = entries.is_empty();
    for entry in items(patch.remove(name).as_ref()) {
        match resolved.get_mut(&entry[key].to_string()) {
            Some(group) => entries.extend(group.pop_front()),
            // A new list keeps the order of the patch.
            None if is_new => entries.extend(super::strip_directives(entry.clone())),
            None => others.push(entry.clone()),
        }
    }
    entries.extend(resolved.into_values().flatten());
    let mut rest = Object::from_iter([(name.to_owned(), others.into())]);
    rest.extend(patch.remove_entry(&format!("{SET_ORDER}{name}")).map(|(name, order)| (name, numbered(order, key))));
    let only_list = Object::from_iter([(name.to_owned(), numbered(entries.into(), key))]);
    let mut merged = merge_map(only_list, rest, Some(parent))?;
    for value in items_mut(merged.get_mut(name)).filter_map(|entry| entry.get_mut(key)) {
        if let Some(original) = value.get_mut(0) {
            *value = original.take();
        }
    }
    live.extend(merged);
    Ok(())
}

/// Makes merge keys unique by writing each repetition as `[key, n]`.
fn numbered(mut list: Value, key: &str) -> Value {
    let mut seen: HashMap<Value, usize> = HashMap::new();
    for value in items_mut(Some(&mut list)).filter_map(|entry| entry.get_mut(key)) {
        let count = seen.entry(value.clone()).or_default();
        if *count > 0 {
            *value = json!([value, count]);
        }
        *count += 1;
    }
    list
}
