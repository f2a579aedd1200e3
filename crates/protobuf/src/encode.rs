//! From the text of a JSON object to the message of its kind, with no tree of values in between.

use std::borrow::Cow;
use std::fmt;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use jiff::Timestamp;
use schema::{Node, Object, Scalar, Shape};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Number;

use crate::form::{Form, Place};
use crate::union::{self, Union};
use crate::wire::Writer;

/// Whether there is a message for what the node models.
pub fn has_form(node: &Node) -> bool {
    !Form::of(node).parts.is_empty()
}

/// The object as the message of its kind, without `apiVersion` and `kind`. What does not fit its type is left out.
pub fn encode(json: &[u8], node: &Node) -> Result<Vec<u8>, serde_json::Error> {
    let mut out = Writer(Vec::with_capacity(json.len()));
    if let Some(object) = node.object() {
        let members = Members { form: Form::of(node), object, out: &mut out };
        serde_json::Deserializer::from_slice(json).deserialize_map(members)?;
    }
    Ok(out.0)
}

/// The members of an object, each written as its field.
struct Members<'a> {
    form: &'a Form,
    object: &'a Object,
    out: &'a mut Writer,
}

impl<'de> Visitor<'de> for Members<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        // Go embeds these structs: their messages are gathered from members of this object.
        let mut embedded: Vec<(&[u32], Writer)> = Vec::new();
        while let Some(at) = members.next_key_seed(Known(self.object))? {
            let Some((at, Place { within, number })) = at.and_then(|at| Some((at, self.form.place(at)?))) else {
                members.next_value::<IgnoredAny>()?;
                continue;
            };
            let out = if within.is_empty() {
                &mut *self.out
            } else {
                let known = embedded.iter().position(|(path, _)| *path == &**within);
                let index = known.unwrap_or_else(|| {
                    embedded.push((within, Writer::default()));
                    embedded.len() - 1
                });
                &mut embedded[index].1
            };
            let node = &self.object.fields[at].node;
            members.next_value_seed(Field { number: *number, node, out, is_item: false })?;
        }
        // Innermost first, each into the one around it.
        embedded.sort_by_key(|(path, _)| path.len());
        while let Some((path, inner)) = embedded.pop() {
            let around = embedded.iter_mut().rfind(|(outer, _)| path.starts_with(outer));
            let (depth, out) = around.map_or((0, &mut *self.out), |(outer, out)| (outer.len(), out));
            if !inner.0.is_empty() {
                out.0.extend(
                    path[depth..].iter().rev().fold(inner.0, |message, number| crate::frame::field(*number, &message)),
                );
            }
        }
        Ok(())
    }
}

/// The name of a member, as the place of its field; nothing for one that the object does not have.
struct Known<'a>(&'a Object);

impl<'de> DeserializeSeed<'de> for Known<'_> {
    type Value = Option<usize>;

    fn deserialize<D: Deserializer<'de>>(self, name: D) -> Result<Self::Value, D::Error> {
        name.deserialize_str(self)
    }
}

impl Visitor<'_> for Known<'_> {
    type Value = Option<usize>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        Ok(self.0.fields.binary_search_by(|field| (*field.name).cmp(name)).ok())
    }
}

/// One value in one field.
struct Field<'a> {
    number: u32,
    node: &'a Node,
    out: &'a mut Writer,
    /// In a list or a map, not a member of an object.
    is_item: bool,
}

impl<'de> DeserializeSeed<'de> for Field<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        if !matches!(self.node.resolve().shape, Shape::Any) {
            return json.deserialize_any(self);
        }
        let mut text = Vec::with_capacity(512);
        serde_transcode::transcode(json, &mut serde_json::Serializer::new(&mut text)).map_err(Error::custom)?;
        let raw = std::str::from_utf8(&text).map_err(Error::custom)?;
        match Union::of(self.node) {
            _ if raw == "null" && !self.is_item => {}
            Some(union) => self.out.message(self.number, |out| alternative(&union, raw, out)).map_err(Error::custom)?,
            None if union::is_empty_struct(self.node) => self.out.length(self.number, 0),
            None => self.out.message(self.number, |out| out.bytes(1, escaped(raw).as_bytes())),
        }
        Ok(())
    }
}

fn alternative(union: &Union, json: &str, out: &mut Writer) -> Result<(), serde_json::Error> {
    let is_schema = json.starts_with('{');
    // Additional properties that have a schema are allowed.
    if is_schema && matches!(union.other.1.shape, Shape::Scalar(Scalar::Boolean)) {
        out.varint_field(union.other.0, 1);
    }
    let (number, node) = if is_schema { &union.schema } else { &union.other };
    Field { number: *number, node, out, is_item: false }.deserialize(&mut serde_json::Deserializer::from_str(json))
}

/// As Go writes JSON. Upstream's controllers find their ControllerRevisions again by comparing these bytes.
pub fn escaped(json: &str) -> Cow<'_, str> {
    let mut json = Cow::from(json);
    for special in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
        if json.contains(special) {
            json = json.replace(special, &format!("\\u{:04x}", u32::from(special))).into();
        }
    }
    json
}

impl<'de> Visitor<'de> for Field<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: Error>(self, yes: bool) -> Result<(), E> {
        if matches!(self.node.resolve().shape, Shape::Scalar(Scalar::Boolean)) {
            self.out.varint_field(self.number, u64::from(yes));
        }
        Ok(())
    }

    fn visit_i64<E: Error>(self, n: i64) -> Result<(), E> {
        self.write_number(&n.into());
        Ok(())
    }

    fn visit_u64<E: Error>(self, n: u64) -> Result<(), E> {
        self.write_number(&n.into());
        Ok(())
    }

    fn visit_f64<E: Error>(self, n: f64) -> Result<(), E> {
        if let Some(n) = Number::from_f64(n) {
            self.write_number(&n);
        }
        Ok(())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<(), E> {
        self.write_text(text);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let Shape::List(of) = &self.node.resolve().shape else {
            while items.next_element::<IgnoredAny>()?.is_some() {}
            return Ok(());
        };
        let mut all = |number: u32, out: &mut Writer| {
            while items.next_element_seed(Field { number, node: of, out, is_item: true })?.is_some() {}
            Ok(())
        };
        // A list in a map or a list is wrapped.
        if self.is_item { self.out.message(self.number, |out| all(1, out)) } else { all(self.number, self.out) }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        match &self.node.resolve().shape {
            Shape::Object(object) => {
                let form = Form::of(self.node);
                self.out.message(self.number, |out| Members { form, object, out }.visit_map(members))
            }
            Shape::Map(of) => {
                while let Some(key) = members.next_key::<String>()? {
                    self.out.message(self.number, |out| {
                        out.bytes(1, key.as_bytes());
                        members.next_value_seed(Field { number: 2, node: of, out, is_item: true })
                    })?;
                }
                Ok(())
            }
            _ => {
                while members.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                Ok(())
            }
        }
    }
}

impl Field<'_> {
    fn write_text(self, text: &str) {
        let Shape::Scalar(kind) = self.node.resolve().shape else { return };
        match kind {
            Scalar::String => self.out.bytes(self.number, text.as_bytes()),
            Scalar::Bytes => self.out.bytes(self.number, &BASE64_STANDARD.decode(text).unwrap_or_default()),
            Scalar::IntOrString => self.out.message(self.number, |out| {
                out.varint_field(1, 1);
                out.bytes(3, text.as_bytes());
            }),
            Scalar::Quantity => self.out.message(self.number, |out| out.bytes(1, text.as_bytes())),
            Scalar::Time | Scalar::MicroTime => {
                if let Ok(time) = text.parse::<Timestamp>() {
                    self.out.message(self.number, |out| write_time(time, kind == Scalar::MicroTime, out));
                }
            }
            Scalar::Boolean | Scalar::Int32 | Scalar::Int64 | Scalar::Double => {}
        }
    }

    fn write_number(self, n: &Number) {
        let Shape::Scalar(kind) = self.node.resolve().shape else { return };
        match kind {
            Scalar::Int32 | Scalar::Int64 => {
                let n = n.as_i64().or_else(|| n.as_u64().map(u64::cast_signed)).unwrap_or_default();
                self.out.varint_field(self.number, n.cast_unsigned());
            }
            Scalar::Double => self.out.fixed64(self.number, n.as_f64().unwrap_or_default().to_bits()),
            Scalar::IntOrString => self.out.message(self.number, |out| {
                out.varint_field(1, 0);
                out.varint_field(2, n.as_i64().unwrap_or_default().cast_unsigned());
            }),
            Scalar::Quantity => self.out.message(self.number, |out| out.bytes(1, n.to_string().as_bytes())),
            Scalar::String | Scalar::Bytes | Scalar::Boolean | Scalar::Time | Scalar::MicroTime => {}
        }
    }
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
    use crate::{Unknown, decode, envelope, wrap};

    /// What is written is read back.
    fn check((group, version, kind): (&str, &str, &str), object: &Value) {
        let schemas = Schemas::builtin();
        let node = schemas.kind(group, version, kind).expect("a kind");
        let raw = encode(object.to_string().as_bytes(), node).expect("JSON");
        assert_eq!(decode(&raw, node).map(Value::Object).as_ref(), Ok(object), "{kind}");
        let api_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
        let bytes = wrap(&api_version, kind, &raw);
        assert_eq!(envelope(&bytes), Ok(Unknown { api_version: &api_version, kind, raw: &raw }));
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
