//! A serde visitor that decodes any JSON and checks it against a schema.

use std::fmt::{self, Write as _};

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};

use super::scalar::{JsonScalar, ScalarError};
use super::{go, scalar};
use crate::node::{Field, Node, Object, Shape};

const MAX_FIELD_WARNINGS: usize = 100;
/// The length limit of a reported field's path.
const PATH_MAX: usize = 512;

/// Records a warning such as `unknown field "spec.foo"`.
pub(super) fn report(found: &mut Vec<String>, what: &str, path: &str, name: &str) {
    if found.len() >= MAX_FIELD_WARNINGS {
        return;
    }
    let dot = if path.is_empty() { "" } else { "." };
    // kubectl converts YAML to JSON, in which such indentation has become part of the key.
    let hint = if name.starts_with('\u{a0}') {
        " (indented with a non-breaking space, U+00A0; use ordinary spaces)"
    } else {
        ""
    };
    let text = format!("{what} field \"{path:.PATH_MAX$}{dot}{name}\"{hint}");
    if !found.contains(&text) {
        found.push(text);
    }
}

/// The errors so far, and the current position.
#[derive(Default)]
pub(super) struct State<'n> {
    /// Warnings such as `unknown field "spec.foo"`, in order and without duplicates.
    pub strict: Vec<String>,
    /// The error for the first value that does not match its type.
    pub type_error: Option<String>,
    /// The current path, such as `spec.containers[0].name`.
    path: String,
    /// The names of the fields only, and the struct that holds the last.
    fields: Vec<&'n str>,
    parent: Option<&'n Node>,
    /// The fields read so far, of all objects that are still open.
    seen: Vec<&'n Field>,
}

impl State<'_> {
    fn report(&mut self, what: &str, name: &str) {
        report(&mut self.strict, what, &self.path, name);
    }

    fn reject(&mut self, error: String) {
        self.type_error.get_or_insert(error);
    }

    fn mismatch(&mut self, found: &str, node: &Node) {
        let wanted = go::type_name(node);
        let error = if self.fields.is_empty() {
            format!("json: cannot unmarshal {found} into Go value of type {wanted}")
        } else {
            let path = self.fields.join(".");
            let parent = self.parent.and_then(Node::definition).map_or("", |definition| definition.short_name());
            format!("json: cannot unmarshal {found} into Go struct field {parent}.{path} of type {wanted}")
        };
        self.reject(error);
    }
}

/// Decodes one value. The result is `None` for a null or a rejected value.
pub(super) struct ValueDecoder<'s, 'n> {
    pub state: &'s mut State<'n>,
    pub node: &'n Node,
}

impl<'de> DeserializeSeed<'de> for ValueDecoder<'_, '_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<Value>, D::Error> {
        match self.node.resolve().shape {
            // Untyped values are kept unchanged, including nulls.
            Shape::Any => {
                let value: Value = serde::Deserialize::deserialize(deserializer)?;
                Ok(Some(value).filter(|v| !v.is_null()))
            }
            _ => deserializer.deserialize_any(self),
        }
    }
}

impl<'n> ValueDecoder<'_, 'n> {
    fn scalar(self, found: &JsonScalar<'_>) -> Option<Value> {
        let Shape::Scalar(wanted) = self.node.resolve().shape else {
            self.state.mismatch(found.go_name(), self.node);
            return None;
        };
        match scalar::read(wanted, found) {
            Ok(value) => return Some(value),
            Err(ScalarError::Mismatch(found)) => self.state.mismatch(&found, self.node),
            Err(ScalarError::Text(text)) => self.state.reject(text),
        }
        None
    }

    /// Decodes the value of the member `name`.
    fn child<'de, A: MapAccess<'de>>(
        &mut self,
        map: &mut A,
        name: &str,
        node: &'n Node,
    ) -> Result<Option<Value>, A::Error> {
        let length = self.state.path.len();
        if length > 0 {
            self.state.path.push('.');
        }
        self.state.path.push_str(name);
        let value = map.next_value_seed(ValueDecoder { state: self.state, node });
        self.state.path.truncate(length);
        value
    }

    fn object<'de, A: MapAccess<'de>>(mut self, object: &'n Object, mut map: A) -> Result<Value, A::Error> {
        let mut out = Map::new();
        let first = self.state.seen.len();
        while let Some(key) = map.next_key::<String>()? {
            let Some(field) = object.field(&key) else {
                if object.open {
                    out.insert(key, map.next_value()?);
                    continue;
                }
                self.state.report("unknown", &key);
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            if self.state.seen[first..].iter().any(|seen| std::ptr::eq(*seen, field)) {
                self.state.report("duplicate", &key);
            } else {
                self.state.seen.push(field);
            }
            let outer = self.state.parent.replace(self.node);
            self.state.fields.push(&field.name);
            let value = self.child(&mut map, &key, &field.node)?;
            self.state.fields.pop();
            self.state.parent = outer;
            match value.filter(|value| !field.is_omitted_by_go(value)) {
                Some(value) => out.insert(key, value),
                None => out.remove(&key),
            };
        }
        self.state.seen.truncate(first);
        Ok(Value::Object(out))
    }

    fn map<'de, A: MapAccess<'de>>(mut self, element: &'n Node, mut map: A) -> Result<Value, A::Error> {
        let mut out = Map::new();
        while let Some(key) = map.next_key::<String>()? {
            if out.contains_key(&key) {
                self.state.report("duplicate", &key);
            }
            let value = self.child(&mut map, &key, element)?;
            if let Some(value) = value.or_else(|| zero(element)) {
                out.insert(key, value);
            }
        }
        Ok(Value::Object(out))
    }
}

/// Returns the zero value that Go uses for a null in a list or map.
fn zero(node: &Node) -> Option<Value> {
    match &node.resolve().shape {
        Shape::Object(_) => Some(Value::Object(Map::new())),
        Shape::Scalar(scalar) => scalar::zero(*scalar),
        Shape::Any | Shape::List(_) | Shape::Map(_) | Shape::Ref(_) => None,
    }
}

impl<'de> Visitor<'de> for ValueDecoder<'_, '_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E>(self) -> Result<Option<Value>, E> {
        Ok(None)
    }

    fn visit_bool<E>(self, v: bool) -> Result<Option<Value>, E> {
        Ok(self.scalar(&JsonScalar::Bool(v)))
    }

    fn visit_i64<E>(self, v: i64) -> Result<Option<Value>, E> {
        Ok(self.scalar(&JsonScalar::Number(v.into())))
    }

    fn visit_u64<E>(self, v: u64) -> Result<Option<Value>, E> {
        Ok(self.scalar(&JsonScalar::Number(v.into())))
    }

    fn visit_f64<E>(self, v: f64) -> Result<Option<Value>, E> {
        // JSON numbers are always finite.
        Ok(Number::from_f64(v).and_then(|number| self.scalar(&JsonScalar::Number(number))))
    }

    fn visit_str<E>(self, v: &str) -> Result<Option<Value>, E> {
        Ok(self.scalar(&JsonScalar::String(v)))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Option<Value>, A::Error> {
        let ValueDecoder { state, node } = self;
        let Shape::List(element) = &node.resolve().shape else {
            reject_composite(state, node, "array");
            while seq.next_element::<IgnoredAny>()?.is_some() {}
            return Ok(None);
        };
        let mut items = Vec::new();
        let length = state.path.len();
        loop {
            let _ = write!(state.path, "[{}]", items.len());
            let item = seq.next_element_seed(ValueDecoder { state, node: element });
            state.path.truncate(length);
            match item? {
                Some(item) => items.push(item.or_else(|| zero(element)).unwrap_or(Value::Null)),
                None => return Ok(Some(Value::Array(items))),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Option<Value>, A::Error> {
        let node = self.node;
        match &node.resolve().shape {
            Shape::Object(object) => self.object(object, map).map(Some),
            Shape::Map(element) => self.map(element, map).map(Some),
            _ => {
                reject_composite(self.state, node, "object");
                while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                Ok(None)
            }
        }
    }
}

/// Rejects a list or object. Types with a custom decoder in Go have their own message.
fn reject_composite(state: &mut State<'_>, node: &Node, found: &str) {
    let Shape::Scalar(wanted) = node.resolve().shape else { return state.mismatch(found, node) };
    match scalar::read(wanted, &JsonScalar::Composite(found)) {
        Err(ScalarError::Text(text)) => state.reject(text),
        _ => state.mismatch(found, node),
    }
}
