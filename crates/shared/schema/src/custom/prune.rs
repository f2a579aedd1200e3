//! Fields that the schema does not know are taken away.

use api::field::Error;
use serde_json::Value;

use super::place::{Others, Place};
use super::{checks, embedded, metadata};

/// Of unknown fields.
const MAX_TOLD: usize = 100;

#[derive(Default)]
pub(super) struct Taken {
    /// A warning for each field.
    pub unknown: Vec<String>,
    /// The warnings about embedded metadata, which upstream lists last.
    embedded: Vec<String>,
    /// An embedded resource's metadata that could not be decoded. Its malformed fields were dropped.
    pub malformed: Option<Error>,
}

pub(super) fn prune(object: &mut Value, root: &Place) -> Taken {
    let mut taken = Taken::default();
    walk(object, Some(root), false, "", &mut taken);
    taken.unknown.sort();
    taken.unknown.append(&mut taken.embedded);
    taken
}

/// Without a place nothing is known. `spared`: it is an item of a list that preserves unknown fields.
fn walk(value: &mut Value, place: Option<&Place>, spared: bool, path: &str, taken: &mut Taken) {
    let preserves = spared || place.is_some_and(|place| place.preserves);
    match value {
        Value::Object(members) => members.retain(|name, member| {
            let is_scalar = !member.is_object() && !member.is_array();
            if is_scalar && name != "metadata" && place.is_some_and(|place| place.member(name).is_some()) {
                return true;
            }
            let path = checks::join(path, name);
            let kept = keep(name, member, place, preserves, &path, taken);
            if !kept && taken.unknown.len() < MAX_TOLD {
                taken.unknown.push(format!("unknown field {path:?}"));
            }
            kept
        }),
        Value::Array(items) => {
            // Items of a list that nobody described are as free as the list itself.
            let of = place.and_then(|place| place.items.as_deref());
            if of.is_none() && preserves {
                return;
            }
            for (at, item) in items.iter_mut().enumerate() {
                walk(item, of, preserves, &format!("{path}[{at}]"), taken);
            }
        }
        _ => {}
    }
}

fn keep(name: &str, member: &mut Value, place: Option<&Place>, preserves: bool, path: &str, taken: &mut Taken) -> bool {
    let Some(place) = place else { return false };
    if place.is_meta(name) {
        // That of the whole object has been read already.
        if name == "metadata" && path != name {
            match embedded::decode(member, path) {
                Ok(unknown) => taken.embedded.extend(unknown),
                Err(error) => {
                    taken.malformed = Some(error);
                    metadata::drop_malformed(member);
                }
            }
        }
        return true;
    }
    if let Some(of) = place.member(name) {
        walk(member, Some(of), false, path, taken);
        return true;
    }
    if matches!(place.others, Others::Any | Others::Forbidden) && !preserves {
        walk(member, None, false, path, taken);
        return true;
    }
    preserves
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unknown_fields_of_embedded_metadata_are_listed_last() {
        let embedded = json!({"type": "object", "x-kubernetes-embedded-resource": true});
        let schema = serde_json::from_value(json!({"type": "object", "properties": {"a": embedded}}));
        let root = Place::root(&schema.expect("a schema")).expect("a valid schema");
        let taken = prune(&mut json!({"a": {"metadata": {"x": 1}}, "b": 1}), &root);
        assert_eq!(taken.unknown, [r#"unknown field "b""#, r#"unknown field "a.metadata.x""#]);
    }
}
