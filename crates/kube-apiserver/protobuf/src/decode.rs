//! Decodes a protobuf envelope and its message to a JSON object.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use jiff::Timestamp;
use schema::{Node, Object, Scalar, Shape};
use serde_json::{Map, Value};

use crate::layout::{Layout, MessageField};
use crate::union::{self, SchemaUnion};
use crate::wire::{Error, Fields, WireValue, varint};

pub(crate) const PREFIX: &[u8] = b"k8s\0";
/// The same nesting limit as the JSON decoder's.
pub(crate) const MAX_DEPTH: usize = 128;

/// The contents of the `runtime.Unknown` envelope.
#[derive(Debug, PartialEq, Eq)]
pub struct UnknownEnvelope<'a> {
    pub api_version: &'a str,
    pub kind: &'a str,
    pub raw: &'a [u8],
}

/// Parses the `k8s\0` prefix and the `runtime.Unknown` envelope.
pub fn envelope(bytes: &[u8]) -> Result<UnknownEnvelope<'_>, Error> {
    let body = bytes.strip_prefix(PREFIX).ok_or(Error::Prefix)?;
    let mut unknown = UnknownEnvelope { api_version: "", kind: "", raw: &[] };
    for field in Fields(body) {
        match field? {
            (1, wire) => {
                for field in Fields(wire.bytes()?) {
                    match field? {
                        (1, wire) => unknown.api_version = wire.text()?,
                        (2, wire) => unknown.kind = wire.text()?,
                        _ => {}
                    }
                }
            }
            (2, wire) => unknown.raw = wire.bytes()?,
            _ => {}
        }
    }
    Ok(unknown)
}

/// Decodes the message `raw` with the schema `node`. The result has no `apiVersion` and `kind`.
pub fn decode(raw: &[u8], node: &Node) -> Result<Map<String, Value>, Error> {
    match decode_value(node, WireValue::Bytes(raw), 0)? {
        Some(Value::Object(object)) => Ok(object),
        _ => Ok(Map::new()),
    }
}

/// Decodes one value. Returns `None` for values that JSON omits, such as Go's zero time.
fn decode_value(node: &Node, wire: WireValue<'_>, depth: usize) -> Result<Option<Value>, Error> {
    if depth > MAX_DEPTH {
        return Err(Error::Depth);
    }
    match &node.resolve().shape {
        Shape::Scalar(kind) => decode_scalar(*kind, wire),
        Shape::Any if union::is_empty_struct(node) => Ok(Some(Value::Object(Map::new()))),
        Shape::Any => match SchemaUnion::of(node) {
            Some(union) => decode_union(&union, wire.bytes()?, depth),
            None => raw_json(wire.bytes()?),
        },
        Shape::Object(object) => {
            let mut out = Map::new();
            decode_fields(wire.bytes()?, Layout::of(node), object, &mut out, depth)?;
            Ok(Some(Value::Object(out)))
        }
        // A list nested in another value is wrapped in a message, as ExtraValue is.
        Shape::List(of) => {
            let mut items = Vec::new();
            for item in Fields(wire.bytes()?) {
                items.extend(decode_value(of, item?.1, depth + 1)?);
            }
            Ok(Some(Value::Array(items)))
        }
        Shape::Map(_) | Shape::Ref(_) => Err(Error::Mismatch),
    }
}

fn decode_fields(
    bytes: &[u8],
    layout: &Layout,
    object: &Object,
    out: &mut Map<String, Value>,
    depth: usize,
) -> Result<(), Error> {
    if depth > MAX_DEPTH {
        return Err(Error::Depth);
    }
    for field in Fields(bytes) {
        let (number, wire) = field?;
        match layout.field_by_number(number) {
            Some(MessageField::Member(at)) => member(&object.fields[*at], wire, out, depth)?,
            Some(MessageField::Embedded(layout)) => decode_fields(wire.bytes()?, layout, object, out, depth + 1)?,
            // Unknown field numbers are skipped.
            None => {}
        }
    }
    Ok(())
}

fn member(field: &schema::Field, wire: WireValue<'_>, out: &mut Map<String, Value>, depth: usize) -> Result<(), Error> {
    let name = &*field.name;
    match &field.node.resolve().shape {
        Shape::List(of) => {
            let list = out.entry(name).or_insert_with(|| Value::Array(Vec::new()));
            let Value::Array(list) = list else { return Err(Error::Mismatch) };
            match (wire, &of.resolve().shape) {
                (WireValue::Bytes(mut packed), Shape::Scalar(Scalar::Int32 | Scalar::Int64)) => {
                    while !packed.is_empty() {
                        list.push(varint(&mut packed)?.cast_signed().into());
                    }
                }
                // Empty list items are kept, as in `apiGroups: [""]`.
                _ => list.push(decode_element(of, wire, depth)?),
            }
        }
        Shape::Map(of) => {
            let map = out.entry(name).or_insert_with(|| Value::Object(Map::new()));
            let Value::Object(map) = map else { return Err(Error::Mismatch) };
            let (mut key, mut found) = ("", None);
            for part in Fields(wire.bytes()?) {
                match part? {
                    (1, wire) => key = wire.text()?,
                    (2, wire) => found = Some(decode_element(of, wire, depth)?),
                    _ => {}
                }
            }
            let absent = || if matches!(of.resolve().shape, Shape::Scalar(_)) { "".into() } else { Value::Null };
            map.insert(key.to_owned(), found.unwrap_or_else(absent));
        }
        _ => {
            // Go's protobuf encoder writes zero values that its JSON encoder omits.
            if let Some(value) =
                decode_value(&field.node, wire, depth + 1)?.filter(|value| !field.is_omitted_by_go(value))
            {
                out.insert(name.to_owned(), value);
            }
        }
    }
    Ok(())
}

/// Decodes one value of a list or map.
fn decode_element(of: &Node, wire: WireValue<'_>, depth: usize) -> Result<Value, Error> {
    Ok(decode_value(of, wire, depth + 1)?.unwrap_or(Value::Null))
}

fn decode_scalar(kind: Scalar, wire: WireValue<'_>) -> Result<Option<Value>, Error> {
    Ok(match kind {
        // Go accepts invalid UTF-8, and replaces it only when it writes JSON.
        Scalar::String => Some(String::from_utf8_lossy(wire.bytes()?).into()),
        Scalar::Bytes => Some(BASE64_STANDARD.encode(wire.bytes()?).into()),
        Scalar::Boolean => Some((wire.integer()? != 0).into()),
        Scalar::Int32 | Scalar::Int64 => Some(wire.integer()?.into()),
        Scalar::Double => match wire {
            WireValue::Fixed64(bits) => serde_json::Number::from_f64(f64::from_bits(bits)).map(Value::Number),
            _ => return Err(Error::Mismatch),
        },
        Scalar::IntOrString => int_or_string(wire.bytes()?)?,
        Scalar::Quantity => {
            let first = Fields(wire.bytes()?).next().transpose()?;
            Some(first.map_or(Ok("0"), |(_, wire)| wire.text())?.into())
        }
        Scalar::Time => decode_time(wire.bytes()?, false)?,
        Scalar::MicroTime => decode_time(wire.bytes()?, true)?,
    })
}

fn int_or_string(bytes: &[u8]) -> Result<Option<Value>, Error> {
    let (mut is_text, mut number, mut text) = (false, 0, "");
    for field in Fields(bytes) {
        match field? {
            (1, wire) => is_text = wire.integer()? == 1,
            (2, wire) => number = wire.integer()?,
            (3, wire) => text = wire.text()?,
            _ => {}
        }
    }
    Ok(if is_text { Some(text.into()) } else { Some(number.into()) })
}

/// An empty message is Go's zero time: null in JSON, and left out here.
fn decode_time(bytes: &[u8], micro: bool) -> Result<Option<Value>, Error> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let (mut seconds, mut nanos) = (0, 0);
    for field in Fields(bytes) {
        match field? {
            (1, wire) => seconds = wire.integer()?,
            (2, wire) => nanos = wire.integer()?,
            _ => {}
        }
    }
    if seconds < api::meta::MIN_RFC3339_SECOND + i64::from(nanos < 0) {
        return Err(Error::Overflow);
    }
    let nanos = i32::try_from(nanos).map_err(|_| Error::Overflow)?;
    let time = Timestamp::new(seconds, if micro { nanos } else { 0 }).map_err(|_| Error::Overflow)?;
    Ok(Some(if micro { api::meta::format_micro_time(time) } else { api::meta::format_time(time) }.into()))
}

/// Decodes a union: the schema if it is set, otherwise the other alternative.
fn decode_union(union: &SchemaUnion, bytes: &[u8], depth: usize) -> Result<Option<Value>, Error> {
    let (item, mut others) = (union.other.1.element(), Vec::new());
    for field in Fields(bytes) {
        let (number, wire) = field?;
        if number == union.schema.0 {
            return decode_value(&union.schema.1, wire, depth + 1);
        }
        if number == union.other.0 {
            others.push(decode_element(item.unwrap_or(&union.other.1), wire, depth)?);
        }
    }
    Ok(if item.is_some() && !others.is_empty() { Some(others.into()) } else { others.pop() })
}

/// Decodes a RawExtension or a similar type, which holds JSON in field 1.
fn raw_json(bytes: &[u8]) -> Result<Option<Value>, Error> {
    for field in Fields(bytes) {
        if let (1, wire) = field? {
            return serde_json::from_slice(wire.bytes()?).map(Some).map_err(|_| Error::Json);
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use schema::Schemas;
    use serde_json::json;

    use super::*;

    fn field(number: u8, body: &[u8]) -> Vec<u8> {
        let mut out = vec![number << 3 | 2, u8::try_from(body.len()).expect("short")];
        out.extend_from_slice(body);
        out
    }

    fn check(kind: &str, raw: &[u8], expected: Value) {
        let schemas = Schemas::builtin();
        let node = schemas.kind("", "v1", kind).expect("a kind");
        assert_eq!(decode(raw, node).map(Value::Object), Ok(expected));
    }

    #[test]
    fn an_envelope() {
        let unknown = [field(1, &[field(1, b"v1"), field(2, b"Pod")].concat()), field(2, b"raw")].concat();
        let bytes = [PREFIX, unknown.as_slice()].concat();
        assert_eq!(envelope(&bytes), Ok(UnknownEnvelope { api_version: "v1", kind: "Pod", raw: b"raw" }));
        assert_eq!(envelope(b"{}"), Err(Error::Prefix));
    }

    #[test]
    fn strings_maps_times_and_empty_values() {
        let label = field(11, &[field(1, b"k"), field(2, b"")].concat());
        let meta = [field(1, b"n"), field(2, b""), field(8, &[]), label].concat();
        check("ConfigMap", &field(1, &meta), json!({"metadata": {"name": "n", "labels": {"k": ""}}}));
        let meta = [field(1, b"n"), field(8, &[0x08, 0x01])].concat();
        check(
            "ConfigMap",
            &field(1, &meta),
            json!({"metadata": {"name": "n", "creationTimestamp": "1970-01-01T00:00:01Z"}}),
        );
        check("Secret", &field(2, &[field(1, b"k"), field(2, b"hi")].concat()), json!({"data": {"k": "aGk="}}));
    }

    #[test]
    fn embedded_structs_and_pointers_to_zero() {
        // spec.volumes[0] = {name, emptyDir: {}} and terminationGracePeriodSeconds 0
        let volume = [field(1, b"v"), field(2, &field(2, &[]))].concat();
        let spec = [field(1, &volume), vec![0x20, 0x00]].concat();
        let expected =
            json!({"spec": {"volumes": [{"name": "v", "emptyDir": {}}], "terminationGracePeriodSeconds": 0}});
        check("Pod", &field(2, &spec), expected);
        // spec.hostNetwork is not a pointer in Go, but spec.shareProcessNamespace is.
        check("Pod", &field(2, &[0x58, 0x00, 0xd8, 0x01, 0x00]), json!({"spec": {"shareProcessNamespace": false}}));
    }

    #[test]
    fn nonsense_is_refused() {
        let schemas = Schemas::builtin();
        let node = schemas.kind("", "v1", "Pod").expect("a kind");
        for raw in [&[0x0a, 0x05][..], &[0x0a, 0x02, 0x0a, 0x09], &[0x08, 0x01], &[0xff; 11]] {
            assert!(decode(raw, node).is_err(), "{raw:?}");
        }
    }

    #[test]
    fn an_empty_quantity_is_zero() {
        assert_eq!(decode_scalar(Scalar::Quantity, WireValue::Bytes(&[])), Ok(Some(json!("0"))));
    }

    #[test]
    fn a_struct_without_fields_is_decoded() {
        let node = Schemas::builtin().kind("scheduling.k8s.io", "v1alpha2", "PodGroup").expect("built in");
        // spec (2), schedulingPolicy (2), basic (1).
        let group = decode(b"\x12\x04\x12\x02\x0a\x00", node).expect("a message");
        assert_eq!(group["spec"], json!({"schedulingPolicy": {"basic": {}}}));
    }
}
