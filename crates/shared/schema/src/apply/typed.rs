//! Interprets a value by its schema: whether it is atomic, or has parts that are owned separately.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde_json::Value;

use super::path::{Element, format_path};
use super::set::{Branch, FieldSet, SubtreeRef};
use crate::node::{ListType, MergeSettings, Node, Object, Shape};

/// Limits the errors, because each repeats its path, whose keys can be most of a request.
const MAX_ERRORS: usize = 16;
const UNDECLARED: &str = "field not declared in schema";

/// A schema node with its merge settings. Without a node, any value is allowed.
#[derive(Clone, Copy)]
pub(super) struct Type<'a> {
    node: Option<&'a Node>,
    merge: Option<&'a MergeSettings>,
}

/// The structure of a value for ownership.
pub(super) enum Structure<'a> {
    /// An atomic value.
    Leaf,
    Keyed(&'a [Arc<str>], Type<'a>),
    Set,
    Fields(&'a Object),
    Map(Type<'a>),
}

/// A value in a configuration that does not match the schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypeError {
    pub path: Vec<Element>,
    pub why: String,
}

impl fmt::Display for TypeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", format_path(&self.path), self.why)
    }
}

impl<'a> Type<'a> {
    pub fn of(node: &'a Node) -> Self {
        Self { node: Some(node), merge: None }
    }

    const ANY: Type<'static> = Type { node: None, merge: None };

    /// Returns the form of the type. Without a schema it is deduced from the values: maps are granular, and lists
    /// atomic.
    pub(crate) fn structure(self, values: [Option<&Value>; 2]) -> Structure<'a> {
        let specified = || values.iter().flatten().filter(|v| !v.is_null());
        let is_map = || specified().all(|v| v.is_object()) && specified().next().is_some();
        let is_atomic = self.merge.and_then(|m| m.map_atomic);
        let is_raw = || self.node.and_then(Node::definition).is_some_and(|of| of.short_name() == "RawExtension");
        match self.node.map(|node| &node.resolve().shape) {
            Some(Shape::Any) if is_raw() || is_atomic == Some(true) => Structure::Leaf,
            Some(Shape::Scalar(_)) => Structure::Leaf,
            Some(Shape::List(items)) => self.list_structure(items),
            Some(Shape::Map(_) | Shape::Object(_)) if is_atomic == Some(true) => Structure::Leaf,
            Some(Shape::Map(values)) => Structure::Map(self.element(values)),
            Some(Shape::Object(object)) if object.atomic && is_atomic.is_none() => Structure::Leaf,
            Some(Shape::Object(object)) => Structure::Fields(object),
            Some(Shape::Any | Shape::Ref(_)) | None if is_map() => Structure::Map(Type::ANY),
            Some(Shape::Any | Shape::Ref(_)) | None => Structure::Leaf,
        }
    }

    /// Finds atomic values that have owned paths inside them, which were recorded before the value became atomic.
    pub(crate) fn find_atomic(self, owned: SubtreeRef<'_>, path: &mut Vec<Element>, found: &mut FieldSet) {
        let is_declared = self.node.is_some_and(|node| !matches!(node.resolve().shape, Shape::Any | Shape::Scalar(_)));
        if owned.is_leaf() || !is_declared {
            return;
        }
        let structure = self.structure([None, None]);
        if matches!(structure, Structure::Leaf) {
            return found.insert(path);
        }
        for (step, below) in owned.children().filter(|(_, below)| !below.is_leaf()) {
            let step = Element::canonical(step);
            let of = step.field_name().map_or_else(|| structure.items(), |name| structure.member_or_any(name));
            path.push(step);
            of.find_atomic(below, path, found);
            path.pop();
        }
    }

    fn element(self, node: &'a Node) -> Self {
        Self { node: Some(node), merge: self.merge.and_then(|merge| merge.elements.as_deref()) }
    }

    fn list_structure(self, items: &'a Node) -> Structure<'a> {
        match self.merge {
            Some(MergeSettings { list: Some(ListType::Map), list_keys, .. }) => {
                Structure::Keyed(list_keys, self.element(items))
            }
            Some(MergeSettings { list: Some(ListType::Set), .. }) => Structure::Set,
            _ => Structure::Leaf,
        }
    }
}

impl<'a> Structure<'a> {
    /// Returns the type of a member, or `None` if the schema does not declare it.
    pub fn member(&self, name: &str) -> Option<Type<'a>> {
        match self {
            Structure::Fields(object) => match object.field(name) {
                Some(field) => Some(Type { node: Some(&field.node), merge: field.merge.as_deref() }),
                None => object.open.then_some(Type::ANY),
            },
            Structure::Map(values) => Some(*values),
            _ => None,
        }
    }

    /// Returns whether the member is always present, even if empty.
    pub(crate) fn is_always_present(&self, name: &str) -> bool {
        matches!(self, Structure::Fields(object) if object.field(name).is_some_and(|field| field.always))
    }

    pub(crate) fn member_or_any(&self, name: &str) -> Type<'a> {
        self.member(name).unwrap_or(Type::ANY)
    }

    pub fn items(&self) -> Type<'a> {
        match self {
            Structure::Keyed(_, items) => *items,
            _ => Type::ANY,
        }
    }

    pub fn item(&self, item: &Value) -> Result<Element, String> {
        match self {
            Structure::Keyed(keys, of) => keyed_item_element(keys, *of, item),
            _ => set_item_element(item),
        }
    }
}

fn keyed_item_element(keys: &[Arc<str>], of: Type<'_>, item: &Value) -> Result<Element, String> {
    let object = match item {
        Value::Object(object) => object,
        Value::Null => return Err("associative list with keys may not have a null element".to_owned()),
        _ => return Err("associative list with keys may not have non-map elements".to_owned()),
    };
    let pairs: Vec<(&str, &Value)> = keys
        .iter()
        .filter_map(|key| {
            let default = || of.node?.field(key)?.default.as_deref();
            Some((&**key, object.get(&**key).filter(|v| !v.is_null()).or_else(default)?))
        })
        .collect();
    if pairs.is_empty() {
        let keys: Vec<String> = keys.iter().map(|key| format!("{key:?}")).collect();
        return Err(format!(
            "associative list with keys has an element that omits all key fields [{}] (and doesn't have default \
             values for any key fields)",
            keys.join(" ")
        ));
    }
    Ok(Element::key(pairs.into_iter()))
}

fn set_item_element(item: &Value) -> Result<Element, String> {
    match item {
        Value::Object(_) => Err("associative list without keys has an element that's a map type".to_owned()),
        Value::Array(_) => Err("not supported: associative list with lists as elements".to_owned()),
        Value::Null => Err("associative list without keys has an element that's an explicit null".to_owned()),
        scalar => Ok(Element::value(scalar)),
    }
}

/// Collects the paths that a value specifies, and its schema violations.
pub(super) struct FieldCollector {
    pub set: FieldSet,
    pub errors: Vec<TypeError>,
    path: Vec<Element>,
}

impl FieldCollector {
    pub fn from_value(value: &Value, node: &Node) -> Self {
        let mut walk = Self { set: FieldSet::default(), errors: Vec::new(), path: Vec::new() };
        walk.set = walk.visit(value, Type::of(node)).below;
        walk
    }

    fn visit(&mut self, value: &Value, of: Type<'_>) -> Branch {
        let (structure, mut branch) = (of.structure([Some(value), None]), Branch::default());
        match (&structure, value) {
            (Structure::Keyed(..) | Structure::Set, Value::Array(items)) => {
                branch.below = self.items(items, &structure)
            }
            (Structure::Fields(_) | Structure::Map(_), Value::Object(members)) => {
                for (name, member) in members {
                    self.path.push(Element::field(name));
                    let found = self.member(name, member, &structure);
                    branch.below.insert_subtree(self.path.pop().expect("pushed above"), found);
                }
            }
            (Structure::Leaf, _) => {
                branch.member = true;
                if let Some(node) = of.node {
                    self.check_atomic(value, node);
                }
            }
            (_, Value::Null) => {}
            (Structure::Keyed(..) | Structure::Set, _) => {
                self.reject(format!("expected list, got {}", describe(value)))
            }
            _ => self.reject(format!("expected map, got {}", describe(value))),
        }
        branch
    }

    fn member(&mut self, name: &str, member: &Value, structure: &Structure<'_>) -> Branch {
        let mut branch = Branch::default();
        match structure.member(name) {
            Some(of) => branch = self.visit(member, of),
            None => self.reject(UNDECLARED.to_owned()),
        }
        let empty = member.is_null() || member.as_object().is_some_and(serde_json::Map::is_empty);
        let is_field = || matches!(structure, Structure::Fields(object) if object.field(name).is_some());
        Branch { member: branch.member || empty || !is_field(), ..branch }
    }

    fn items(&mut self, items: &[Value], structure: &Structure<'_>) -> FieldSet {
        let (mut counts, mut set) = (BTreeMap::<&Element, usize>::new(), FieldSet::default());
        let elements = Vec::from_iter(items.iter().map(|item| structure.item(item).ok()));
        for (at, element) in elements.iter().enumerate() {
            if let Some(element) = element {
                *counts.entry(element).or_default() += 1;
            } else if let Err(why) = structure.item(&items[at]) {
                self.reject(format!("element {at}: {why}"));
            }
        }
        for (item, element) in items.iter().zip(&elements) {
            let Some(element) = element else { continue };
            let single = counts.get(element) == Some(&1);
            if !single && counts.insert(element, 0) != Some(0) {
                self.reject(format!("duplicate entries for key {element}"));
            }
            self.path.push(element.clone());
            // Items with a duplicate key are owned only as a whole.
            let below = if single { self.visit(item, structure.items()).below } else { FieldSet::default() };
            set.insert_subtree(self.path.pop().expect("pushed above"), Branch { member: true, below });
        }
        set
    }

    /// Checks an atomic value for unknown fields, which would otherwise be dropped silently.
    fn check_atomic(&mut self, value: &Value, node: &Node) {
        let mut below = |step: Element, part: &Value, of: Option<&Node>| {
            self.path.push(step);
            match of {
                Some(of) => self.check_atomic(part, of),
                None => self.reject(UNDECLARED.to_owned()),
            }
            self.path.pop();
        };
        match (&node.resolve().shape, value) {
            (Shape::List(_), Value::Array(items)) => {
                items.iter().enumerate().for_each(|(at, item)| below(Element::index(at), item, node.element()));
            }
            (Shape::Map(_), Value::Object(members)) => {
                members.iter().for_each(|(name, member)| below(Element::field(name), member, node.element()));
            }
            (Shape::Object(object), Value::Object(members)) => {
                for (name, member) in members.iter().filter(|(name, _)| !object.open || object.field(name).is_some()) {
                    below(Element::field(name), member, object.field(name).map(|field| &field.node));
                }
            }
            _ => {}
        }
    }

    fn reject(&mut self, why: String) {
        if self.errors.len() < MAX_ERRORS {
            self.errors.push(TypeError { path: self.path.clone(), why });
        }
    }
}

fn describe(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Array(_) => "list".to_owned(),
        Value::Object(_) => "map".to_owned(),
        scalar => scalar.to_string(),
    }
}
