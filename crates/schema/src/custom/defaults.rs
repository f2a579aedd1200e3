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
    match value {
        Value::Object(members) => {
            let stays = |of: &Place| of.nullable || of.default.is_some();
            members.retain(|name, member| !member.is_null() || place.member(name).is_none_or(stays));
            each_member(members, place, drop_nulls);
        }
        Value::Array(items) => each_item(items, place, drop_nulls),
        _ => {}
    }
}

fn each_member(members: &mut Map<String, Value>, place: &Place, act: fn(&mut Value, &Place)) {
    for (name, member) in members {
        if let Some(of) = place.member(name) {
            act(member, of);
        }
    }
}

fn each_item(items: &mut [Value], place: &Place, act: fn(&mut Value, &Place)) {
    if let Some(of) = &place.items {
        items.iter_mut().for_each(|item| act(item, of));
    }
}
