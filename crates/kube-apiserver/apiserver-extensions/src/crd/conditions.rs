//! Merges the controller's conditions into a CRD that a client may have changed since the controller read it.

use serde_json::Value;

/// Applies the difference between the `seen` and the `planned` conditions to the `current` ones.
pub(super) fn merge(seen: &Value, planned: &Value, current: &Value) -> Value {
    let [seen, planned, current] = [seen, planned, current].map(|list| list.as_array().map_or(&[][..], Vec::as_slice));
    let position = |list: &[Value], condition: &Value| list.iter().position(|other| other["type"] == condition["type"]);
    let is_kept = |condition: &&Value| position(seen, condition).is_none() || position(planned, condition).is_some();
    let mut merged: Vec<Value> = current.iter().filter(is_kept).cloned().collect();
    for changed in planned.iter().filter(|condition| !seen.contains(condition)) {
        match position(&merged, changed) {
            Some(at) => merged[at] = changed.clone(),
            None => merged.push(changed.clone()),
        }
    }
    merged.into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn concurrent_changes_of_a_client_are_kept() {
        // Each word is the type and the status of a condition.
        let list = |text: &str| text.split(' ').map(|word| json!({"type": word[..1], "status": word[1..]})).collect();
        let [seen, planned, current, expected]: [Value; 4] =
            ["a0 b0 c0 d0", "a1 b0 c0 e0", "a0 b1 d0 f0", "a1 b1 f0 e0"].map(list);
        assert_eq!(merge(&seen, &planned, &current), expected);
        assert_eq!(merge(&Value::Null, &planned, &Value::Null), planned);
    }
}
