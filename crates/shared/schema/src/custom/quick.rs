//! Decides whether validating an object is certain to be quick.

use serde_json::Value;

use super::compiled::{AdditionalProperties, Subschema};

/// The limit on an object's keys and strings, with [`VALUE_BYTES`] added for each value.
const MAX_OBJECT_BYTES: usize = 8 << 10;
const VALUE_BYTES: usize = 16;
/// The limit on the subschemas of `allOf`, `anyOf`, `oneOf` and `not` in a whole schema.
const MAX_BRANCHES: usize = 256;
const MAX_CHECKS_PER_SUBSCHEMA: usize = 256;

/// Whether an object is small. Validation does not read `managedFields`.
pub(super) fn is_small(object: &Value) -> bool {
    size(object) <= MAX_OBJECT_BYTES + size(&object["metadata"]["managedFields"])
}

fn size(value: &Value) -> usize {
    VALUE_BYTES
        + match value {
            Value::String(text) => text.len(),
            Value::Array(items) => items.iter().map(size).sum(),
            Value::Object(members) => members.iter().map(|(name, member)| name.len() + size(member)).sum(),
            _ => 0,
        }
}

/// Whether a schema's checks take little time for each value. CEL rules have their own budget.
pub(super) fn is_simple(root: &Subschema) -> bool {
    let (mut subschemas, mut branches) = (vec![root], 0);
    while let Some(subschema) = subschemas.pop() {
        let (checks, before) = (&subschema.checks, subschemas.len());
        subschemas
            .extend(checks.all_of.iter().chain(&checks.any_of).chain(&checks.one_of).chain(checks.not.as_deref()));
        branches += subschemas.len() - before;
        if branches > MAX_BRANCHES
            || checks.allowed.len() + checks.required.len() + subschema.rules.len() > MAX_CHECKS_PER_SUBSCHEMA
            || checks.pattern.as_ref().is_some_and(|pattern| !pattern.is_small())
        {
            return false;
        }
        subschemas.extend(subschema.properties.values().chain(subschema.items.as_deref()));
        if let AdditionalProperties::Of(others) = &subschema.others {
            subschemas.push(others);
        }
    }
    true
}
