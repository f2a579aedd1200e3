//! Computes the paths that were added, modified and removed between two objects.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::path::Element;
use super::set::{Branch, FieldSet};
use super::typed::{Form, Type};
use crate::node::Node;

#[derive(Clone, Debug, Default)]
pub(super) struct Comparison {
    pub added: FieldSet,
    pub modified: FieldSet,
    pub removed: FieldSet,
}

impl Comparison {
    pub fn of(old: &Value, new: &Value, node: &Node) -> Self {
        let [added, modified, removed] = visit(Some(old), Some(new), [true; 2], Type::of(node)).map(|root| root.below);
        Self { added, modified, removed }
    }

    /// Removes the paths that no manager may own.
    pub fn without(mut self, ignored: &FieldSet) -> Self {
        for set in [&mut self.added, &mut self.modified, &mut self.removed] {
            set.remove_below(ignored);
        }
        self
    }

    pub fn is_same(&self) -> bool {
        self.added.is_empty() && self.modified.is_empty() && self.removed.is_empty()
    }
}

/// The added, modified and removed paths at and below one field.
type Found = [Branch; 3];

/// Compares two values. `there` says whether each side counts as present, which it can even without a value.
fn visit(old: Option<&Value>, new: Option<&Value>, there: [bool; 2], of: Type<'_>) -> Found {
    let zero = |value: Option<&Value>| is_empty(value) || value.is_some_and(|v| *v == "" || *v == 0 || *v == false);
    let is_implied = old.is_none() && zero(new) || new.is_none() && zero(old);
    if there == [true; 2] && (is_implied || is_empty(old) && is_empty(new)) {
        return Found::default();
    }
    let form = of.form([old, new]);
    // An absent value also differs from an empty one.
    if matches!(form, Form::Leaf) || is_empty(old) && is_empty(new) {
        // In an untyped field, a map can replace another type or be replaced by one. Its members are then added or
        // removed too.
        let alone = [old, new].into_iter().filter(|value| value.is_some_and(Value::is_object));
        let map = alone.map(|value| of.form([value, None])).find(|form| matches!(form, Form::Map(_)));
        return whole(old, new, map.map(|form| members(old, new, there, &form)).unwrap_or_default());
    }
    let below = match form {
        Form::Keyed(..) | Form::Set => items(old, new, &form),
        _ => members(old, new, there, &form),
    };
    // A value that was added or removed entirely also contributes its own path.
    if there == [true; 2] { below } else { whole(old, new, below) }
}

fn is_empty(value: Option<&Value>) -> bool {
    match value {
        None | Some(Value::Null) => true,
        Some(Value::Array(items)) => items.is_empty(),
        Some(Value::Object(members)) => members.is_empty(),
        Some(_) => false,
    }
}

/// Marks the field itself as added, removed or modified.
fn whole(old: Option<&Value>, new: Option<&Value>, mut found: Found) -> Found {
    let [added, modified, removed] = &mut found;
    match (old, new) {
        (None, _) => added.member = true,
        (_, None) => removed.member = true,
        _ => modified.member = true,
    }
    found
}

fn attach(found: &mut Found, step: impl Fn() -> Element, below: Found) {
    for (parent, branch) in found.iter_mut().zip(below).filter(|(_, branch)| !branch.is_empty()) {
        parent.below.put(step(), branch);
    }
}

fn members(old: Option<&Value>, new: Option<&Value>, there: [bool; 2], form: &Form<'_>) -> Found {
    let (none, mut found) = (Map::new(), Found::default());
    let [old, new] = [old, new].map(|value| value.and_then(Value::as_object).unwrap_or(&none));
    let kept = old.iter().map(|(name, before)| (name, Some(before), new.get(name)));
    let added = new.iter().filter(|(name, _)| !old.contains_key(*name)).map(|(name, after)| (name, None, Some(after)));
    for (name, before, after) in kept.chain(added).filter(|(_, before, after)| before != after) {
        let is_implied = there[0] && before.is_none() || there[1] && after.is_none();
        let always = is_implied && form.always_has(name);
        let there = [before.is_some() || there[0] && always, after.is_some() || there[1] && always];
        attach(&mut found, || Element::field(name), visit(before, after, there, form.member_or_any(name)));
    }
    found
}

fn items(old: Option<&Value>, new: Option<&Value>, form: &Form<'_>) -> Found {
    let (old, new, mut found) = (by_element(old, form), by_element(new, form), Found::default());
    for element in old.keys().chain(new.keys().filter(|e| !old.contains_key(*e))) {
        let all = [&old, &new].map(|items| items.get(element).map_or(&[][..], Vec::as_slice));
        let [before, after] = all.map(|items| items.first().copied());
        let below = match all {
            [one, other] if one == other => continue,
            [[] | [_], [] | [_]] => visit(before, after, [before.is_some(), after.is_some()], form.items()),
            // Items with a duplicate key are compared as one value.
            _ => whole(before, after, Found::default()),
        };
        attach(&mut found, || element.clone(), below);
    }
    found
}

type Items<'a> = BTreeMap<Element, Vec<&'a Value>>;

fn by_element<'a>(value: Option<&'a Value>, form: &Form<'_>) -> Items<'a> {
    let mut items = Items::new();
    for item in value.and_then(Value::as_array).into_iter().flatten() {
        if let Ok(element) = form.item(item) {
            items.entry(element).or_default().push(item);
        }
    }
    items
}
