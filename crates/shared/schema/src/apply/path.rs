//! The elements of a field path, in their `FieldsV1` encoding and as error messages show them.
//!
//! Unlike upstream, `<` in a key is not escaped.

use std::fmt::{self, Write as _};

use serde_json::{Map, Value};

const FIELD: &str = "f:";

/// One path element in canonical encoding. `f:name` is a field, `k:{"name":"a"}` an item of a map-type list, `v:"a"` an
/// item of a set, and `i:0` an item by index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Element(String);

impl Element {
    pub fn field(name: &str) -> Self {
        Self(String::with_capacity(FIELD.len() + name.len()) + FIELD + name)
    }

    pub fn key<'a>(pairs: impl Iterator<Item = (&'a str, &'a Value)>) -> Self {
        let mut pairs: Vec<(&str, &Value)> = pairs.collect();
        pairs.sort_by_key(|(name, _)| *name);
        let mut text = String::with_capacity(48) + "k:{";
        for (at, (name, value)) in pairs.into_iter().enumerate() {
            text.push_str(if at > 0 { "," } else { "" });
            match value {
                Value::String(value) if needs_no_escapes(name) && needs_no_escapes(value) => {
                    text.extend(["\"", name, "\":\"", value, "\""])
                }
                _ => _ = write!(text, "{}:{}", Value::from(name), CanonicalScalar(value)),
            }
        }
        Self(text + "}")
    }

    pub fn value(value: &Value) -> Self {
        Self(format!("v:{}", CanonicalScalar(value)))
    }

    pub(super) fn index(at: usize) -> Self {
        Self(format!("i:{at}"))
    }

    /// Returns `None` if the element is malformed or of an unknown type.
    pub fn decode(encoded: &str) -> Option<Self> {
        let (prefix, rest) = encoded.split_at_checked(FIELD.len())?;
        match prefix {
            FIELD => Some(Self::canonical(encoded)),
            "k:" if is_plain_key(rest) => Some(Self::canonical(encoded)),
            "k:" => {
                let keys: Map<String, Value> = serde_json::from_str(rest).ok()?;
                Some(Self::key(keys.iter().map(|(k, v)| (k.as_str(), v))))
            }
            "v:" => Some(Self::value(&serde_json::from_str(rest).ok()?)),
            "i:" => rest.parse::<i64>().ok().map(|at| Self(format!("i:{at}"))),
            _ => None,
        }
    }

    /// Returns whether [`Self::decode`] accepts this text and leaves it unchanged.
    pub(super) fn is_canonical(encoded: &str) -> bool {
        encoded.starts_with(FIELD) || Self::decode(encoded).is_some_and(|step| step.0 == encoded)
    }

    /// Wraps text that is already canonical.
    pub(super) fn canonical(text: &str) -> Self {
        Self(text.to_owned())
    }

    pub(super) fn text(&self) -> &str {
        &self.0
    }

    pub(super) fn into_text(self) -> String {
        self.0
    }

    /// Returns the field name, or `None` for a list item.
    pub(super) fn field_name(&self) -> Option<&str> {
        self.0.strip_prefix(FIELD)
    }
}

/// Returns whether JSON writes this text without escapes.
fn needs_no_escapes(text: &str) -> bool {
    text.bytes().all(|byte| byte >= b' ' && byte != b'"' && byte != b'\\')
}

/// Recognizes the most common canonical key, `{"name":"text"}`.
fn is_plain_key(key: &str) -> bool {
    let pair = key.strip_prefix("{\"").and_then(|rest| rest.strip_suffix("\"}")?.split_once('"'));
    pair.is_some_and(|(name, rest)| needs_no_escapes(name) && rest.strip_prefix(":\"").is_some_and(needs_no_escapes))
}

/// Formats equal numbers identically: `1.0` becomes `1`.
struct CanonicalScalar<'a>(&'a Value);

impl fmt::Display for CanonicalScalar<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_f64() {
            Some(number) if self.0.is_f64() && number.fract() == 0.0 && number.abs() < 1e15 => write!(f, "{number:.0}"),
            _ => write!(f, "{}", self.0),
        }
    }
}

/// Formats the element as upstream's messages do: `.spec.containers[name="a"].image`.
impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.split_at(FIELD.len()) {
            (FIELD, name) => write!(f, ".{name}"),
            ("k:", keys) => {
                let keys: Map<String, Value> = serde_json::from_str(keys).unwrap_or_default();
                let pairs: Vec<String> = keys.iter().map(|(k, v)| format!("{k}={v}")).collect();
                write!(f, "[{}]", pairs.join(","))
            }
            ("v:", value) => write!(f, "[={value}]"),
            (_, at) => write!(f, "[{at}]"),
        }
    }
}

pub fn format_path(path: &[impl fmt::Display]) -> String {
    path.iter().map(|step| api::field::shortened(&step.to_string()).to_owned()).collect()
}
