//! Removes a set of paths from an object.

use serde_json::{Map, Value};

use super::path::Element;
use super::set::{Branch, FieldSet, SubtreeRef};
use super::typed::{Structure, Type};
use crate::node::Node;

pub(super) fn remove(object: &Value, paths: &FieldSet, node: &Node) -> Value {
    without_paths(object, paths.root(), Type::of(node)).unwrap_or(Value::Object(Map::new()))
}

/// Returns the value without the paths, or `None` if nothing remains.
fn without_paths(value: &Value, paths: SubtreeRef<'_>, of: Type<'_>) -> Option<Value> {
    if paths.is_leaf() {
        return Some(value.clone());
    }
    let structure = of.structure([Some(value), None]);
    match (&structure, value) {
        // The paths were recorded before this value became atomic.
        (Structure::Leaf, Value::Array(_) | Value::Object(_)) => None,
        (Structure::Keyed(..) | Structure::Set, Value::Array(items)) => {
            let left = items.iter().filter_map(|item| {
                let branch = structure.item(item).ok().and_then(|element| paths.child(element.text()));
                prune_child(item, branch, structure.items(), Some(Value::Null))
            });
            non_empty(Value::Array(left.collect()))
        }
        (Structure::Fields(_) | Structure::Map(_), Value::Object(members)) => {
            let left = members.iter().filter_map(|(name, member)| {
                let branch = paths.child(Element::field(name).text());
                // An emptied struct stays, because a manager may own it. Otherwise its own path is in the set.
                let is_field = matches!(&structure, Structure::Fields(object) if object.field(name).is_some());
                let emptied = (is_field && member.is_object()).then(|| Map::new().into());
                Some((name.clone(), prune_child(member, branch, structure.member_or_any(name), emptied)?))
            });
            non_empty(Value::Object(left.collect()))
        }
        _ => Some(value.clone()),
    }
}

/// Prunes one member or item. If only its content is removed, it becomes `emptied`.
fn prune_child(value: &Value, branch: Option<SubtreeRef<'_>>, of: Type<'_>, emptied: Option<Value>) -> Option<Value> {
    match branch {
        None => Some(value.clone()),
        Some(branch) if branch.is_member() => None,
        Some(branch) => without_paths(value, branch, of).or(emptied),
    }
}

fn non_empty(value: Value) -> Option<Value> {
    let empty = match &value {
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        _ => false,
    };
    (!empty).then_some(value)
}

/// Adds every named parent field of a member to the set. Entries of maps and lists are not added.
pub(super) fn with_named_fields(set: &FieldSet, node: &Node) -> FieldSet {
    add_named_fields(set.root(), Type::of(node))
}

fn add_named_fields(paths: SubtreeRef<'_>, of: Type<'_>) -> FieldSet {
    let (structure, mut set) = (of.structure([None, None]), FieldSet::default());
    for (step, branch) in paths.children() {
        let step = Element::canonical(step);
        let (is_field, below) = match step.field_name() {
            Some(name) => {
                (matches!(&structure, Structure::Fields(o) if o.field(name).is_some()), structure.member_or_any(name))
            }
            None => (false, structure.items()),
        };
        set.insert_subtree(
            step,
            Branch { member: branch.is_member() || is_field, below: add_named_fields(branch, below) },
        );
    }
    set
}
