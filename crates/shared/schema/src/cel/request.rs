//! The type of `request` in admission's expressions: an AdmissionRequest without its uid and its objects.

use std::sync::LazyLock;

use serde_json::{Map, Value, json};

use crate::json_schema;
use crate::node::Node;

pub(super) static REQUEST: LazyLock<Node> = LazyLock::new(|| {
    let (kind, resource) = (object(&["group", "version", "kind"], []), object(&["group", "version", "resource"], []));
    let texts = json!({"type": "array", "items": {"type": "string"}});
    let extra = json!({"type": "object", "additionalProperties": texts});
    let request = object(
        &["subResource", "requestSubResource", "name", "namespace", "operation"],
        [
            ("kind", kind.clone()),
            ("requestKind", kind),
            ("resource", resource.clone()),
            ("requestResource", resource),
            ("userInfo", object(&["username", "uid"], [("groups", texts), ("extra", extra)])),
            ("dryRun", json!({"type": "boolean"})),
            ("options", json!({})),
        ],
    );
    json_schema::subschema_node(&serde_json::from_value(request).expect("it is a schema"))
});

fn object<const N: usize>(texts: &[&str], others: [(&str, Value); N]) -> Value {
    let fields = texts.iter().map(|name| (*name, json!({"type": "string"}))).chain(others);
    let properties: Map<_, _> = fields.map(|(name, schema)| (name.to_owned(), schema)).collect();
    json!({"type": "object", "properties": properties})
}
