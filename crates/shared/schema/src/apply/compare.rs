//! Computes the paths that were added, modified and removed between two objects.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::path::Element;
use super::set::{Branch, FieldSet};
use super::typed::{Structure, Type};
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
type Diff = [Branch; 3];

/// Compares two values. `present` says whether each side counts as present, which it can even without a value.
fn visit(old: Option<&Value>, new: Option<&Value>, present: [bool; 2], of: Type<'_>) -> Diff {
    let zero = |value: Option<&Value>| is_empty(value) || value.is_some_and(|v| *v == "" || *v == 0 || *v == false);
    let is_implied = old.is_none() && zero(new) || new.is_none() && zero(old);
    if present == [true; 2] && (is_implied || is_empty(old) && is_empty(new)) {
        return Diff::default();
    }
    let structure = of.structure([old, new]);
    // An absent value also differs from an empty one.
    if matches!(structure, Structure::Leaf) || is_empty(old) && is_empty(new) {
        // In an untyped field, a map can replace another type or be replaced by one. Its members are then added or
        // removed too.
        let maps = [old, new].into_iter().filter(|value| value.is_some_and(Value::is_object));
        let map =
            maps.map(|value| of.structure([value, None])).find(|structure| matches!(structure, Structure::Map(_)));
        return mark_field(old, new, map.map(|structure| members(old, new, present, &structure)).unwrap_or_default());
    }
    let below = match structure {
        Structure::Keyed(..) | Structure::Set => diff_items(old, new, &structure),
        _ => members(old, new, present, &structure),
    };
    // A value that was added or removed entirely also contributes its own path.
    if present == [true; 2] { below } else { mark_field(old, new, below) }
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
fn mark_field(old: Option<&Value>, new: Option<&Value>, mut diff: Diff) -> Diff {
    let [added, modified, removed] = &mut diff;
    match (old, new) {
        (None, _) => added.member = true,
        (_, None) => removed.member = true,
        _ => modified.member = true,
    }
    diff
}

fn attach(diff: &mut Diff, step: impl Fn() -> Element, below: Diff) {
    for (parent, branch) in diff.iter_mut().zip(below).filter(|(_, branch)| !branch.is_empty()) {
        parent.below.insert_subtree(step(), branch);
    }
}

fn members(old: Option<&Value>, new: Option<&Value>, present: [bool; 2], structure: &Structure<'_>) -> Diff {
    let (none, mut diff) = (Map::new(), Diff::default());
    let [old, new] = [old, new].map(|value| value.and_then(Value::as_object).unwrap_or(&none));
    let kept = old.iter().map(|(name, before)| (name, Some(before), new.get(name)));
    let added = new.iter().filter(|(name, _)| !old.contains_key(*name)).map(|(name, after)| (name, None, Some(after)));
    for (name, before, after) in kept.chain(added).filter(|(_, before, after)| before != after) {
        let is_implied = present[0] && before.is_none() || present[1] && after.is_none();
        let always = is_implied && structure.is_always_present(name);
        let present = [before.is_some() || present[0] && always, after.is_some() || present[1] && always];
        attach(&mut diff, || Element::field(name), visit(before, after, present, structure.member_or_any(name)));
    }
    diff
}

fn diff_items(old: Option<&Value>, new: Option<&Value>, structure: &Structure<'_>) -> Diff {
    let (old, new, mut diff) = (by_element(old, structure), by_element(new, structure), Diff::default());
    for element in old.keys().chain(new.keys().filter(|e| !old.contains_key(*e))) {
        let all = [&old, &new].map(|items| items.get(element).map_or(&[][..], Vec::as_slice));
        let [before, after] = all.map(|items| items.first().copied());
        let below = match all {
            [one, other] if one == other => continue,
            [[] | [_], [] | [_]] => visit(before, after, [before.is_some(), after.is_some()], structure.items()),
            // Items with a duplicate key are compared as one value.
            _ => mark_field(before, after, Diff::default()),
        };
        attach(&mut diff, || element.clone(), below);
    }
    diff
}

type Items<'a> = BTreeMap<Element, Vec<&'a Value>>;

fn by_element<'a>(value: Option<&'a Value>, structure: &Structure<'_>) -> Items<'a> {
    let mut items = Items::new();
    for item in value.and_then(Value::as_array).into_iter().flatten() {
        if let Ok(element) = structure.item(item) {
            items.entry(element).or_default().push(item);
        }
    }
    items
}
