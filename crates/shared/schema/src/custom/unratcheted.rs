//! The checks that an update must pass even where it changes nothing.

use api::ErrorList;
use api::field::Path;
use serde_json::Value;

use super::compiled::Subschema;
use super::{checks, embedded};

/// Checks `apiVersion` and `kind`. Conversion sets them, so the old object says nothing about their validity.
pub(super) fn check_type_meta(object: &Value, root: &Subschema) -> ErrorList {
    let mut errors = ErrorList::new();
    for name in ["apiVersion", "kind"] {
        if let Some((value, subschema)) = object.get(name).zip(root.properties.get(name)) {
            errors.extend(checks::check(value, None, subschema, name));
        }
    }
    errors
}

/// Checks the type and metadata of all embedded resources below `path`.
pub(super) fn check_embedded_resources(value: &Value, subschema: &Subschema, path: &str, errors: &mut ErrorList) {
    match (value, &subschema.items) {
        (Value::Object(members), _) => {
            if subschema.embedded && !path.is_empty() {
                errors.extend(embedded::check(value, &Path::new(path)));
            }
            for (name, member) in members.iter().filter(|(_, member)| member.is_object() || member.is_array()) {
                if let Some(of) = subschema.member(name) {
                    check_embedded_resources(member, of, &checks::join(path, name), errors);
                }
            }
        }
        (Value::Array(items), Some(of)) => {
            for (at, item) in items.iter().enumerate() {
                check_embedded_resources(item, of, &format!("{path}[{at}]"), errors);
            }
        }
        _ => {}
    }
}
