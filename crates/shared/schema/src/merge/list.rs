//! Merges lists: scalars as a set, and objects by their merge key. The patch's items keep the patch's order, and the
//! other items keep their relative positions.

use std::cell::LazyCell;
use std::collections::{BTreeSet, HashSet};

use serde_json::Value;

use super::order::ItemIndex;
use super::{MergeError, Object, PATCH, go_map, merge_map, order, strip_directives};
use crate::node::Node;

/// Limits the work to this multiple of the lists' size. A patch can name an item repeatedly, and each merge traverses
/// the whole item.
const MAX_WORK_FACTOR: usize = 4;

/// With `deletes`, the patch's items are removed instead of added.
pub(super) fn merge_list(
    original: Vec<Value>,
    patch: Vec<Value>,
    element: Option<&Node>,
    merge_key: Option<&str>,
    deletes: bool,
) -> Result<Vec<Value>, MergeError> {
    if original.is_empty() && patch.is_empty() {
        return Ok(original);
    }
    if !items_are_objects(&original, &patch)? {
        if deletes {
            let patch: HashSet<Value> = patch.into_iter().collect();
            return Ok(original.into_iter().filter(|item| !patch.contains(item)).collect());
        }
        let mut seen = HashSet::new();
        let new = |item: &&Value| seen.insert(item.to_string());
        let merged = original.iter().chain(&patch).filter(new).cloned().collect();
        return Ok(order::arrange(merged, &patch, &original, None));
    }
    let unkeyed = || MergeError::Unkeyed(element.and_then(Node::definition).map_or("", |d| d.short_name()).to_owned());
    let key = merge_key.ok_or_else(unkeyed)?;
    let (original, patch) = apply_patch_directives(original, patch, key)?;
    let merged = merge_items(&original, &patch, element, key)?;
    Ok(order::arrange(merged, &patch, &original, Some(key)))
}

/// Returns whether the items are objects. Fails if their types differ, or if they are lists.
pub(super) fn items_are_objects(original: &[Value], patch: &[Value]) -> Result<bool, MergeError> {
    let mut items = original.iter().chain(patch);
    let objects = items.clone().next().is_some_and(Value::is_object);
    if items.clone().any(Value::is_array) {
        return Err(MergeError::ListOfLists);
    }
    if items.any(|item| item.is_object() != objects) { Err(MergeError::Mixed) } else { Ok(objects) }
}

/// Applies `$patch: delete` and `$patch: replace` items. The rest of the patch is merged afterwards.
fn apply_patch_directives(
    mut original: Vec<Value>,
    patch: Vec<Value>,
    key: &str,
) -> Result<(Vec<Value>, Vec<Value>), MergeError> {
    let mut kept = Vec::with_capacity(patch.len());
    let (mut replaces, mut deleted) = (false, HashSet::new());
    for item in patch {
        let Some(map) = item.as_object() else { return Err(MergeError::Mixed) };
        match map.get(PATCH).map(|directive| directive.as_str().unwrap_or_default()) {
            None => kept.push(item),
            Some("delete") => {
                deleted.insert(map.get(key).ok_or_else(|| missing_merge_key_error(map, key))?.clone());
            }
            Some("replace") => replaces = true,
            Some("merge") => return Err(MergeError::MergeDirective),
            Some(other) => return Err(MergeError::Directive { directive: other.to_owned(), map: go_map(map) }),
        }
    }
    original.retain(|item| item.get(key).is_none_or(|name| !deleted.contains(name)));
    if replaces { Ok((kept, Vec::new())) } else { Ok((original, kept)) }
}

fn merge_items(
    original: &[Value],
    patch: &[Value],
    element: Option<&Node>,
    key: &str,
) -> Result<Vec<Value>, MergeError> {
    let (mut merged, mut index) = (original.to_vec(), ItemIndex::of(original, Some(key)));
    let size = |item: &Value| item.to_string().len();
    let max_work = LazyCell::new(|| MAX_WORK_FACTOR * original.iter().chain(patch).map(size).sum::<usize>());
    let (mut visited, mut repeated_work) = (BTreeSet::new(), 0);
    for item in patch {
        let Value::Object(new) = item else { return Err(MergeError::Mixed) };
        new.get(key).ok_or_else(|| missing_merge_key_error(new, key))?;
        if let Some(at) = index.find(item) {
            if !visited.insert(at) {
                repeated_work += size(&merged[at]);
                if repeated_work > *max_work {
                    return Err(MergeError::Repeats);
                }
            }
            let before = merged[at].as_object_mut().map(std::mem::take).unwrap_or_default();
            merged[at] = Value::Object(merge_map(before, new.clone(), element)?);
        } else if let Some(item) = strip_directives(item.clone()) {
            index.add(&item, merged.len());
            merged.push(item);
        }
    }
    Ok(merged)
}

pub(super) fn missing_merge_key_error(map: &Object, key: &str) -> MergeError {
    MergeError::NoMergeKey { map: go_map(map), key: key.to_owned() }
}
