//! Writes block-style YAML, which is how the OpenAPI v2 protobuf document carries untyped values.

use serde_json::Value;

/// Words that YAML 1.1 reads as booleans or null.
const KEYWORDS: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

pub(super) fn write(value: &Value) -> String {
    let mut out = String::new();
    block(value, 0, &mut out);
    out
}

/// Continues the current line, and indents all further lines by `indent`.
fn block(value: &Value, indent: usize, out: &mut String) {
    let margin = |at: usize| " ".repeat(if at == 0 { 0 } else { indent });
    match value {
        Value::Array(items) if is_nested(value) => {
            for (at, item) in items.iter().enumerate() {
                out.extend([&margin(at), "- "]);
                block(item, indent + 2, out);
            }
        }
        Value::Object(members) if is_nested(value) => {
            for (at, (name, member)) in members.iter().enumerate() {
                let gap = if is_nested(member) { format!("\n{}", " ".repeat(indent + 4)) } else { " ".to_owned() };
                out.extend([&margin(at), &string(name), ":", &gap]);
                block(member, indent + 4, out);
            }
        }
        Value::String(text) => out.extend([&string(text), "\n"]),
        scalar => out.extend([&scalar.to_string(), "\n"]),
    }
}

fn is_nested(value: &Value) -> bool {
    value.as_array().is_some_and(|all| !all.is_empty()) || value.as_object().is_some_and(|all| !all.is_empty())
}

/// Quotes all strings but simple words.
fn string(text: &str) -> String {
    let is_plain = text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "._/-".contains(letter))
        && !KEYWORDS.iter().any(|keyword| keyword.eq_ignore_ascii_case(text));
    if is_plain { text.to_owned() } else { Value::from(text).to_string() }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nested_values_are_blocks() {
        assert_eq!(
            write(&json!([{"fieldPath": "spec.a"}, {"fieldPath": "b"}])),
            "- fieldPath: spec.a\n- fieldPath: b\n"
        );
        let value = json!([{"a": ["No", "1", [1, {}]], "b": "", "y": "a: b"}]);
        assert_eq!(
            write(&value),
            "- a:\n      - \"No\"\n      - \"1\"\n      - - 1\n        - {}\n  b: \"\"\n  \"y\": \"a: b\"\n"
        );
    }
}
