//! The fields of a CRD's schema that hold either a schema or something else: `items`, `additionalProperties` and
//! `dependencies`. JSON has one value in that place, but the message has a field for each alternative.

use schema::{Node, Scalar, Schemas, Shape};

const SCHEMA: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps";

/// The protobuf field number and the type of each alternative.
pub struct SchemaUnion {
    pub schema: (u32, Node),
    pub other: (u32, Node),
}

impl SchemaUnion {
    pub fn of(node: &Node) -> Option<Self> {
        let or = node.definition()?.name.strip_prefix(SCHEMA)?;
        let node = |shape| Node { shape, description: None };
        let schema = node(Shape::Ref(Schemas::builtin().definition(SCHEMA)?.clone()));
        let (number, other_number, other) = match or {
            "OrBool" => (2, 1, Shape::Scalar(Scalar::Boolean)),
            "OrArray" => (1, 2, Shape::List(Box::new(schema.clone()))),
            "OrStringArray" => (1, 2, Shape::List(Box::new(node(Shape::Scalar(Scalar::String))))),
            _ => return None,
        };
        Some(Self { schema: (number, schema), other: (other_number, node(other)) })
    }
}

/// Returns whether a node of [`Shape::Any`] is a struct without fields. No type in `io.k8s.api` holds arbitrary JSON.
pub fn is_empty_struct(node: &Node) -> bool {
    let is_empty = |name: &str| name.starts_with("io.k8s.api.") || name.ends_with(".CustomResourceSubresourceStatus");
    node.definition().is_some_and(|definition| is_empty(&definition.name))
}
