//! Removes the fields that the schema does not declare.

use api::field::Error;
use serde_json::Value;

use super::compiled::{AdditionalProperties, Subschema};
use super::{checks, embedded, metadata};

/// The limit of warnings about unknown fields.
const MAX_WARNINGS: usize = 100;

#[derive(Default)]
pub(super) struct Pruned {
    /// A warning for each field.
    pub unknown: Vec<String>,
    /// The warnings about embedded metadata, which upstream lists last.
    embedded: Vec<String>,
    /// An embedded resource's metadata that could not be decoded. Its malformed fields were dropped.
    pub malformed: Option<Error>,
}

pub(super) fn prune(object: &mut Value, root: &Subschema) -> Pruned {
    let mut pruned = Pruned::default();
    walk(object, Some(root), false, "", &mut pruned);
    pruned.unknown.sort();
    pruned.unknown.append(&mut pruned.embedded);
    pruned
}

/// Without a schema, all fields are unknown. `inherits_preserve` is set for an item of a list that preserves unknown
/// fields.
fn walk(value: &mut Value, subschema: Option<&Subschema>, inherits_preserve: bool, path: &str, pruned: &mut Pruned) {
    let preserves = inherits_preserve || subschema.is_some_and(|subschema| subschema.preserves);
    match value {
        Value::Object(members) => members.retain(|name, member| {
            let is_scalar = !member.is_object() && !member.is_array();
            if is_scalar && name != "metadata" && subschema.is_some_and(|subschema| subschema.member(name).is_some()) {
                return true;
            }
            let path = checks::join(path, name);
            let kept = should_keep_field(name, member, subschema, preserves, &path, pruned);
            if !kept && pruned.unknown.len() < MAX_WARNINGS {
                pruned.unknown.push(format!("unknown field {path:?}"));
            }
            kept
        }),
        Value::Array(items) => {
            // Without an item schema, the items inherit the list's `x-kubernetes-preserve-unknown-fields`.
            let of = subschema.and_then(|subschema| subschema.items.as_deref());
            if of.is_none() && preserves {
                return;
            }
            for (at, item) in items.iter_mut().enumerate() {
                walk(item, of, preserves, &format!("{path}[{at}]"), pruned);
            }
        }
        _ => {}
    }
}

fn should_keep_field(
    name: &str,
    member: &mut Value,
    subschema: Option<&Subschema>,
    preserves: bool,
    path: &str,
    pruned: &mut Pruned,
) -> bool {
    let Some(subschema) = subschema else { return false };
    if subschema.is_meta(name) {
        // The root object's metadata has already been decoded.
        if name == "metadata" && path != name {
            match embedded::decode(member, path) {
                Ok(unknown) => pruned.embedded.extend(unknown),
                Err(error) => {
                    pruned.malformed = Some(error);
                    metadata::drop_malformed(member);
                }
            }
        }
        return true;
    }
    if let Some(of) = subschema.member(name) {
        walk(member, Some(of), false, path, pruned);
        return true;
    }
    if matches!(subschema.others, AdditionalProperties::Any | AdditionalProperties::Forbidden) && !preserves {
        walk(member, None, false, path, pruned);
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
        let root = Subschema::root(&schema.expect("a schema"), &mut Default::default()).expect("a valid schema");
        let pruned = prune(&mut json!({"a": {"metadata": {"x": 1}}, "b": 1}), &root);
        assert_eq!(pruned.unknown, [r#"unknown field "b""#, r#"unknown field "a.metadata.x""#]);
    }
}
