//! The schema of a type: its fields, their types, and how its lists and maps are merged.
//!
//! Nodes are shared and immutable, and strings are interned. Named definitions are held by `Arc`, so a recursive one
//! (only JSONSchemaProps) is never freed.

use std::sync::{Arc, OnceLock};

use serde_json::Value;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Gvk {
    pub group: Arc<str>,
    pub version: Arc<str>,
    pub kind: Arc<str>,
}

impl Gvk {
    pub fn new(group: &str, version: &str, kind: &str) -> Self {
        Self { group: group.into(), version: version.into(), kind: kind.into() }
    }

    /// Parses an object's `apiVersion` and `kind`.
    pub fn from_type(api_version: &str, kind: &str) -> Self {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        Self::new(group, version, kind)
    }

    /// Returns the `apiVersion`, such as `v1` or `apps/v1`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() { self.version.to_string() } else { format!("{}/{}", self.group, self.version) }
    }
}

#[derive(Clone, Debug)]
pub struct Node {
    pub shape: Shape,
    pub description: Option<Arc<str>>,
}

#[derive(Clone, Debug)]
pub enum Shape {
    /// Any JSON value, as in RawExtension, JSON and FieldsV1.
    Any,
    Scalar(Scalar),
    List(Box<Node>),
    /// A map from strings to values of one type.
    Map(Box<Node>),
    Object(Box<Object>),
    Ref(Arc<Definition>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scalar {
    String,
    /// Base64 in JSON, `[]byte` in Go.
    Bytes,
    Boolean,
    Int32,
    Int64,
    Double,
    IntOrString,
    Quantity,
    Time,
    MicroTime,
}

#[derive(Clone, Debug, Default)]
pub struct Object {
    /// The fields, sorted by name.
    pub fields: Vec<Field>,
    /// The whole object is replaced when it is applied.
    pub atomic: bool,
    /// Whether it can have other fields, of any type.
    pub open: bool,
}

#[derive(Clone, Debug)]
pub struct Field {
    pub name: Arc<str>,
    pub required: bool,
    /// Whether the zero value is significant. In other optional fields it equals absence.
    pub zero: bool,
    /// Whether the field is always present, even if empty.
    pub always: bool,
    /// The allowed values of an enum. Empty for other fields.
    pub values: Box<[&'static str]>,
    /// The default that the schema declares.
    pub default: Option<Box<Value>>,
    pub node: Node,
    /// How the field is merged. Most fields have no such settings.
    pub merge: Option<Box<MergeSettings>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MergeSettings {
    pub list: Option<ListType>,
    /// The keys of a list of type `map`. Strategic merge uses `merge_key` instead.
    pub list_keys: Vec<Arc<str>>,
    /// Overrides whether the field's type is atomic.
    pub map_atomic: Option<bool>,
    pub strategy: Strategy,
    pub merge_key: Option<Arc<str>>,
    /// The merge settings of a list's items or a map's values.
    pub elements: Option<Box<MergeSettings>>,
}

/// `x-kubernetes-list-type`. A list without one is atomic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListType {
    Atomic,
    Set,
    Map,
}

/// The value of `x-kubernetes-patch-strategy`. A list is replaced unless it has `merge`, and a map only if it has
/// `replace`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Strategy {
    pub merge: bool,
    pub replace: bool,
    pub retain_keys: bool,
}

/// A named type: `io.k8s.api.apps.v1.Deployment`.
#[derive(Debug)]
pub struct Definition {
    pub name: Arc<str>,
    /// The kinds that are of this type; empty for parts of kinds.
    pub gvks: Vec<Gvk>,
    pub(crate) node: OnceLock<Node>,
}

impl Definition {
    pub fn node(&self) -> &Node {
        self.node.get().expect("every definition is filled in before the model is handed out")
    }

    /// Returns the name without its package, such as `DeploymentSpec`.
    pub fn short_name(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or_default()
    }

    /// Returns the type's name in Go, such as `v1.DeploymentSpec`.
    pub(crate) fn go_name(&self) -> &str {
        match self.name.rmatch_indices('.').nth(1) {
            Some((at, _)) => &self.name[at + 1..],
            None => &self.name,
        }
    }
}

impl Node {
    pub fn any() -> Self {
        Self { shape: Shape::Any, description: None }
    }

    /// Follows a reference to its definition.
    pub fn resolve(&self) -> &Node {
        match &self.shape {
            Shape::Ref(definition) => definition.node().resolve(),
            _ => self,
        }
    }

    /// Moves the node behind a reference without a name, so that its clones share it.
    pub(crate) fn into_shared(self) -> Self {
        let definition = Definition { name: Arc::default(), gvks: Vec::new(), node: self.into() };
        Self { shape: Shape::Ref(Arc::new(definition)), description: None }
    }

    /// Returns the named type that it refers to.
    pub fn definition(&self) -> Option<&Arc<Definition>> {
        match &self.shape {
            Shape::Ref(definition) if !definition.name.is_empty() => Some(definition),
            _ => None,
        }
    }

    /// The fields, if it is an object with known ones.
    pub fn object(&self) -> Option<&Object> {
        match &self.resolve().shape {
            Shape::Object(object) => Some(object),
            _ => None,
        }
    }

    /// The type of a list's items or a map's values.
    pub fn element(&self) -> Option<&Node> {
        match &self.resolve().shape {
            Shape::List(of) | Shape::Map(of) => Some(of),
            _ => None,
        }
    }

    pub fn field(&self, name: &str) -> Option<&Field> {
        self.object()?.field(name)
    }
}

impl Field {
    /// Whether Go's JSON would leave the value out.
    pub fn is_omitted_by_go(&self, value: &Value) -> bool {
        if self.required || self.zero {
            return false;
        }
        match (&self.node.resolve().shape, value) {
            (Shape::Scalar(_), Value::Bool(yes)) => !yes,
            (Shape::Scalar(Scalar::Int32 | Scalar::Int64), Value::Number(number)) => number.as_i64() == Some(0),
            (Shape::Scalar(Scalar::String | Scalar::Bytes), Value::String(text)) => text.is_empty(),
            (Shape::List(_), Value::Array(items)) => items.is_empty(),
            (Shape::Map(_), Value::Object(entries)) => entries.is_empty(),
            _ => false,
        }
    }
}

impl Object {
    pub fn field(&self, name: &str) -> Option<&Field> {
        let at = self.fields.binary_search_by(|field| (*field.name).cmp(name)).ok()?;
        Some(&self.fields[at])
    }
}
