//! Defaults, and the nulls that stand in their way.

use serde_json::{Map, Value};

use super::metadata;
use super::place::Place;

/// No larger object can be stored. Each item of a list may get the same long default, and each item of that one more.
const MAX_FILLED_BYTES: usize = (3 << 20) / 2;
/// The least that a value counts for: `{"a":0}` is seven bytes as text and hundreds in memory.
const VALUE_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the schema defaults would add more than {MAX_FILLED_BYTES} bytes to the object")]
pub struct TooManyDefaults;

#[derive(Debug)]
pub(super) struct DefaultValue {
    pub value: Value,
    bytes: usize,
}

impl DefaultValue {
    pub fn new(value: &Value) -> Self {
        Self { value: value.clone(), bytes: value.to_string().len().max(VALUE_BYTES * count(value)) }
    }

    fn copy(&self, name: &str, room: &mut usize) -> Result<Value, TooManyDefaults> {
        *room = room.checked_sub(name.len() + self.bytes).ok_or(TooManyDefaults)?;
        Ok(self.value.clone())
    }
}

fn count(value: &Value) -> usize {
    match value {
        Value::Object(members) => 1 + members.values().map(count).sum::<usize>(),
        Value::Array(items) => 1 + items.iter().map(count).sum::<usize>(),
        _ => 1,
    }
}

pub(super) fn fill(object: &mut Value, root: &Place) -> Result<(), TooManyDefaults> {
    let mut room = MAX_FILLED_BYTES;
    fill_below(object, root, &mut room)
}

fn fill_within(value: &mut Value, place: &Place, room: &mut usize) -> Result<(), TooManyDefaults> {
    if let Some(default) = place.default.as_ref().filter(|_| value.is_null() && !place.nullable) {
        *value = default.copy("", room)?;
    }
    fill_below(value, place, room)?;
    // Defaults may have unknown metadata fields, which are pruned when they are used.
    if place.embedded
        && *room < MAX_FILLED_BYTES
        && let Some(metadata) = value.get_mut("metadata")
    {
        metadata::drop_malformed(metadata);
    }
    Ok(())
}

fn fill_below(value: &mut Value, place: &Place, room: &mut usize) -> Result<(), TooManyDefaults> {
    match (value, &place.items) {
        (Value::Object(members), _) => {
            for (name, of) in place.properties.iter() {
                if let Some(default) = of.default.as_ref().filter(|_| !members.contains_key(name)) {
                    members.insert(name.clone(), default.copy(name, room)?);
                }
            }
            let mut known = members.iter_mut().filter_map(|(name, member)| Some((member, place.member(name)?)));
            known.try_for_each(|(member, of)| fill_within(member, of, room))
        }
        (Value::Array(items), Some(of)) => items.iter_mut().try_for_each(|item| fill_within(item, of, room)),
        _ => Ok(()),
    }
}

/// A null that the schema does not allow, and has no default for, says nothing.
pub(super) fn drop_nulls(value: &mut Value, place: &Place) {
    drop_nulls_at(value, place, |_| true);
}

/// Only those that validation would not refuse.
pub(super) fn drop_untyped_nulls(value: &mut Value, place: &Place) {
    drop_nulls_at(value, place, |of| of.types.is_empty());
}

fn drop_nulls_at(value: &mut Value, place: &Place, chosen: fn(&Place) -> bool) {
    let below = |value: &mut Value, of: &Place| drop_nulls_at(value, of, chosen);
    match value {
        Value::Object(members) => {
            let stays = |of: &Place| of.nullable || of.default.is_some() || !chosen(of);
            members.retain(|name, member| !member.is_null() || place.member(name).is_none_or(stays));
            each_member(members, place, below);
        }
        Value::Array(items) => each_item(items, place, below),
        _ => {}
    }
}

fn each_member(members: &mut Map<String, Value>, place: &Place, act: impl Fn(&mut Value, &Place)) {
    for (name, member) in members {
        if let Some(of) = place.member(name) {
            act(member, of);
        }
    }
}

fn each_item(items: &mut [Value], place: &Place, act: impl Fn(&mut Value, &Place)) {
    if let Some(of) = &place.items {
        items.iter_mut().for_each(|item| act(item, of));
    }
}
