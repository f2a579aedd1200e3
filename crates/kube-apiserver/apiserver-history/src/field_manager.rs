//! Derives the field manager of a change from `managedFields`.
//!
//! There is none for an object without `managedFields`, or for scaling while no manager owns `replicas`.

use serde_json::Value;

/// Longer lists are not searched, because matching their items takes quadratic time.
const MAX_LIST_ITEMS: usize = 256;

fn entries(object: &Value) -> impl Iterator<Item = &Value> {
    object["metadata"]["managedFields"].as_array().into_iter().flatten()
}

/// Returns the newest entry that is not from a status write.
pub fn latest_entry(object: &Value) -> Option<&Value> {
    entries(object).filter(|entry| entry["subresource"] != "status").max_by_key(|entry| entry["time"].as_str())
}

/// Returns the manager of the [`latest_entry`] entry, unless another manager wrote in the same second.
///
/// Such entries are sorted by name, so their order does not show which write was last.
pub fn last_writer(object: &Value) -> Option<&str> {
    let last = latest_entry(object)?;
    let is_tied = |entry: &Value| {
        entry["subresource"] != "status" && entry["time"] == last["time"] && entry["manager"] != last["manager"]
    };
    last["manager"].as_str().filter(|_| !entries(object).any(is_tied))
}

/// Returns the manager that made an update. An update that only removes fields usually leaves no trace of it.
pub fn of_update<'a>(before: &Value, after: &'a Value) -> Option<&'a str> {
    let is_new = |entry: &&Value| {
        let identity = ["manager", "operation", "subresource", "time"];
        !entries(before).any(|old| identity.iter().all(|field| old[field] == entry[field]))
    };
    // Times are in seconds, so a second update by one manager may leave its entry unchanged.
    let owner = || entries(after).find(|entry| owns_change(&entry["fieldsV1"], before, after));
    entries(after).filter(is_new).max_by_key(|entry| entry["time"].as_str()).or_else(owner)?["manager"].as_str()
}

/// Returns whether a FieldsV1 set contains a field that was added or changed.
fn owns_change(fields: &Value, before: &Value, after: &Value) -> bool {
    let Some(fields) = fields.as_object().filter(|_| !after.is_null() && before != after) else { return false };
    if fields.is_empty() {
        // A manager that owns a map does not necessarily own the map's entries.
        return before.is_null() || !after.is_object();
    }
    fields.iter().any(|(path, children)| {
        owns_change(children, select_path_element(before, path), select_path_element(after, path))
    })
}

/// Returns the member or list item that a FieldsV1 path element names, or null.
fn select_path_element<'a>(value: &'a Value, element: &str) -> &'a Value {
    let Some((prefix, text)) = element.split_once(':') else { return &Value::Null };
    if prefix == "f" {
        return &value[text];
    }
    let wanted: Value = serde_json::from_str(text).unwrap_or_default();
    let matches = |item: &&Value| match &wanted {
        Value::Object(keys) => keys.iter().all(|(key, value)| item[key] == *value),
        scalar => *item == scalar,
    };
    let items = value.as_array().filter(|items| items.len() <= MAX_LIST_ITEMS);
    items.into_iter().flatten().find(matches).unwrap_or(&Value::Null)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_last_writer_is_unknown_after_two_wrote_in_one_second() {
        for (time, subresource, expected) in [("1", "", Some("bob")), ("2", "", None), ("2", "status", Some("bob"))] {
            let other = json!({"manager": "creator", "time": time, "subresource": subresource});
            let object = json!({"metadata": {"managedFields": [{"manager": "bob", "time": "2"}, other]}});
            assert_eq!(last_writer(&object), expected);
        }
    }

    #[test]
    fn updates_within_one_second_are_attributed_by_ownership() {
        let entry = |name: &str| json!({"manager": name, "time": "t", "fieldsV1": {"f:env": {format!(r#"k:{{"name":"{name}"}}"#): {"f:value": {}}}}});
        let object = |a: Option<i32>, b: i32| {
            let env = json!([{"name": "a", "value": a}, {"name": "b", "value": b}]);
            json!({"metadata": {"managedFields": [entry("a"), entry("b")]}, "env": env})
        };
        for (a, b, expected) in [(Some(2), 1, Some("a")), (Some(1), 2, Some("b")), (None, 1, None)] {
            assert_eq!(of_update(&object(Some(1), 1), &object(a, b)), expected);
        }
    }
}
