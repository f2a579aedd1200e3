//! Defaults, and the nulls that stand in their way.

use serde_json::{Map, Value};

use super::place::Place;

pub(super) fn fill(value: &mut Value, place: &Place) {
    if let Some(default) = place.default.as_ref().filter(|_| value.is_null() && !place.nullable) {
        value.clone_from(default);
    }
    match value {
        Value::Object(members) => {
            for (name, of) in &place.properties {
                if let Some(default) = of.default.as_ref().filter(|_| !members.contains_key(name)) {
                    members.insert(name.clone(), default.clone());
                }
            }
            each_member(members, place, fill);
        }
        Value::Array(items) => each_item(items, place, fill),
        _ => {}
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
