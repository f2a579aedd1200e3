//! Orders merged lists, and implements `$setElementOrder`.

use std::collections::HashMap;

use serde_json::Value;

use super::list::{items_are_objects, merge_list, missing_merge_key_error};
use super::{MergeError, Object, PATCH, SET_ORDER, child, go_list, strip_directives};
use crate::node::Node;

/// Applies every `$setElementOrder/<list>` directive, and merges that list if the patch has it too.
pub(super) fn apply(original: &mut Object, patch: &mut Object, node: Option<&Node>) -> Result<(), MergeError> {
    let directives: Vec<String> = patch.keys().filter(|key| key.starts_with(SET_ORDER)).cloned().collect();
    for directive in directives {
        let Some(Value::Array(wanted)) = patch.remove(&directive) else { return Err(MergeError::SetElementOrder) };
        let name = &directive[SET_ORDER.len()..];
        let (child, merge) = child(node, name);
        let key = merge.and_then(|m| m.merge_key.as_deref());
        let old = list_of(original.get(name))?;
        let new = list_of(patch.get(name))?;
        check_order(new.as_deref().unwrap_or_default(), &wanted, key)?;
        let before = upstream_old_order(old.as_deref().unwrap_or_default(), new.as_deref().unwrap_or_default(), key);
        let merged = match (old, new) {
            (None, None) => continue,
            (Some(old), None) => old,
            (None, Some(new)) => match strip_directives(Value::Array(new)) {
                Some(Value::Array(items)) => items,
                _ => Vec::new(),
            },
            (Some(old), Some(new)) if merge.is_some_and(|m| m.strategy.merge) => {
                merge_list(old, new, child.and_then(Node::element), key, false)?
            }
            (Some(_), Some(new)) => new,
        };
        let key = if items_are_objects(&merged, &[])? { key } else { None };
        if let Some(key) = key
            && let Some(item) = wanted.iter().find(|item| item.get(key).is_none())
        {
            return Err(item
                .as_object()
                .map_or(MergeError::SetElementOrder, |item| missing_merge_key_error(item, key)));
        }
        let arranged = arrange(merged, &wanted, &before, key);
        original.insert(name.to_owned(), Value::Array(arranged));
        patch.remove(name);
    }
    Ok(())
}

/// Returns the old order as upstream sees it: for each deleted item, one added item counts as having been at the end. A
/// renamed environment variable thus stays after an injected one, and can still refer to it.
fn upstream_old_order(old: &[Value], patch: &[Value], key: Option<&str>) -> Vec<Value> {
    let deletions = Vec::from_iter(patch.iter().filter(|item| item[PATCH] == "delete").cloned());
    if deletions.is_empty() {
        return old.to_vec();
    }
    let deleted = ItemIndex::of(&deletions, key);
    let mut before = Vec::from_iter(old.iter().filter(|item| deleted.find(item).is_none()).cloned());
    let mut known = ItemIndex::of(&before, key);
    for item in patch.iter().filter(|item| item.get(PATCH).is_none()) {
        if before.len() < old.len() && known.find(item).is_none() {
            known.add(item, before.len());
            before.push(item.clone());
        }
    }
    before
}

/// Returns `None` for an explicit null, which the regular merge handles.
fn list_of(value: Option<&Value>) -> Result<Option<Vec<Value>>, MergeError> {
    match value {
        None | Some(Value::Null) => Ok(None),
        Some(Value::Array(items)) => Ok(Some(items.clone())),
        Some(_) => Err(MergeError::SetElementOrder),
    }
}

/// Checks that the patch's items, except deletions, are in the specified order.
fn check_order(patch: &[Value], wanted: &[Value], key: Option<&str>) -> Result<(), MergeError> {
    let directive = |item: &Value| item.get(PATCH).and_then(Value::as_str).map(str::to_owned);
    if wanted.is_empty() || patch.iter().any(|item| directive(item).as_deref() == Some("replace")) {
        return Ok(());
    }
    let mut wanted_items = wanted.iter();
    for item in patch.iter().filter(|item| directive(item).is_none()) {
        if let (Some(key), Some(map)) = (key, item.as_object()) {
            map.get(key).ok_or_else(|| missing_merge_key_error(map, key))?;
        }
        if !wanted_items.any(|w| is_same_item(w, item, key)) {
            return Err(MergeError::Order { patch: go_list(patch), order: go_list(wanted) });
        }
    }
    Ok(())
}

/// The positions of list items, by merge key or by value.
pub(super) struct ItemIndex<'k> {
    key: Option<&'k str>,
    by_identity: HashMap<String, usize>,
}

impl<'k> ItemIndex<'k> {
    pub fn of(list: &[Value], key: Option<&'k str>) -> Self {
        let mut index = Self { key, by_identity: HashMap::with_capacity(list.len()) };
        list.iter().enumerate().for_each(|(at, item)| index.add(item, at));
        index
    }

    /// Records a position. For duplicates, the first is kept.
    pub fn add(&mut self, item: &Value, at: usize) {
        if let Some(identity) = self.identity(item) {
            self.by_identity.entry(identity).or_insert(at);
        }
    }

    pub fn find(&self, item: &Value) -> Option<usize> {
        self.by_identity.get(&self.identity(item)?).copied()
    }

    fn identity(&self, item: &Value) -> Option<String> {
        match self.key {
            Some(key) if item.is_object() => item.get(key).map(Value::to_string),
            _ => Some(item.to_string()),
        }
    }
}

/// Sorts `merged`. Items in `first` get its order, and the others keep their position relative to them in `before`.
pub(super) fn arrange(merged: Vec<Value>, first: &[Value], before: &[Value], key: Option<&str>) -> Vec<Value> {
    let (first, before) = (ItemIndex::of(first, key), ItemIndex::of(before, key));
    let mut named: Vec<(usize, Option<usize>, Value)> = Vec::new();
    let mut others: Vec<(Option<usize>, Value)> = Vec::new();
    for item in merged {
        match (first.find(&item), before.find(&item)) {
            (Some(place), old) => named.push((place, old, item)),
            (None, old) => others.push((old, item)),
        }
    }
    named.sort_by_key(|(place, ..)| *place);
    others.sort_by_key(|(old, _)| old.unwrap_or(usize::MAX));
    let mut out = Vec::with_capacity(named.len() + others.len());
    let (mut named, mut others) = (named.into_iter().peekable(), others.into_iter().peekable());
    loop {
        let other_first = match (others.peek(), named.peek()) {
            (Some((other, _)), Some((_, item, _))) => matches!((other, item), (Some(o), Some(n)) if o < n),
            (other, _) => other.is_some(),
        };
        let next = if other_first { others.next().map(|(_, item)| item) } else { named.next().map(|(.., item)| item) };
        match next {
            Some(item) => out.push(item),
            None => return out,
        }
    }
}

fn is_same_item(a: &Value, b: &Value, key: Option<&str>) -> bool {
    match key {
        Some(key) if a.is_object() || b.is_object() => a.get(key).is_some() && a.get(key) == b.get(key),
        _ => a == b,
    }
}
