//! Encodes a Pod from the table of tags alone, for the kubelet, which would otherwise link the schemas of all kinds.
//!
//! Most field types are inferred from the JSON. [`Type::of`] lists the rest, and a test checks it against the schemas.

use jiff::Timestamp;
use serde_json::{Map, Value};

use crate::tags::{self, Tag};
use crate::wire::Writer;

/// The structs that Go embeds in those of a pod. In JSON their fields belong to the outer object.
const EMBEDDED: [&str; 4] = ["ephemeralcontainercommon", "handler", "localobjectreference", "volumesource"];

/// The type of a field, or of the values in its list or map.
#[derive(Clone, Copy)]
enum Type {
    /// A string, an integer or a boolean.
    Plain,
    Message(&'static str),
    Time,
    Quantity,
    IntOrString,
}

impl Type {
    fn of(owner: &str, tag: &Tag) -> Self {
        const SELECTOR: &str = "apimachinery.pkg.apis.meta.v1.labelselector";
        match tag.name {
            _ if !tag.message.is_empty() => Self::Message(tag.message),
            "metadata" => Self::Message("apimachinery.pkg.apis.meta.v1.objectmeta"),
            "ownerreferences" => Self::Message("apimachinery.pkg.apis.meta.v1.ownerreference"),
            "labelselector" | "namespaceselector" | "selector" => Self::Message(SELECTOR),
            "matchexpressions" => Self::Message("apimachinery.pkg.apis.meta.v1.labelselectorrequirement"),
            "creationtimestamp" | "deletiontimestamp" | "finishedat" | "lastprobetime" | "lasttransitiontime"
            | "startedat" | "starttime" => Self::Time,
            "allocatedresources" | "divisor" | "limits" | "overhead" | "quantity" | "requests" | "resources"
            | "sizelimit" | "perpod" | "percontainer" => Self::Quantity,
            "port" if owner != "api.core.v1.grpcaction" => Self::IntOrString,
            _ => Self::Plain,
        }
    }
}

/// Returns the `v1.Pod` message of a pod in JSON, without an envelope and without managed fields.
pub fn encode_pod(pod: &Value) -> Vec<u8> {
    let mut out = Writer::default();
    if let Some(pod) = pod.as_object() {
        write_members("api.core.v1.pod", pod, &mut out);
    }
    out.0
}

fn write_members(message: &str, object: &Map<String, Value>, out: &mut Writer) {
    for (number, tag) in tags::fields_of(message).iter().filter(|(_, tag)| tag.name != "managedfields") {
        if EMBEDDED.contains(&tag.name) && !tag.message.is_empty() {
            out.message(*number, |out| write_members(tag.message, object, out));
        } else if let Some((_, value)) = object.iter().find(|(name, _)| name.eq_ignore_ascii_case(tag.name)) {
            write_field(*number, Type::of(message, tag), value, out);
        }
    }
}

fn write_field(number: u32, type_: Type, value: &Value, out: &mut Writer) {
    let integer = || value.as_i64().unwrap_or_default().cast_unsigned();
    match (type_, value) {
        (_, Value::Null) => {}
        (_, Value::Array(items)) => items.iter().for_each(|item| write_field(number, type_, item, out)),
        (Type::Message(name), Value::Object(object)) => out.message(number, |out| write_members(name, object, out)),
        (_, Value::Object(map)) => {
            for (key, value) in map {
                out.message(number, |out| {
                    out.bytes(1, key.as_bytes());
                    write_field(2, type_, value, out);
                });
            }
        }
        (Type::Time, Value::String(text)) => {
            if let Ok(time) = text.parse::<Timestamp>() {
                out.message(number, |out| out.varint_field(1, time.as_second().cast_unsigned()));
            }
        }
        (Type::Quantity, Value::String(text)) => out.message(number, |out| out.bytes(1, text.as_bytes())),
        (Type::IntOrString, Value::String(text)) => out.message(number, |out| {
            out.varint_field(1, 1);
            out.bytes(3, text.as_bytes());
        }),
        (Type::IntOrString, Value::Number(_)) => out.message(number, |out| out.varint_field(2, integer())),
        (_, Value::String(text)) => out.bytes(number, text.as_bytes()),
        (_, Value::Number(_)) => out.varint_field(number, integer()),
        (_, Value::Bool(is_true)) => out.varint_field(number, u64::from(*is_true)),
    }
}

#[cfg(test)]
mod tests {
    use schema::{Node, Scalar, Schemas, Shape};
    use serde_json::json;

    use super::*;
    use crate::decode::decode;
    use crate::encode::encode;

    /// Returns one value for each leaf of a type, in which only that leaf is set.
    fn samples(node: &Node) -> Vec<Value> {
        match &node.resolve().shape {
            Shape::Scalar(Scalar::String) => vec![json!("text")],
            Shape::Scalar(Scalar::Boolean) => vec![json!(true)],
            Shape::Scalar(Scalar::Int32 | Scalar::Int64) => vec![json!(-7)],
            Shape::Scalar(Scalar::IntOrString) => vec![json!(80), json!("http")],
            Shape::Scalar(Scalar::Quantity) => vec![json!("1Gi")],
            Shape::Scalar(Scalar::Time) => vec![json!("2026-01-02T03:04:05Z")],
            Shape::List(item) => samples(item).iter().map(|value| json!([value, value])).collect(),
            Shape::Map(item) => samples(item).iter().map(|value| json!({"a": value, "b": value})).collect(),
            Shape::Object(object) => {
                let fields = object.fields.iter().filter(|field| &*field.name != "managedFields");
                fields.flat_map(|it| samples(&it.node).into_iter().map(|value| json!({&*it.name: value}))).collect()
            }
            _ => panic!("pods have a field of a new type"),
        }
    }

    #[test]
    fn every_field_is_encoded_as_the_api_server_encodes_it() {
        let schemas = Schemas::builtin();
        let node = schemas.kind("", "v1", "Pod").expect("a kind");
        let differs = |pod: &&Value| {
            let expected = decode(&encode(pod.to_string().as_bytes(), node).expect("JSON"), node).expect("a pod");
            decode(&encode_pod(pod), node) != Ok(expected)
        };
        let all = samples(node);
        assert!(all.len() > 1000);
        assert_eq!(Vec::from_iter(all.iter().filter(differs).map(Value::to_string)), [""; 0]);
    }
}
