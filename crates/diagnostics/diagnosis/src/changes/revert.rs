//! Builds a JSON patch that reverts some fields of one change, and keeps everything else.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

/// A longer value is not repeated in a `test` operation.
const MAX_TESTED_BYTES: usize = 80;

type ValuesByKey<'a> = BTreeMap<&'a str, &'a Value>;
/// Gets the path and both values of a changed field, and returns whether to revert it.
type FieldFilter<'a> = &'a mut dyn FnMut(&str, &Value, &Value) -> bool;

/// Lists all changed fields in the form of the timeline, which has only the first 20.
pub fn fields(before: &Value, after: &Value) -> Vec<Value> {
    let text =
        |value: &Value| (!value.is_null()).then(|| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    let mut fields = Vec::new();
    revert_selected_fields("", [before, after, after], &mut |path, before, after| {
        fields.push(json!({"path": path, "before": text(before), "after": text(after)}));
        false
    });
    fields
}

/// Names the group of fields that must be reverted together, such as a volume and its mounts, or a request and its
/// limit.
pub(crate) fn field_group(path: &str) -> String {
    let item = |list: &str| path.split_once(list).and_then(|(head, rest)| Some((head, rest.split_once(']')?.0)));
    if let Some((_, name)) = item(".volumes[").or_else(|| item(".volumeMounts[")) {
        format!("volume {name}")
    } else if let Some((container, name)) = item(".env[") {
        format!("{container} variable {name}")
    } else if let Some((container, rest)) = path.split_once(".resources.") {
        format!("{container} resource {}", rest.split_once('.').unwrap_or_default().1)
    } else if let Some((probe, _)) = path.split_once("Probe.") {
        probe.to_owned()
    } else {
        match path.rsplit_once('[').and_then(|(list, rest)| Some((list, rest.split_once(']')?))) {
            Some((list, (index, ""))) if index.parse::<usize>().is_ok() => list.to_owned(),
            Some((list, (index, _))) if index.parse::<usize>().is_ok() => format!("{list}[{index}]"),
            _ => path.to_owned(),
        }
    }
}

/// Returns `current`, with the values of `before` in the fields at `paths`.
pub fn apply(before: &Value, after: &Value, current: &Value, paths: &[&str]) -> Value {
    revert_selected_fields("", [before, after, current], &mut |path, _, _| paths.contains(&path))
}

/// Returns `current` with the changed fields that `should_revert` selects set back to `before`. An absent value is
/// null. The paths must have the same format as in the API server's timeline.
fn revert_selected_fields(path: &str, [before, after, current]: [&Value; 3], should_revert: FieldFilter<'_>) -> Value {
    let is_whole_item = path.ends_with(']') && (before.is_null() || after.is_null());
    let differing = |of: fn(&Value) -> Option<ValuesByKey<'_>>| of(before).zip(of(after)).filter(|(a, b)| a != b);
    let keys = |old: &ValuesByKey<'_>, new: &ValuesByKey<'_>| {
        BTreeSet::from_iter(old.keys().chain(new.keys()).map(ToString::to_string))
    };
    let mut result = current.clone();
    if before == after {
        return result;
    } else if let Some((old, new)) = differing(members).filter(|_| !is_whole_item) {
        let mut object = current.as_object().cloned().unwrap_or_default();
        for key in keys(&old, &new) {
            let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            match revert_selected_fields(&path, [&before[&key], &after[&key], &current[&key]], should_revert) {
                Value::Null => object.remove(&key),
                value => object.insert(key, value),
            };
        }
        result = if object.is_empty() && (before.is_null() || current.is_null()) { Value::Null } else { object.into() };
    } else if let Some((old, new)) = differing(named_items) {
        let mut items = current.as_array().cloned().unwrap_or_default();
        // A restored item is inserted after its former predecessor.
        let mut next = 0;
        let added = elements(after).filter(|item| !old.contains_key(name(item)));
        for key in elements(before).chain(added).map(name) {
            let position = items.iter().position(|item| name(item) == key);
            let now = position.map_or(Value::Null, |position| items.remove(position));
            let [old, new] = [&old, &new].map(|items| items.get(key).copied().unwrap_or(&Value::Null));
            let item = revert_selected_fields(&format!("{path}[{key}]"), [old, new, &now], should_revert);
            if !item.is_null() {
                let position = position.unwrap_or(next.min(items.len()));
                items.insert(position, item);
                next = position + 1;
            }
        }
        result = if items.is_empty() && (before.is_null() || current.is_null()) { Value::Null } else { items.into() };
    } else if before.is_array() && after.is_array() && elements(before).len() == elements(after).len() {
        for (index, (old, new)) in elements(before).zip(elements(after)).enumerate() {
            let item = revert_selected_fields(&format!("{path}[{index}]"), [old, new, &current[index]], should_revert);
            // After a later change of the length, a position no longer identifies an item.
            if elements(current).len() == elements(after).len() {
                result[index] = item;
            }
        }
    } else {
        return if should_revert(path, before, after) { before.clone() } else { result };
    }
    // A part that a later change removed stays removed.
    if current.is_null() && !after.is_null() { Value::Null } else { result }
}

fn elements(list: &Value) -> std::slice::Iter<'_, Value> {
    list.as_array().map(Vec::as_slice).unwrap_or_default().iter()
}

fn name(item: &Value) -> &str {
    item["name"].as_str().unwrap_or_default()
}

fn members(value: &Value) -> Option<ValuesByKey<'_>> {
    let members = value.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value));
    (value.is_null() || value.is_object()).then(|| members.collect())
}

fn named_items(value: &Value) -> Option<ValuesByKey<'_>> {
    let named = ValuesByKey::from_iter(elements(value).filter_map(|item| Some((item["name"].as_str()?, item))));
    (value.is_null() || value.as_array()?.len() == named.len()).then_some(named)
}

/// The JSON patch that turns `from` into `to`. Its tests make it fail if the fields have moved or changed since.
pub fn patch(from: &Value, to: &Value) -> Value {
    let mut operations = Vec::new();
    push_patch_operations("", from, to, &mut operations);
    operations.into()
}

fn push_patch_operations(pointer: &str, from: &Value, to: &Value, operations: &mut Vec<Value>) {
    let test = |pointer: &str, value: &Value| json!({"op": "test", "path": pointer, "value": value});
    let test_name = |at: &str, item: &Value| item.get("name").map(|name| test(&format!("{at}/name"), name));
    match (from, to) {
        _ if from == to => {}
        (Value::Null, _) => operations.push(json!({"op": "add", "path": pointer, "value": to})),
        (_, Value::Null) => operations.push(json!({"op": "remove", "path": pointer})),
        (Value::Object(old), Value::Object(new)) => {
            for key in BTreeSet::from_iter(old.keys().chain(new.keys())) {
                let at = format!("{pointer}/{}", key.replace('~', "~0").replace('/', "~1"));
                push_patch_operations(&at, &from[key], &to[key], operations);
            }
        }
        (Value::Array(old), Value::Array(new)) => {
            let common = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
            let (old, new) = (&old[..old.len() - common], &new[..new.len() - common]);
            // Surplus items are removed from the end, which keeps the positions of the others.
            for index in (0..new.len()).chain((new.len()..old.len()).rev()) {
                let [old, new] = [old, new].map(|items| items.get(index).unwrap_or(&Value::Null));
                let at = format!("{pointer}/{index}");
                operations.extend(test_name(&at, old).filter(|_| old != new));
                push_patch_operations(&at, old, new, operations);
            }
        }
        _ => {
            operations.extend((from.to_string().len() <= MAX_TESTED_BYTES).then(|| test(pointer, from)));
            operations.push(json!({"op": "replace", "path": pointer, "value": to}));
        }
    }
}
