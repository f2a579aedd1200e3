//! Formats values for errors. Upstream validates internal types, whose JSON has Go's names for all fields, set or not:
//! `{"ip": "10.0.0.1"}` is shown as `{"IP":"10.0.0.1"}`. The names and their order are in `data/shown.txt`.

use std::collections::HashMap;
use std::sync::LazyLock;

use api::field::Kind;
use k8s_openapi::schemars::JsonSchema;
use schema::{Definition, Field, Schemas};
use serde::{Serialize, Serializer};
use serde_json::Value;

use super::{Error, Path, diff, json};
use crate::strategy::zero_values;

/// Larger values are shown as they were sent, because adding the unset fields makes a value many times longer.
const MAX_BYTES: usize = 32 << 10;

static GO_FIELD_NAMES: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
    let lines = include_str!("../../data/shown.txt").lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once(' ')).collect()
});

/// A value that knows the name of its type.
pub trait Show: Serialize + JsonSchema {}

impl<T: Serialize + JsonSchema> Show for T {}

pub fn invalid(path: &Path, value: &impl Show, detail: &str) -> Error {
    Error::invalid_json(path, &text(value), detail)
}

pub fn duplicate(path: &Path, value: &impl Show, detail: &str) -> Error {
    Error::with_json_value(Kind::Duplicate, path, &text(value), detail)
}

pub fn not_supported(path: &Path, value: &impl Show, supported: &[&str]) -> Error {
    Error::with_json_value(
        Kind::NotSupported,
        path,
        &text(value),
        &format!("supported values: \"{}\"", supported.join("\", \"")),
    )
}

pub fn forbidden_with_diff<T: Show>(path: &Path, why: &str, new: &T, old: &T) -> Error {
    Error::forbidden(path, &format!("{why}\n{}", diff::unified(&indented_json(old), &indented_json(new))))
}

fn text(value: &impl Show) -> String {
    serde_json::to_string(&OrderedJson::of(value)).unwrap_or_default()
}

fn indented_json(value: &impl Show) -> String {
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b" ");
    let mut out = serde_json::Serializer::with_formatter(Vec::new(), formatter);
    OrderedJson::of(value).serialize(&mut out).expect("keys are strings, and memory takes every write");
    String::from_utf8(out.into_inner()).unwrap_or_default()
}

enum OrderedJson {
    Plain(Value),
    List(Vec<OrderedJson>),
    Fields(Vec<(String, OrderedJson)>),
}

/// A JSON object and its schema.
type TypedObject<'a> = (&'a Value, &'a Definition);

impl OrderedJson {
    fn of<T: Show>(value: &T) -> Self {
        let (value, name) = (json(value), T::schema_name());
        // The schema name of an option or a list ends with that of its item.
        let definition = name.find("io.k8s.").and_then(|at| Schemas::builtin().definition(&name[at..]));
        if value.to_string().len() > MAX_BYTES {
            return Self::Plain(value);
        }
        Self::new(&value, definition.map(AsRef::as_ref), None)
    }

    fn new(value: &Value, of: Option<&Definition>, outer: Option<TypedObject<'_>>) -> Self {
        match (value, of) {
            (Value::Array(items), _) if items.is_empty() => Self::Plain(Value::Null),
            (Value::Array(items), _) => Self::List(items.iter().map(|item| Self::new(item, of, None)).collect()),
            (Value::Object(_), Some(of)) if !schema_fields(of).is_empty() => {
                Self::Fields(go_members((value, of), outer))
            }
            _ => Self::Plain(value.clone()),
        }
    }
}

impl Serialize for OrderedJson {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Plain(value) => value.serialize(out),
            Self::List(items) => out.collect_seq(items),
            Self::Fields(members) => out.collect_map(members.iter().map(|(name, member)| (name, member))),
        }
    }
}

fn schema_fields(of: &Definition) -> &[Field] {
    of.node().object().map_or(&[], |object| &object.fields)
}

fn go_field_names(of: &Definition) -> Vec<String> {
    match GO_FIELD_NAMES.get(of.short_name()) {
        Some(listed) => listed.split(' ').map(str::to_owned).collect(),
        None => schema_fields(of).iter().map(|field| field.name[..1].to_uppercase() + &field.name[1..]).collect(),
    }
}

/// Lists the fields under their Go names. Some come from `outer`: a pod's `hostNetwork` is in its security context.
fn go_members(own: TypedObject<'_>, outer: Option<TypedObject<'_>>) -> Vec<(String, OrderedJson)> {
    let mut found = Vec::new();
    for entry in go_field_names(own.1) {
        let (name, key) = entry.split_once('=').unwrap_or((&entry, &entry));
        let Some((field, value)) = find_member(own, key).or_else(|| find_member(outer?, key)) else { continue };
        let is_map = matches!(field.node.shape, schema::Shape::Map(_));
        let of = field.node.element().unwrap_or(&field.node).definition().filter(|_| !is_map);
        match OrderedJson::new(&value, of.map(AsRef::as_ref), Some(own)) {
            OrderedJson::Fields(inner) if name.is_empty() => found.extend(inner),
            _ if !name.starts_with(char::is_uppercase) && (value.is_null() || field.is_omitted_by_go(&value)) => {}
            shown => found.push((name.to_owned(), shown)),
        }
    }
    found
}

fn find_member<'a>((object, of): TypedObject<'a>, key: &str) -> Option<(&'a Field, Value)> {
    let field = schema_fields(of).iter().find(|field| field.name.eq_ignore_ascii_case(key))?;
    Some((field, object.get(&*field.name).cloned().unwrap_or_else(|| zero_values::zero(field))))
}
