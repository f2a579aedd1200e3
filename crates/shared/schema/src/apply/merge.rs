//! Merges an applied configuration into an object.
//!
//! Unlike upstream, a `[]` or `{}` that is applied to a custom resource is kept.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::path::Element;
use super::typed::{Structure, Type};
use crate::node::Node;

const MANAGED_FIELDS: &str = "managedFields";

/// Like [`merge`], but avoids copying `managedFields`.
pub(super) fn merge_without_managed_fields(live: &Value, config: &Value, node: &Node) -> Value {
    let root = Type::of(node).structure([Some(live), Some(config)]);
    let metadata = root.member_or_any("metadata").structure([live.get("metadata"), config.get("metadata")]);
    let parts = [live, config, &live["metadata"], &config["metadata"]].map(Value::as_object);
    let (Structure::Fields(_), Structure::Fields(_), [Some(old), Some(new), Some(old_metadata), Some(new_metadata)]) =
        (&root, &metadata, parts)
    else {
        return merge(live, config, node);
    };
    let mut object = merge_maps(old, new, &root, Some("metadata"));
    object
        .insert("metadata".to_owned(), merge_maps(old_metadata, new_metadata, &metadata, Some(MANAGED_FIELDS)).into());
    object.into()
}

pub(super) fn merge(live: &Value, config: &Value, node: &Node) -> Value {
    merged(Some(live), Some(config), Type::of(node)).unwrap_or(Value::Null)
}

fn merged(live: Option<&Value>, config: Option<&Value>, of: Type<'_>) -> Option<Value> {
    let (Some(old), Some(new)) = (live, config) else { return config.or(live).cloned() };
    let structure = of.structure([live, config]);
    match (&structure, old, new) {
        (Structure::Keyed(..) | Structure::Set, Value::Array(old), Value::Array(new))
            if !old.is_empty() || !new.is_empty() =>
        {
            Some(Value::Array(merge_lists(old, new, &structure)))
        }
        (Structure::Fields(_) | Structure::Map(_), Value::Object(old), Value::Object(new))
            if !old.is_empty() || !new.is_empty() =>
        {
            Some(Value::Object(merge_maps(old, new, &structure, None)))
        }
        // A null does not remove the members of a granular list or map.
        (Structure::Keyed(..) | Structure::Set, Value::Array(items), Value::Null) if !items.is_empty() => {
            Some(old.clone())
        }
        (Structure::Fields(_) | Structure::Map(_), Value::Object(members), Value::Null) if !members.is_empty() => {
            Some(old.clone())
        }
        _ => Some(new.clone()),
    }
}

fn merge_maps(
    old: &Map<String, Value>,
    new: &Map<String, Value>,
    structure: &Structure<'_>,
    except: Option<&str>,
) -> Map<String, Value> {
    let names = old
        .keys()
        .chain(new.keys().filter(|name| !old.contains_key(*name)))
        .filter(|name| Some(name.as_str()) != except);
    let members = names
        .filter_map(|name| Some((name.clone(), merged(old.get(name), new.get(name), structure.member_or_any(name))?)));
    members.collect()
}

/// Merges two lists. The configuration's items keep its order. Items that only the live object has keep their position
/// relative to the shared items.
fn merge_lists(old: &[Value], new: &[Value], structure: &Structure<'_>) -> Vec<Value> {
    let old: Vec<(Option<Element>, &Value)> = old.iter().map(|item| (structure.item(item).ok(), item)).collect();
    let new: Vec<(Element, &Value)> = new.iter().filter_map(|item| Some((structure.item(item).ok()?, item))).collect();
    let mut before: BTreeMap<&Element, Vec<&Value>> = BTreeMap::new();
    for (element, item) in old.iter().filter_map(|(element, item)| Some((element.as_ref()?, item))) {
        before.entry(element).or_default().push(item);
    }
    let wanted: BTreeSet<&Element> = new.iter().map(|(element, _)| element).collect();
    let shared: Vec<&Element> = new.iter().map(|(element, _)| element).filter(|e| before.contains_key(e)).collect();

    let mut out = Vec::with_capacity(old.len().max(new.len()));
    let (mut next_shared, mut done) = (shared.into_iter().peekable(), BTreeSet::new());
    let (mut at, mut rest) = (0, new.iter().peekable());
    while at < old.len() || rest.peek().is_some() {
        if let Some((element, item)) = old.get(at) {
            let Some(element) = element.as_ref().filter(|e| wanted.contains(e)) else {
                out.push((*item).clone());
                at += 1;
                continue;
            };
            // This item has already been written, or the configuration orders it after another one.
            if done.contains(element) || next_shared.peek().is_some_and(|next| *next != element) {
                at += 1;
                continue;
            }
        }
        let Some((element, item)) = rest.next() else { break };
        // If the live list has the key twice, the applied item replaces both instead of being merged.
        let live_item = before.get(element).filter(|items| items.len() == 1).map(|items| items[0]);
        out.extend(merged(live_item, Some(item), structure.items()));
        done.insert(element);
        next_shared.next_if(|next| *next == element);
    }
    out
}
