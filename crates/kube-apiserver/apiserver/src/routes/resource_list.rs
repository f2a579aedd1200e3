//! Encodes an `APIResourceList` in upstream's field order, because scripts search `kubectl get --raw` as text.

use serde::{Serialize, Serializer};
use serde_json::Value;

const LIST_FIELDS: &[&str] = &["kind", "apiVersion", "groupVersion", "resources"];
const RESOURCE_FIELDS: &[&str] =
    &["name", "singularName", "namespaced", "group", "version", "kind", "verbs", "shortNames", "categories"];

pub fn in_upstream_field_order(list: &Value) -> impl Serialize {
    OrderedFields { value: list, first: LIST_FIELDS }
}

struct OrderedFields<'a> {
    value: &'a Value,
    /// Fields that are not named here come last.
    first: &'static [&'static str],
}

impl Serialize for OrderedFields<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let nested = |value| OrderedFields { value, first: RESOURCE_FIELDS };
        match self.value {
            Value::Object(object) => {
                let mut fields = Vec::from_iter(object);
                fields.sort_by_key(|(name, _)| self.first.iter().take_while(|known| **known != name.as_str()).count());
                serializer.collect_map(fields.into_iter().map(|(name, value)| (name, nested(value))))
            }
            Value::Array(items) => serializer.collect_seq(items.iter().map(nested)),
            scalar => scalar.serialize(serializer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_in_upstreams_order() {
        let list = schema::discovery::resources(&api::table::Table::builtin(), "", "v1").expect("the core group");
        let text = serde_json::to_string(&in_upstream_field_order(&list)).expect("JSON");
        assert!(text.starts_with(r#"{"kind":"APIResourceList","#));
        assert!(text.contains(r#"{"name":"pods","singularName":"pod","namespaced":true,"kind":"Pod","verbs":["#));
        assert!(text.contains(r#""watch"],"shortNames":["po"],"categories":["all"],"storageVersionHash":"#));
        assert_eq!(serde_json::from_str::<Value>(&text).expect("JSON"), list);
    }
}
