//! Correlates values with their old versions in an update. Transition rules need that, and so does validation
//! ratcheting (KEP-4008), which allows invalid values that have not changed.
//!
//! Values are correlated by field name, map key, or the keys of an item in a list of type `map`. Items of other lists
//! have no old version, and count as unchanged only if the whole list is.

use std::collections::HashMap;

use serde_json::Value;

use super::compiled::{ListSemantics, Subschema};
use super::lists::identity;

/// Returns the old version of each item.
pub(super) fn of_items<'a>(items: &[Value], old: Option<&'a Value>, list: &Subschema) -> Vec<Option<&'a Value>> {
    let (ListSemantics::Map(_), Some(Value::Array(old))) = (&list.list, old) else { return vec![None; items.len()] };
    let key = |item: &Value| identity(item, &list.list).to_string();
    let old: HashMap<String, &Value> = old.iter().rev().map(|item| (key(item), item)).collect();
    items.iter().map(|item| old.get(&key(item)).copied()).collect()
}

/// Returns whether a value equals its old version. The order of items in a list of type `map` is ignored.
pub(super) fn is_unchanged(value: &Value, old: Option<&Value>, subschema: &Subschema) -> bool {
    match (value, old, &subschema.items) {
        (Value::Object(members), Some(Value::Object(old)), _) if members.len() == old.len() => {
            members.iter().all(|(name, member)| match subschema.member(name) {
                Some(of) => is_unchanged(member, old.get(name), of),
                None => Some(member) == old.get(name),
            })
        }
        (Value::Array(items), Some(Value::Array(before)), Some(of)) if items.len() == before.len() => {
            items == before
                || items.iter().zip(of_items(items, old, subschema)).all(|(item, old)| is_unchanged(item, old, of))
        }
        _ => Some(value) == old,
    }
}
