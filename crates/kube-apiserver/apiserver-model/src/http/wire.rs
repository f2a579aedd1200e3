//! Protobuf encoding of single objects in responses.

use schema::{Gvk, Node, Schemas, Shape};
use serde_json::Value;

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The field number of `metadata` in a list message.
pub const METADATA: u32 = 1;

/// Encodes an object in its protobuf envelope. Returns `None` for a kind that has no protobuf message.
pub fn encode_object(value: &Value) -> Option<Vec<u8>> {
    let text = |field: &str| value.get(field).and_then(Value::as_str);
    let (version, kind) = (text("apiVersion")?, text("kind")?);
    Some(protobuf::wrap_in_envelope(version, kind, &encode_kind_message(value, version, kind)?))
}

fn encode_kind_message(value: &Value, version: &str, kind: &str) -> Option<Vec<u8>> {
    if kind == "PartialObjectMetadata" {
        return Some(protobuf::field(
            METADATA,
            &encode_with_schema(&value["metadata"], &schema_by_name(OBJECT_META)?)?,
        ));
    }
    let schemas = Schemas::builtin();
    let node = schemas.get(&Gvk::from_type(version, kind)).filter(|node| protobuf::has_message(node))?;
    encode_with_schema(value, node)
}

/// Encodes a value as the message that `node` describes, without an envelope.
pub fn encode_with_schema(value: &Value, node: &Node) -> Option<Vec<u8>> {
    protobuf::encode(value.to_string().as_bytes(), node).ok()
}

/// Looks up the schema of a type that is not a kind, by its OpenAPI definition name.
pub fn schema_by_name(definition: &str) -> Option<Node> {
    let definition = Schemas::builtin().definition(definition)?.clone();
    Some(Node { shape: Shape::Ref(definition), description: None })
}

/// Encodes `metadata` as the protobuf message of a `PartialObjectMetadata`.
pub fn partial_object_metadata(metadata: &[u8]) -> Vec<u8> {
    let node = schema_by_name(OBJECT_META).expect("it is built in");
    protobuf::field(METADATA, &protobuf::encode(metadata, &node).expect("it is a JSON object"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn raw(bytes: &[u8], kind: &str) -> Vec<u8> {
        let unknown = protobuf::envelope(bytes).expect("an envelope");
        assert_eq!(unknown.kind, kind);
        unknown.raw.to_vec()
    }

    #[test]
    fn metadata_alone_and_kinds_without_a_message() {
        let partial =
            json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": {"name": "a"}});
        assert_eq!(raw(&encode_object(&partial).expect("bytes"), "PartialObjectMetadata"), b"\x0a\x03\x0a\x01a");
        let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "code": 404});
        assert!(encode_object(&status).is_some());
        assert_eq!(encode_object(&json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": []})), None);
        assert_eq!(encode_object(&json!({})), None);
        assert_eq!(
            encode_object(&json!({"kind": "BoatList", "apiVersion": "x.io/v1", "metadata": {}, "items": []})),
            None
        );
    }
}
