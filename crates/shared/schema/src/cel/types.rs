//! The static types of expressions. Type errors reject an expression, so any doubtful type is `Unknown`.

use std::fmt;
use std::mem::discriminant;

use api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    JSONSchemaProps, JSONSchemaPropsOrArray, JSONSchemaPropsOrBool,
};

use super::unescaped;
use crate::node::{Node, Scalar, Shape};

pub(super) const BOOL: Type<'static> = Type::Plain("bool");
pub(super) const INT: Type<'static> = Type::Plain("int");
pub(super) const STRING: Type<'static> = Type::Plain("string");
const DURATION: &str = "duration";
const TIMESTAMP: &str = "timestamp";
/// The type of a device's capacities. No CRD can have a field of this type.
pub(super) const QUANTITY: &str = "kubernetes.Quantity";
pub(super) const LIST: &str = "list";
pub(super) const MAP: &str = "map";
pub(super) const OPTIONAL: &str = "optional";

#[derive(Clone, Debug)]
pub(super) enum Type<'n> {
    /// A type that upstream may know and we do not. It is accepted everywhere.
    Unknown,
    /// `dyn`, which is accepted as any operand, but not as a result that must be `bool`.
    Dyn,
    Null,
    /// A type without parameters. The names of library types contain a dot.
    Plain(&'static str),
    /// A list, a map or an optional, with the types that it holds.
    Of(&'static str, Vec<Type<'n>>),
    Object(FieldSource<'n>),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum FieldSource<'n> {
    Model(&'n Node),
    Schema(&'n JSONSchemaProps),
}

impl<'n> FieldSource<'n> {
    /// Returns the type of a field. Reserved words can be escaped with underscores.
    pub fn get(self, name: &str) -> Option<Type<'n>> {
        match self {
            Self::Model(node) => {
                let object = node.object()?;
                let field = object.field(name).or_else(|| object.field(&unescaped(name)));
                field.map(|field| Type::of(&field.node)).or(object.open.then_some(Type::Unknown))
            }
            // Every resource has `metadata`, even if its schema omits it.
            Self::Schema(schema) if name == "metadata" => {
                match schema.properties.as_ref().and_then(|all| all.get(name)) {
                    Some(own) if !is_bare_object(own) => Some(Type::Unknown),
                    _ => Self::Model(crate::builtin::Schemas::builtin().kind("", "v1", "Namespace")?).get(name),
                }
            }
            Self::Schema(schema) if matches!(name, "apiVersion" | "kind") => {
                Some(schema.properties.as_ref().and_then(|fields| fields.get(name)).map_or(STRING, Type::of_schema))
            }
            Self::Schema(schema) => {
                schema.properties.as_ref()?.get(&unescaped(name)).filter(|of| is_typed(of)).map(Type::of_schema)
            }
        }
    }
}

fn is_bare_object(schema: &JSONSchemaProps) -> bool {
    schema.type_.as_deref() == Some("object") && schema.properties.is_none() && schema.additional_properties.is_none()
}

impl fmt::Display for Type<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dyn | Self::Unknown => f.write_str("dyn"),
            Self::Null => f.write_str("null"),
            Self::Plain(name) => f.write_str(name),
            Self::Of(name, parts) => {
                let name = if *name == OPTIONAL { "optional_type" } else { name };
                write!(f, "{name}({})", listed(parts))
            }
            Self::Object(FieldSource::Schema(_)) => f.write_str("object"),
            Self::Object(FieldSource::Model(node)) => {
                f.write_str(node.definition().map_or("object", |definition| definition.go_name()))
            }
        }
    }
}

impl<'n> Type<'n> {
    pub fn of(node: &'n Node) -> Self {
        match &node.resolve().shape {
            Shape::Any | Shape::Ref(_) => Self::Unknown,
            Shape::List(of) => Self::list(Self::of(of)),
            Shape::Map(of) => Self::Of(MAP, vec![STRING, Self::of(of)]),
            Shape::Object(_) => Self::Object(FieldSource::Model(node)),
            Shape::Scalar(scalar) => match scalar {
                Scalar::String => STRING,
                Scalar::Bytes => Self::Plain("bytes"),
                Scalar::Boolean => BOOL,
                Scalar::Int32 | Scalar::Int64 => INT,
                Scalar::Double => Self::Plain("double"),
                Scalar::Time | Scalar::MicroTime => Self::Plain(TIMESTAMP),
                Scalar::IntOrString | Scalar::Quantity => Self::Unknown,
            },
        }
    }

    pub fn of_schema(schema: &'n JSONSchemaProps) -> Self {
        match (schema.type_.as_deref().unwrap_or_default(), schema.format.as_deref().unwrap_or_default()) {
            _ if schema.x_kubernetes_int_or_string == Some(true) => Self::Dyn,
            ("array", _) => match &schema.items {
                Some(JSONSchemaPropsOrArray::Schema(items)) => Self::list(Self::of_schema(items)),
                _ => Self::Unknown,
            },
            ("object", _) => match &schema.additional_properties {
                Some(JSONSchemaPropsOrBool::Schema(values)) => Self::Of(MAP, vec![STRING, Self::of_schema(values)]),
                _ => Self::Object(FieldSource::Schema(schema)),
            },
            ("string", "byte") => Self::Plain("bytes"),
            ("string", "date" | "date-time") => Self::Plain(TIMESTAMP),
            ("string", "duration") => Self::Plain(DURATION),
            ("string", _) => STRING,
            ("integer", _) => INT,
            ("number", _) => Self::Plain("double"),
            ("boolean", _) => BOOL,
            (QUANTITY, _) => Self::Plain(QUANTITY),
            _ => Self::Unknown,
        }
    }

    pub fn list(item: Self) -> Self {
        Self::Of(LIST, vec![item])
    }

    pub fn optional(value: Self) -> Self {
        Self::Of(OPTIONAL, vec![value])
    }

    /// Returns whether a value could have both types.
    pub fn is_compatible_with(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Dyn | Self::Unknown, _) | (_, Self::Dyn | Self::Unknown) => true,
            (Self::Null, other) | (other, Self::Null) => other.is_nullable(),
            (Self::Of(a, these), Self::Of(b, those)) => {
                a == b && these.iter().zip(those).all(|(a, b)| a.is_compatible_with(b))
            }
            _ => self.may_equal(other),
        }
    }

    /// Returns whether the types could be identical. Objects at different paths of a schema never are.
    pub fn may_equal(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Object(FieldSource::Schema(a)), Self::Object(FieldSource::Schema(b))) => std::ptr::eq(*a, *b),
            (Self::Plain(a), Self::Plain(b)) => a == b,
            (Self::Of(a, these), Self::Of(b, those)) => a == b && these.iter().zip(those).all(|(a, b)| a.may_equal(b)),
            (Self::Unknown, _) | (_, Self::Unknown) => true,
            _ => discriminant(self) == discriminant(other),
        }
    }

    /// Returns the type of a value that has either type.
    pub fn union_with(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Unknown, _) | (_, Self::Unknown) => Self::Unknown,
            (Self::Dyn, _) | (_, Self::Dyn) => Self::Dyn,
            (Self::Of(a, these), Self::Of(b, those)) if a == b => {
                Self::Of(a, these.iter().zip(those).map(|(a, b)| a.union_with(b)).collect())
            }
            _ if self.may_equal(other) || matches!(other, Self::Null) => self.clone(),
            _ => Self::Unknown,
        }
    }

    /// Returns the type as a policy variable, which keeps only types that a schema can describe.
    pub fn as_policy_variable(&self) -> Self {
        match self {
            Self::Of(OPTIONAL, _) | Self::Plain("type") => Self::Dyn,
            Self::Plain(name) if name.contains('.') => Self::Dyn,
            Self::Of(name, parts) => Self::Of(name, parts.iter().map(Self::as_policy_variable).collect()),
            _ => self.clone(),
        }
    }

    pub fn is_known(&self) -> bool {
        match self {
            Self::Of(_, parts) => parts.iter().all(Self::is_known),
            other => !matches!(other, Self::Unknown),
        }
    }

    /// Returns the number of nodes in the type.
    pub fn size(&self) -> usize {
        match self {
            Self::Of(_, parts) => 1 + parts.iter().map(Self::size).sum::<usize>(),
            _ => 1,
        }
    }

    fn is_nullable(&self) -> bool {
        match self {
            Self::Plain(name) => matches!(*name, DURATION | TIMESTAMP) || name.contains('.'),
            Self::Of(name, _) => *name == OPTIONAL,
            _ => true,
        }
    }
}

/// Rules cannot see a value whose schema names no type, nor a list or a map of such values.
pub(crate) fn is_typed(schema: &JSONSchemaProps) -> bool {
    crate::json_schema::element(schema)
        .map_or(schema.type_.is_some() || schema.x_kubernetes_int_or_string == Some(true), is_typed)
}

pub(super) fn listed(types: &[Type<'_>]) -> String {
    types.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
