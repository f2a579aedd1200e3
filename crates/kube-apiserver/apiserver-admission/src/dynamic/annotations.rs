//! The JSON values of audit annotations. Keys are in upstream's order, because log queries match them as text.

use serde_json::{Map, Value, json};

fn object(fields: &[(&str, Value)]) -> String {
    let members = Vec::from_iter(fields.iter().map(|(key, value)| format!("\"{key}\":{value}")));
    format!("{{{}}}", members.join(","))
}

/// Records whether a webhook changed the object.
pub fn mutation(configuration: &str, webhook: &str, mutated: bool) -> String {
    object(&[("configuration", json!(configuration)), ("webhook", json!(webhook)), ("mutated", json!(mutated))])
}

pub fn patch(configuration: &str, webhook: &str, patch: &[Map<String, Value>]) -> String {
    object(&[
        ("configuration", json!(configuration)),
        ("webhook", json!(webhook)),
        ("patch", json!(patch)),
        ("patchType", json!("JSONPatch")),
    ])
}

pub fn validation_failure(message: &str, policy: &str, binding: &str, index: usize, actions: &[String]) -> String {
    object(&[
        ("message", json!(message)),
        ("policy", json!(policy)),
        ("binding", json!(binding)),
        ("expressionIndex", json!(index)),
        ("validationActions", json!(actions)),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_in_upstreams_order() {
        assert_eq!(mutation("c", "w", true), r#"{"configuration":"c","webhook":"w","mutated":true}"#);
        assert_eq!(patch("c", "w", &[]), r#"{"configuration":"c","webhook":"w","patch":[],"patchType":"JSONPatch"}"#);
        assert_eq!(
            validation_failure("\"", "p", "b", 1, &["Audit".to_owned()]),
            r#"{"message":"\"","policy":"p","binding":"b","expressionIndex":1,"validationActions":["Audit"]}"#
        );
    }
}
