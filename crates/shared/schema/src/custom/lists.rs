//! Checks that lists of type `set` and `map` have no duplicate items.

use std::collections::BTreeMap;

use api::ErrorList;
use api::field::{Error, Path};
use serde_json::{Map, Value};

use super::compiled::{ListSemantics, Subschema};

pub(super) fn check(value: &Value, subschema: &Subschema, path: &Path) -> ErrorList {
    let mut errors = ErrorList::new();
    match value {
        Value::Object(members) => {
            for (name, member) in members.iter().filter(|(_, member)| member.is_object() || member.is_array()) {
                if let Some(of) = subschema.member(name) {
                    errors.extend(check(member, of, &subschema.path_of(name, path)));
                }
            }
        }
        Value::Array(items) => {
            errors.extend(duplicate_errors(items, subschema, path));
            if let Some(of) = &subschema.items {
                items.iter().enumerate().for_each(|(i, item)| errors.extend(check(item, of, &path.index(i))));
            }
        }
        _ => {}
    }
    errors
}

/// Returns the value that identifies an item: its keys, or in a set the item itself.
pub(super) fn identity(item: &Value, list: &ListSemantics) -> Value {
    let ListSemantics::Map(keys) = list else { return item.clone() };
    let key = |name: &String| Some((name.clone(), item.get(name)?.clone()));
    Value::Object(keys.iter().filter_map(key).collect::<Map<_, _>>())
}

fn duplicate_errors(items: &[Value], subschema: &Subschema, path: &Path) -> ErrorList {
    if matches!(subschema.list, ListSemantics::Atomic) {
        return ErrorList::new();
    }
    let stray = items.iter().position(|item| !item.is_object() && !item.is_null());
    if let (ListSemantics::Map(_), Some(at)) = (&subschema.list, stray) {
        let why = "must be an object for an array of list-type map";
        return ErrorList::from_iter([Error::invalid(&path.index(at), items[at].clone(), why)]);
    }
    let (mut seen, mut errors) = (BTreeMap::new(), ErrorList::new());
    for (at, item) in items.iter().enumerate() {
        let found = identity(item, &subschema.list);
        // Each duplicate is reported once, at its first repetition.
        let count = seen.entry(found.to_string()).or_insert(0_usize);
        *count += 1;
        if *count == 2 {
            errors.push(Error::duplicate(&path.index(at), found));
        }
    }
    errors
}
