//! Applies defaults, and prunes nulls in fields that are not nullable.

use serde_json::Value;

use super::compiled::Subschema;
use super::metadata;

/// The size limit of a stored object. Defaults can multiply: each list item may get a long default, whose items get
/// further ones.
const MAX_FILLED_BYTES: usize = (3 << 20) / 2;
/// The minimum size charged for a value. `{"a":0}` is seven bytes as text, but hundreds in memory.
const VALUE_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the schema defaults would add more than {MAX_FILLED_BYTES} bytes to the object")]
pub struct TooManyDefaults;

#[derive(Debug)]
pub(super) struct DefaultValue {
    pub value: Value,
    bytes: usize,
}

impl DefaultValue {
    pub fn new(value: &Value) -> Self {
        Self { value: value.clone(), bytes: value.to_string().len().max(VALUE_BYTES * count_values(value)) }
    }

    fn copy(&self, name: &str, bytes_left: &mut usize) -> Result<Value, TooManyDefaults> {
        *bytes_left = bytes_left.checked_sub(name.len() + self.bytes).ok_or(TooManyDefaults)?;
        Ok(self.value.clone())
    }
}

fn count_values(value: &Value) -> usize {
    match value {
        Value::Object(members) => 1 + members.values().map(count_values).sum::<usize>(),
        Value::Array(items) => 1 + items.iter().map(count_values).sum::<usize>(),
        _ => 1,
    }
}

pub(super) fn apply_defaults(object: &mut Value, root: &Subschema) -> Result<(), TooManyDefaults> {
    let mut bytes_left = MAX_FILLED_BYTES;
    fill_below(object, root, &mut bytes_left)
}

fn fill_within(value: &mut Value, subschema: &Subschema, bytes_left: &mut usize) -> Result<(), TooManyDefaults> {
    if let Some(default) = subschema.default.as_ref().filter(|_| value.is_null() && !subschema.nullable) {
        *value = default.copy("", bytes_left)?;
    }
    fill_below(value, subschema, bytes_left)?;
    // Defaults may have unknown metadata fields, which are pruned when they are used.
    if subschema.embedded
        && *bytes_left < MAX_FILLED_BYTES
        && let Some(metadata) = value.get_mut("metadata")
    {
        metadata::drop_malformed(metadata);
    }
    Ok(())
}

fn fill_below(value: &mut Value, subschema: &Subschema, bytes_left: &mut usize) -> Result<(), TooManyDefaults> {
    match (value, &subschema.items) {
        (Value::Object(members), _) => {
            for (name, of) in subschema.properties.iter() {
                if let Some(default) = of.default.as_ref().filter(|_| !members.contains_key(name)) {
                    members.insert(name.clone(), default.copy(name, bytes_left)?);
                }
            }
            let mut known = members.iter_mut().filter_map(|(name, member)| Some((member, subschema.member(name)?)));
            known.try_for_each(|(member, of)| fill_within(member, of, bytes_left))
        }
        (Value::Array(items), Some(of)) => items.iter_mut().try_for_each(|item| fill_within(item, of, bytes_left)),
        _ => Ok(()),
    }
}

/// Removes nulls that the schema neither allows nor has a default for.
pub(super) fn drop_nulls(value: &mut Value, subschema: &Subschema) {
    drop_nulls_at(value, subschema, |_| true);
}

/// Removes only the nulls that validation would not reject.
pub(super) fn drop_untyped_nulls(value: &mut Value, subschema: &Subschema) {
    drop_nulls_at(value, subschema, |of| of.types.is_empty());
}

fn drop_nulls_at(value: &mut Value, subschema: &Subschema, chosen: fn(&Subschema) -> bool) {
    match (value, &subschema.items) {
        (Value::Object(members), _) => {
            let stays = |of: &Subschema| of.nullable || of.default.is_some() || !chosen(of);
            members.retain(|name, member| !member.is_null() || subschema.member(name).is_none_or(stays));
            for (name, member) in members {
                if let Some(of) = subschema.member(name) {
                    drop_nulls_at(member, of, chosen);
                }
            }
        }
        (Value::Array(items), Some(of)) => items.iter_mut().for_each(|item| drop_nulls_at(item, of, chosen)),
        _ => {}
    }
}
