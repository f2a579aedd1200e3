//! Converts JSON to CEL values of the types that the schema declares.

use std::sync::Arc;

use kube_cel::cel::Value as Cel;
use kube_cel::cel::objects::{Key, Map};
use serde_json::Value;

use super::compiled::{ListSemantics, Subschema};
use crate::cel::shapes::SchemaHints;
use crate::cel::standard::call_builtin;
use crate::cel::string_formats;
use crate::cel::{duration, values};

/// Without a schema, the types follow from the JSON.
pub(super) fn value(json: &Value, subschema: Option<&Subschema>, shapes: &mut SchemaHints) -> Cel {
    let Some(subschema) = subschema else { return values::from_json(json) };
    match json {
        Value::Object(members) => {
            // A field that is null is absent; a map's value is not.
            let present = members.iter().filter(|(name, of)| !of.is_null() || !subschema.properties.contains_key(name));
            let members =
                present.map(|(name, of)| (Key::from(name.as_str()), value(of, subschema.member(name), shapes)));
            let members = Map { map: Arc::new(members.collect()) };
            if !subschema.properties.is_empty() {
                shapes.mark_object(&members);
            }
            Cel::Map(members)
        }
        Value::Array(items) => {
            let items = items.iter().map(|item| value(item, subschema.items.as_deref(), shapes)).collect();
            match &subschema.list {
                ListSemantics::Atomic => Cel::List(Arc::new(items)),
                ListSemantics::Set => shapes.unordered_list(items, Arc::default()),
                ListSemantics::Map(keys) => shapes.unordered_list(items, keys.clone()),
            }
        }
        Value::Number(number) if *subschema.types == ["number"] => Cel::Float(number.as_f64().unwrap_or(f64::NAN)),
        Value::String(text) if *subschema.types == ["string"] => {
            convert_by_format(text, &subschema.checks.format).unwrap_or_else(|| values::from_json(json))
        }
        _ => values::from_json(json),
    }
}

/// Converts a string by its format. Returns `None` if it stays a string.
fn convert_by_format(text: &str, format: &str) -> Option<Cel> {
    match format {
        "byte" => string_formats::bytes(text).map(Cel::from),
        "date-time" => call_builtin("timestamp", text.replace(',', ".").into()).ok(),
        "date" => call_builtin("timestamp", format!("{text}T00:00:00Z").into()).ok(),
        "duration" => duration::value(duration::parse_openapi_duration(text)?).ok(),
        _ => None,
    }
}
