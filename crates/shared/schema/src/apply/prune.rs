//! Removes a set of paths from an object.

use serde_json::{Map, Value};

use super::path::Element;
use super::set::{Branch, FieldSet, Paths};
use super::typed::{Form, Type};
use crate::node::Node;

pub(super) fn remove(object: &Value, paths: &FieldSet, node: &Node) -> Value {
    without(object, paths.root(), Type::of(node)).unwrap_or(Value::Object(Map::new()))
}

/// Returns the value without the paths, or `None` if nothing remains.
fn without(value: &Value, paths: Paths<'_>, of: Type<'_>) -> Option<Value> {
    if paths.ends() {
        return Some(value.clone());
    }
    let form = of.form([Some(value), None]);
    match (&form, value) {
        // The paths were recorded before this value became atomic.
        (Form::Leaf, Value::Array(_) | Value::Object(_)) => None,
        (Form::Keyed(..) | Form::Set, Value::Array(items)) => {
            let left = items.iter().filter_map(|item| {
                let branch = form.item(item).ok().and_then(|element| paths.at(element.text()));
                kept(item, branch, form.items(), Some(Value::Null))
            });
            filled(Value::Array(left.collect()))
        }
        (Form::Fields(_) | Form::Map(_), Value::Object(members)) => {
            let left = members.iter().filter_map(|(name, member)| {
                let branch = paths.at(Element::field(name).text());
                // An emptied struct stays, because a manager may own it. Otherwise its own path is in the set.
                let is_field = matches!(&form, Form::Fields(object) if object.field(name).is_some());
                let emptied = (is_field && member.is_object()).then(|| Map::new().into());
                Some((name.clone(), kept(member, branch, form.member_or_any(name), emptied)?))
            });
            filled(Value::Object(left.collect()))
        }
        _ => Some(value.clone()),
    }
}

/// Prunes one member or item. If only its content is removed, it becomes `emptied`.
fn kept(value: &Value, branch: Option<Paths<'_>>, of: Type<'_>, emptied: Option<Value>) -> Option<Value> {
    match branch {
        None => Some(value.clone()),
        Some(branch) if branch.is_member() => None,
        Some(branch) => without(value, branch, of).or(emptied),
    }
}

fn filled(value: Value) -> Option<Value> {
    let empty = match &value {
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        _ => false,
    };
    (!empty).then_some(value)
}

/// Adds every named parent field of a member to the set. Entries of maps and lists are not added.
pub(super) fn with_named_fields(set: &FieldSet, node: &Node) -> FieldSet {
    named(set.root(), Type::of(node))
}

fn named(paths: Paths<'_>, of: Type<'_>) -> FieldSet {
    let (form, mut set) = (of.form([None, None]), FieldSet::default());
    for (step, branch) in paths.steps() {
        let step = Element::canonical(step);
        let (is_field, below) = match step.field_name() {
            Some(name) => (matches!(&form, Form::Fields(o) if o.field(name).is_some()), form.member_or_any(name)),
            None => (false, form.items()),
        };
        set.put(step, Branch { member: branch.is_member() || is_field, below: named(branch, below) });
    }
    set
}
