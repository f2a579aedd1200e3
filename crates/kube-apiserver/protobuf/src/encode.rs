//! Encodes JSON text directly to the protobuf message of its kind, without building a tree of values.

use std::borrow::Cow;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use jiff::Timestamp;
use jiff::fmt::temporal::DateTimeParser;
use schema::{Node, Object, Scalar, Shape};
use serde_json::Number;
use skim::Token;

use crate::layout::Layout;
use crate::union::{self, SchemaUnion};
use crate::wire::{Error, Writer};

type Skim<'a> = skim::Skim<'a, Error>;

/// Returns whether the node's type has a protobuf message.
pub fn has_message(node: &Node) -> bool {
    !Layout::of(node).parts.is_empty()
}

/// Encodes an object as the message of its kind, without `apiVersion` and `kind`. Values of the wrong type are omitted.
/// `json` must be valid, because not every syntax error is detected.
pub fn encode(json: &[u8], node: &Node) -> Result<Vec<u8>, Error> {
    let mut out = Writer(Vec::with_capacity(json.len()));
    if let Some(object) = node.object() {
        encode_members(&mut Skim::new(json), Layout::of(node), object, &mut out)?;
    }
    Ok(out.0)
}

/// Writes each member of a JSON object as its protobuf field.
fn encode_members(json: &mut Skim<'_>, layout: &Layout, object: &Object, out: &mut Writer) -> Result<(), Error> {
    let (mut embedded, mut next) = (EmbeddedMessages::default(), 0);
    json.members(|json, name| {
        let Some((at, location)) = find_field_index(object, name, next).and_then(|at| Some((at, layout.location(at)?)))
        else {
            return json.skip().map(drop);
        };
        next = at + 1;
        let node = &object.fields[at].node;
        let field = Field { number: location.number, node, layout: location.layout(node), is_item: false };
        field.write(json, if location.embedded_in.is_empty() { out } else { embedded.writer(&location.embedded_in) })
    })?;
    embedded.finish(out);
    Ok(())
}

/// Returns the index of a field. Members are usually in field order, so the search starts at `likely`.
fn find_field_index(object: &Object, name: &[u8], likely: usize) -> Option<usize> {
    let (before, after) = object.fields.split_at(likely);
    let among = |fields: &[schema::Field]| fields.iter().position(|field| field.name.as_bytes() == name);
    among(after).map(|at| likely + at).or_else(|| among(before))
}

/// The messages of the structs that Go embeds, which are collected from members of the outer JSON object.
#[derive(Default)]
struct EmbeddedMessages<'a>(Vec<(&'a [u32], Writer)>);

impl<'a> EmbeddedMessages<'a> {
    fn writer(&mut self, embedded_in: &'a [u32]) -> &mut Writer {
        let at = self.0.iter().position(|(path, _)| *path == embedded_in).unwrap_or_else(|| {
            self.0.push((embedded_in, Writer(Vec::with_capacity(128))));
            self.0.len() - 1
        });
        &mut self.0[at].1
    }

    /// Writes each embedded message into the one around it, innermost first.
    fn finish(mut self, out: &mut Writer) {
        self.0.sort_by_key(|(path, _)| path.len());
        while let Some((path, inner)) = self.0.pop() {
            let around = self.0.iter_mut().rfind(|(outer, _)| path.starts_with(outer));
            let (depth, out) = around.map_or((0, &mut *out), |(outer, out)| (outer.len(), out));
            if !inner.0.is_empty() {
                write_nested(&path[depth..], &inner.0, out);
            }
        }
    }
}

fn write_nested(path: &[u32], message: &[u8], out: &mut Writer) {
    match path {
        [] => out.0.extend_from_slice(message),
        [number, inner @ ..] => out.message(*number, |out| write_nested(inner, message, out)),
    }
}

/// The protobuf field into which one JSON value is encoded.
#[derive(Clone, Copy)]
struct Field<'a> {
    number: u32,
    node: &'a Node,
    /// The layout of the value's message, or of its items if it is a list or a map.
    layout: &'a Layout,
    /// Whether the value is an item of a list or a map, rather than a member of an object.
    is_item: bool,
}

impl Field<'_> {
    fn write(self, json: &mut Skim<'_>, out: &mut Writer) -> Result<(), Error> {
        let shape = &self.node.resolve().shape;
        if matches!(shape, Shape::Any) {
            return self.write_untyped(json, out);
        }
        match (json.token()?, shape) {
            (Token::Text(text), Shape::Scalar(kind)) => self.write_text(*kind, &text, out),
            (Token::Number(number), Shape::Scalar(kind)) => self.write_number(*kind, &number, out),
            (Token::Bool(yes), Shape::Scalar(Scalar::Boolean)) => out.varint_field(self.number, u64::from(yes)),
            (Token::List, Shape::List(of)) => self.write_list(of, json, out)?,
            (Token::Object, Shape::Map(of)) => self.write_map(of, json, out)?,
            (Token::Object, Shape::Object(object)) => {
                out.message(self.number, |out| encode_members(json, self.layout, object, out))?;
            }
            (Token::List | Token::Object, _) => drop(json.skip()?),
            _ => {}
        }
        Ok(())
    }

    fn write_list(self, of: &Node, json: &mut Skim<'_>, out: &mut Writer) -> Result<(), Error> {
        let mut all = |number: u32, out: &mut Writer| {
            json.items(|json| Field { number, node: of, is_item: true, ..self }.write(json, out))
        };
        // A list inside a map or another list is wrapped in a message, as its field 1.
        if self.is_item { out.message(self.number, |out| all(1, out)) } else { all(self.number, out) }
    }

    fn write_map(self, of: &Node, json: &mut Skim<'_>, out: &mut Writer) -> Result<(), Error> {
        json.members(|json, key| {
            out.message(self.number, |out| {
                out.bytes(1, key);
                Field { number: 2, node: of, is_item: true, ..self }.write(json, out)
            })
        })
    }

    /// Encodes a value without a fixed type: raw JSON, or a union of two types.
    fn write_untyped(self, json: &mut Skim<'_>, out: &mut Writer) -> Result<(), Error> {
        let before = json.clone();
        let raw = json.skip()?;
        match SchemaUnion::of(self.node) {
            _ if raw == b"null" && !self.is_item => {}
            Some(union) => out.message(self.number, |out| encode_union(&union, raw.starts_with(b"{"), before, out))?,
            None if union::is_empty_struct(self.node) => out.field_header(self.number, 0),
            None => {
                let raw = escape_like_go(std::str::from_utf8(raw).map_err(|_| Error::Utf8)?);
                out.message(self.number, |out| out.bytes(1, raw.as_bytes()));
            }
        }
        Ok(())
    }

    fn write_text(self, kind: Scalar, text: &[u8], out: &mut Writer) {
        match kind {
            Scalar::String => out.bytes(self.number, text),
            Scalar::Bytes => out.bytes(self.number, &BASE64_STANDARD.decode(text).unwrap_or_default()),
            Scalar::IntOrString => out.message(self.number, |out| {
                out.varint_field(1, 1);
                out.bytes(3, text);
            }),
            Scalar::Quantity => out.message(self.number, |out| out.bytes(1, text)),
            Scalar::Time | Scalar::MicroTime => {
                if let Ok(time) = DateTimeParser::new().parse_timestamp(text) {
                    out.message(self.number, |out| write_time(time, kind == Scalar::MicroTime, out));
                }
            }
            Scalar::Boolean | Scalar::Int32 | Scalar::Int64 | Scalar::Double => {}
        }
    }

    fn write_number(self, kind: Scalar, n: &Number, out: &mut Writer) {
        match kind {
            Scalar::Int32 | Scalar::Int64 => {
                let n = n.as_i64().or_else(|| n.as_u64().map(u64::cast_signed)).unwrap_or_default();
                out.varint_field(self.number, n.cast_unsigned());
            }
            Scalar::Double => out.fixed64(self.number, n.as_f64().unwrap_or_default().to_bits()),
            Scalar::IntOrString => out.message(self.number, |out| {
                out.varint_field(1, 0);
                out.varint_field(2, n.as_i64().unwrap_or_default().cast_unsigned());
            }),
            Scalar::Quantity => out.message(self.number, |out| out.bytes(1, n.to_string().as_bytes())),
            Scalar::String | Scalar::Bytes | Scalar::Boolean | Scalar::Time | Scalar::MicroTime => {}
        }
    }
}

fn encode_union(union: &SchemaUnion, is_schema: bool, mut json: Skim<'_>, out: &mut Writer) -> Result<(), Error> {
    // A schema for `additionalProperties` also sets the `allows` flag.
    if is_schema && matches!(union.other.1.shape, Shape::Scalar(Scalar::Boolean)) {
        out.varint_field(union.other.0, 1);
    }
    let (number, node) = if is_schema { &union.schema } else { &union.other };
    Field { number: *number, node, layout: Layout::of_elements(node), is_item: false }.write(&mut json, out)
}

/// Escapes JSON as Go does. Upstream's controllers find their ControllerRevisions by comparing these bytes.
pub fn escape_like_go(json: &str) -> Cow<'_, str> {
    let mut json = Cow::from(json);
    // Without an early exit, this compiles to one pass of vector instructions.
    if !json.bytes().fold(false, |found, byte| found | matches!(byte, b'<' | b'>' | b'&' | 0xe2)) {
        return json;
    }
    for special in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
        if json.contains(special) {
            json = json.replace(special, &format!("\\u{:04x}", u32::from(special))).into();
        }
    }
    json
}

fn write_time(time: Timestamp, micro: bool, out: &mut Writer) {
    out.varint_field(1, time.as_second().cast_unsigned());
    if micro {
        out.varint_field(2, i64::from(time.subsec_nanosecond()).cast_unsigned());
    }
}

#[cfg(test)]
mod tests {
    use schema::Schemas;
    use serde_json::{Value, json};

    use super::*;
    use crate::decode::{UnknownEnvelope, decode, envelope};
    use crate::frame::wrap_in_envelope;

    /// Checks that an object survives a round trip.
    fn check((group, version, kind): (&str, &str, &str), object: &Value) {
        let schemas = Schemas::builtin();
        let node = schemas.kind(group, version, kind).expect("a kind");
        let raw = encode(object.to_string().as_bytes(), node).expect("JSON");
        assert_eq!(decode(&raw, node).map(Value::Object).as_ref(), Ok(object), "{kind}");
        let api_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
        let bytes = wrap_in_envelope(&api_version, kind, &raw);
        assert_eq!(envelope(&bytes), Ok(UnknownEnvelope { api_version: &api_version, kind, raw: &raw }));
    }

    #[test]
    fn a_pod() {
        let probe = json!({"httpGet": {"path": "/", "port": "http", "httpHeaders": [{"name": "a", "value": "b"}]},
            "periodSeconds": 3});
        check(
            ("", "v1", "Pod"),
            &json!({
                "metadata": {
                    "name": "a", "labels": {"k": "", "l": "v"}, "creationTimestamp": "2026-01-02T03:04:05Z",
                    "generation": 2, "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r",
                        "uid": "u", "controller": true, "blockOwnerDeletion": false}],
                    "managedFields": [{"manager": "m", "operation": "Update", "apiVersion": "v1",
                        "time": "2026-01-02T03:04:05Z", "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {"f:a": {}}}}],
                },
                "spec": {
                    "terminationGracePeriodSeconds": 0,
                    "volumes": [
                        {"name": "e", "emptyDir": {}},
                        {"name": "p", "projected": {"sources": [{"serviceAccountToken": {"path": "t",
                            "expirationSeconds": 3607}}], "defaultMode": 420}},
                        {"name": "s", "emptyDir": {"medium": "Memory", "sizeLimit": "1Gi"}},
                    ],
                    "containers": [{
                        "name": "c", "image": "i", "args": ["", "x"], "livenessProbe": probe,
                        "env": [{"name": "n", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k", "optional": false}}}],
                        "envFrom": [{"configMapRef": {"name": "cm"}, "prefix": "p"}],
                        "ports": [{"containerPort": 80, "protocol": "TCP"}],
                        "resources": {"limits": {"cpu": "100m", "memory": "1Gi"}},
                        "lifecycle": {"preStop": {"exec": {"command": ["sleep", "1"]}}},
                        "securityContext": {"runAsUser": 0, "privileged": false, "capabilities": {"drop": ["ALL"]}},
                    }],
                    "ephemeralContainers": [{"name": "d", "image": "i", "targetContainerName": "c"}],
                    "tolerations": [{"key": "k", "operator": "Exists", "tolerationSeconds": 0}],
                    "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
                        "nodeSelectorTerms": [{"matchExpressions": [{"key": "a", "operator": "In", "values": ["b"]}]}]}}},
                },
                "status": {
                    "phase": "Running", "podIPs": [{"ip": "10.0.0.1"}],
                    "containerStatuses": [{"name": "c", "ready": true, "restartCount": 0, "image": "i", "imageID": "x",
                        "state": {"terminated": {"exitCode": -1, "reason": "Error"}}, "lastState": {}}],
                },
            }),
        );
    }

    #[test]
    fn other_kinds() {
        check(
            ("apps", "v1", "Deployment"),
            &json!({"spec": {
                "replicas": 0, "selector": {"matchLabels": {"a": "b"}},
                "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": 1}},
                "template": {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c"}]}},
            }}),
        );
        check(("", "v1", "Secret"), &json!({"data": {"k": "aGk="}, "type": "Opaque", "immutable": false}));
        check(
            ("coordination.k8s.io", "v1", "Lease"),
            &json!({"spec": {"holderIdentity": "h", "leaseTransitions": 1, "renewTime": "2026-01-02T03:04:05.678901Z"}}),
        );
        check(
            ("", "v1", "Service"),
            &json!({"spec": {"clusterIP": "None", "ports": [{"port": 80, "targetPort": "http"}], "selector": {"a": "b"}},
                "status": {"loadBalancer": {"ingress": [{"ip": "1.2.3.4"}]}}}),
        );
        check(
            ("rbac.authorization.k8s.io", "v1", "Role"),
            &json!({"rules": [{"apiGroups": ["", "apps"], "resources": ["pods"], "verbs": ["get"]}]}),
        );
        check(
            ("authorization.k8s.io", "v1", "SubjectAccessReview"),
            &json!({"spec": {"user": "u", "extra": {"k": ["a", "b"]}}, "status": {"allowed": true}}),
        );
        // Structs embedded in embedded ones.
        let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resourceNames": ["n"],
            "resources": ["pods"], "scope": "*"});
        check(
            ("admissionregistration.k8s.io", "v1", "ValidatingAdmissionPolicy"),
            &json!({"spec": {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "true"}]}}),
        );
        check(("apps", "v1", "ControllerRevision"), &json!({"data": {"spec": {"a": [1, null, "x"]}}, "revision": 7}));
    }

    #[test]
    fn a_definition() {
        let text = json!({"type": "string", "enum": ["a", null], "default": "a", "minLength": 0});
        let schema = json!({"$ref": "r", "x-kubernetes-validations": [{"rule": "true"}], "properties": {
            "list": {"items": {"items": text}, "additionalItems": false}, "pair": {"items": [text, {}]},
            "map": {"additionalProperties": text}, "free": {"additionalProperties": true}, "number": {"maximum": 1.5},
        }, "dependencies": {"a": ["b"], "c": text}});
        let version = json!({"schema": {"openAPIV3Schema": schema}, "subresources": {"status": {}}});
        check(("apiextensions.k8s.io", "v1", "CustomResourceDefinition"), &json!({"spec": {"versions": [version]}}));
    }

    #[test]
    fn raw_json_is_escaped_as_in_go() {
        let node = Schemas::builtin().kind("apps", "v1", "ControllerRevision").expect("a kind");
        let message = encode(br#"{"data":["a && b >c"]}"#, node).expect("JSON");
        assert!(message.ends_with(br#"["a \u0026\u0026 b \u003ec"]"#));
    }

    #[test]
    fn what_does_not_fit_is_left_out() {
        let schemas = Schemas::builtin();
        let node = schemas.kind("", "v1", "ConfigMap").expect("a kind");
        let left = |json: &str| encode(json.as_bytes(), node).expect("JSON");
        assert_eq!(left(r#"{"data": 7, "immutable": "x", "other": {"a": [1]}, "metadata": [2]}"#), Vec::<u8>::new());
        assert!(encode(b"[]", node).is_err() && encode(b"{\"data\": {", node).is_err());
    }
}
