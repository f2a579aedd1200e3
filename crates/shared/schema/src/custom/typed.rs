//! Values as rules see them: of the types that the schema gives them.

use std::sync::Arc;

use kube_cel::cel::Value as Cel;
use kube_cel::cel::objects::{Key, Map};
use serde_json::Value;

use super::formats;
use super::place::{List, Place};
use crate::cel::shapes::Shapes;
use crate::cel::standard::evaluators_own;
use crate::cel::{duration, values};

/// Without a place, values are what they look like.
pub(super) fn value(json: &Value, place: Option<&Place>, shapes: &mut Shapes) -> Cel {
    let Some(place) = place else { return values::from_json(json) };
    match json {
        Value::Object(members) => {
            // A field that is null is absent; a map's value is not.
            let present = members.iter().filter(|(name, of)| !of.is_null() || !place.properties.contains_key(name));
            let members = present.map(|(name, of)| (Key::from(name.as_str()), value(of, place.member(name), shapes)));
            let members = Map { map: Arc::new(members.collect()) };
            if !place.properties.is_empty() {
                shapes.mark_object(&members);
            }
            Cel::Map(members)
        }
        Value::Array(items) => {
            let items = items.iter().map(|item| value(item, place.items.as_deref(), shapes)).collect();
            match &place.list {
                List::Atomic => Cel::List(Arc::new(items)),
                List::Set => shapes.unordered(items, Arc::default()),
                List::Map(keys) => shapes.unordered(items, keys.clone()),
            }
        }
        Value::Number(number) if *place.types == ["number"] => Cel::Float(number.as_f64().unwrap_or(f64::NAN)),
        Value::String(text) if *place.types == ["string"] => {
            formatted(text, &place.checks.format).unwrap_or_else(|| values::from_json(json))
        }
        _ => values::from_json(json),
    }
}

/// `None`: it stays a text.
fn formatted(text: &str, format: &str) -> Option<Cel> {
    match format {
        "byte" => formats::bytes(text).map(Cel::from),
        "date-time" => evaluators_own("timestamp", text.replace(',', ".").into()).ok(),
        "date" => evaluators_own("timestamp", format!("{text}T00:00:00Z").into()).ok(),
        "duration" => duration::value(duration::lenient(text)?).ok(),
        _ => None,
    }
}
