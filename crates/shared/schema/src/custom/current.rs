//! Recognizes stored objects that need neither pruning nor defaulting.

use serde_json::Value;

use super::compiled::Subschema;

/// Returns false in case of doubt, such as for nulls and embedded resources.
pub(super) fn is_current(object: &Value, root: &Subschema) -> bool {
    check(object, root, false, true)
}

/// `is_unpruned` holds for the metadata of the object itself.
fn check(value: &Value, subschema: &Subschema, is_unpruned: bool, is_root: bool) -> bool {
    match value {
        Value::Null => false,
        Value::Array(items) => {
            subschema.items.as_ref().is_some_and(|of| items.iter().all(|item| check(item, of, false, false)))
        }
        Value::Object(members) => {
            let is_kept = |(name, member): (&String, &Value)| {
                let is_meta = is_root && subschema.is_meta(name);
                subschema
                    .member(name)
                    .map_or(is_meta || is_unpruned || subschema.preserves, |of| check(member, of, is_meta, false))
            };
            (is_root || !subschema.embedded)
                && subschema.properties.iter().all(|(name, of)| of.default.is_none() || members.contains_key(name))
                && members.iter().all(is_kept)
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::custom::Custom;
    use crate::node::Gvk;

    #[test]
    fn only_unchanged_objects_are_current() {
        let item =
            json!({"type": "object", "properties": {"a": {"type": "integer", "default": 1}, "b": {"type": "string"}}});
        let schema = json!({"type": "object", "properties": {
            "metadata": {"type": "object"},
            "list": {"type": "array", "items": item},
            "map": {"type": "object", "additionalProperties": item},
            "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": {"known": item}},
        }});
        let custom = Custom::new(Gvk::new("g", "v1", "K"), Some(&serde_json::from_value(schema).expect("a schema")))
            .expect("valid");
        let items =
            [json!({"a": 2}), json!({}), json!({"a": null}), json!({"a": 2, "b": null}), json!({"a": 2, "c": 1})];
        for item in items {
            for mut object in [
                json!({"list": [item]}),
                json!({"map": {"x": item}}),
                json!({"free": {"known": item}}),
                json!({"free": {"x": item}}),
                json!({"unknown": item}),
            ] {
                object["metadata"] = json!({"name": "a", "generation": 1});
                assert_eq!(
                    custom.is_pruned_and_defaulted(&object),
                    custom.prune_and_default(&object) == object,
                    "{object}"
                );
            }
        }
    }
}
