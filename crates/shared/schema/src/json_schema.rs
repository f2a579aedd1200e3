//! Converts a JSON Schema to the [`Node`] tree that server-side apply and type checking use.

use std::sync::Arc;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};

use crate::builtin::Schemas;
use crate::node::{Field, ListType, MergeSettings, Node, Object, Scalar, Shape};
use crate::schema_cache::SchemaCache;

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

type NodeCache<'a> = SchemaCache<'a, Node>;

fn plain(shape: Shape) -> Node {
    Node { shape, description: None }
}

fn field(name: &str, node: Node) -> Field {
    Field {
        name: name.into(),
        required: false,
        zero: true,
        always: false,
        values: Box::default(),
        default: None,
        node,
        merge: None,
    }
}

fn metadata() -> Node {
    let definition = Schemas::builtin().definition(OBJECT_META).expect("every kind has it").clone();
    plain(Shape::Ref(definition))
}

/// Returns the schema of `apiVersion`, `kind` and `metadata`, which allows any other fields.
pub(crate) fn envelope() -> Node {
    object(Vec::new(), true, true)
}

fn object(mut fields: Vec<Field>, open: bool, is_resource: bool) -> Node {
    if is_resource {
        fields.retain(|field| !matches!(&*field.name, "apiVersion" | "kind" | "metadata"));
        fields.extend(["apiVersion", "kind"].map(|name| field(name, plain(Shape::Scalar(Scalar::String)))));
        fields.push(field("metadata", metadata()));
    }
    fields.sort_by(|a, b| a.name.cmp(&b.name));
    plain(Shape::Object(Box::new(Object { fields, atomic: false, open })))
}

pub(crate) fn node(root: &JSONSchemaProps) -> Node {
    let open = root.x_kubernetes_preserve_unknown_fields == Some(true);
    object(fields(root, open, &mut NodeCache::default()), open, true)
}

fn fields<'a>(schema: &'a JSONSchemaProps, open: bool, known: &mut NodeCache<'a>) -> Vec<Field> {
    let fields = schema.properties.iter().flatten();
    let described = |(name, schema): (&String, &'a JSONSchemaProps)| Field {
        merge: merge_settings(schema).map(Box::new),
        default: schema.default.as_ref().map(|value| Box::new(value.0.clone())),
        ..field(name, within(schema, open, known))
    };
    fields.map(described).collect()
}

pub(crate) fn subschema_node(schema: &JSONSchemaProps) -> Node {
    within(schema, false, &mut NodeCache::default())
}

/// `open` is set if an ancestor preserves unknown fields. An apply may then contain them at any depth, and they are
/// pruned later.
fn within<'a>(schema: &'a JSONSchemaProps, open: bool, known: &mut NodeCache<'a>) -> Node {
    let open = open || schema.x_kubernetes_preserve_unknown_fields == Some(true);
    let embedded = schema.x_kubernetes_embedded_resource == Some(true);
    if schema.x_kubernetes_int_or_string == Some(true) {
        return plain(Shape::Scalar(Scalar::IntOrString));
    }
    match schema.type_.as_deref() {
        Some("array") => match &schema.items {
            Some(JSONSchemaPropsOrArray::Schema(items)) => plain(Shape::List(Box::new(within(items, open, known)))),
            _ => plain(Shape::List(Box::new(Node::any()))),
        },
        Some("object") => match &schema.additional_properties {
            Some(JSONSchemaPropsOrBool::Schema(values)) => plain(Shape::Map(Box::new(within(values, open, known)))),
            Some(JSONSchemaPropsOrBool::Bool(true)) if schema.properties.is_some() => {
                object(fields(schema, open, known), true, embedded)
            }
            Some(JSONSchemaPropsOrBool::Bool(true)) => plain(Shape::Map(Box::new(Node::any()))),
            _ if schema.properties.as_ref().is_none_or(|all| all.is_empty()) && !embedded => {
                if open {
                    Node::any()
                } else {
                    // An apply may set any field here. They are pruned later.
                    object(Vec::new(), true, false)
                }
            }
            _ if open || embedded => object(fields(schema, open, known), open, embedded),
            _ => closed_object(schema, known),
        },
        Some("string") => plain(Shape::Scalar(Scalar::String)),
        Some("integer") => plain(Shape::Scalar(Scalar::Int64)),
        Some("number") => plain(Shape::Scalar(Scalar::Double)),
        Some("boolean") => plain(Shape::Scalar(Scalar::Boolean)),
        _ => Node::any(),
    }
}

/// Returns an object that has only its declared fields. Equal ones share their memory.
fn closed_object<'a>(schema: &'a JSONSchemaProps, known: &mut NodeCache<'a>) -> Node {
    if let Some(node) = schema.properties.as_ref().and_then(|members| known.get(members)) {
        return node;
    }
    let node = object(fields(schema, false, known), false, false).into_shared();
    schema.properties.iter().for_each(|members| known.insert(members, &node));
    node
}

fn merge_settings(schema: &JSONSchemaProps) -> Option<MergeSettings> {
    let list = match schema.x_kubernetes_list_type.as_deref() {
        Some("map") => Some(ListType::Map),
        Some("set") => Some(ListType::Set),
        Some("atomic") => Some(ListType::Atomic),
        _ => None,
    };
    let map_atomic = schema.x_kubernetes_map_type.as_deref() == Some("atomic");
    let list_keys = schema.x_kubernetes_list_map_keys.iter().flatten().map(|key| Arc::from(key.as_str())).collect();
    let elements = element(schema).and_then(merge_settings).map(Box::new);
    (list.is_some() || map_atomic || elements.is_some()).then(|| MergeSettings {
        list,
        list_keys,
        map_atomic: map_atomic.then_some(true),
        elements,
        ..MergeSettings::default()
    })
}

/// Returns the schema of a list's items or a map's values.
pub(crate) fn element(schema: &JSONSchemaProps) -> Option<&JSONSchemaProps> {
    match (&schema.items, &schema.additional_properties) {
        (Some(JSONSchemaPropsOrArray::Schema(of)), _) | (_, Some(JSONSchemaPropsOrBool::Schema(of))) => Some(of),
        _ => None,
    }
}
