//! Maps the members of a JSON object to the fields of its message. This is computed once per type.

use std::collections::HashMap;
use std::sync::OnceLock;

use schema::{Node, Object, Schemas};

use crate::tags;

#[derive(Default)]
pub struct Layout {
    /// The fields of a message by their numbers.
    pub parts: Vec<(u32, MessageField)>,
    /// The location of each member of the object in the message.
    locations: Vec<Option<FieldLocation>>,
}

#[derive(Clone)]
pub struct FieldLocation {
    /// The field numbers of the embedded structs that contain it, outermost first.
    pub embedded_in: Vec<u32>,
    pub number: u32,
    layout: OnceLock<&'static Layout>,
}

impl FieldLocation {
    fn new(embedded_in: Vec<u32>, number: u32) -> Self {
        Self { embedded_in, number, layout: OnceLock::new() }
    }

    /// Returns [`Layout::of_elements`] for the type of this member, and caches it.
    pub fn layout(&self, node: &Node) -> &'static Layout {
        self.layout.get_or_init(|| Layout::of_elements(node))
    }
}

pub enum MessageField {
    /// The index of a field of the object.
    Member(usize),
    /// A struct that Go embeds, whose fields belong to the outer object in JSON.
    Embedded(Layout),
}

impl Layout {
    fn new(message: &str, object: &Object) -> Self {
        let part = |tag: &tags::Tag| {
            let member = object.fields.iter().position(|field| field.name.eq_ignore_ascii_case(tag.name));
            let embedded = || (!tag.message.is_empty()).then(|| MessageField::Embedded(Self::new(tag.message, object)));
            member.map(MessageField::Member).or_else(embedded)
        };
        let parts: Vec<_> =
            tags::fields_of(message).iter().filter_map(|(number, tag)| Some((*number, part(tag)?))).collect();
        let mut locations = vec![None; object.fields.len()];
        for (number, part) in &parts {
            match part {
                MessageField::Member(at) => locations[*at] = Some(FieldLocation::new(Vec::new(), *number)),
                MessageField::Embedded(layout) => {
                    for (at, location) in
                        layout.locations.iter().enumerate().filter_map(|(at, location)| Some((at, location.as_ref()?)))
                    {
                        let embedded_in =
                            std::iter::once(*number).chain(location.embedded_in.iter().copied()).collect();
                        locations[at].get_or_insert(FieldLocation::new(embedded_in, location.number));
                    }
                }
            }
        }
        Self { parts, locations }
    }

    /// Returns where the object's field with this index is written.
    pub fn location(&self, at: usize) -> Option<&FieldLocation> {
        self.locations[at].as_ref()
    }

    /// Returns the layout of the type that the node refers to. It is empty if the type has no message.
    pub fn of(node: &Node) -> &'static Self {
        static NONE: Layout = Layout { parts: Vec::new(), locations: Vec::new() };
        let mut name = None;
        let mut node = node;
        while let Some(definition) = node.definition() {
            name = Some(&definition.name);
            node = definition.node();
        }
        name.and_then(|name| layouts().get(&**name)).unwrap_or(&NONE)
    }

    /// Like [`Self::of`], for the items of a list or a map if the node is one.
    pub fn of_elements(node: &Node) -> &'static Self {
        node.element().map_or_else(|| Self::of(node), Self::of_elements)
    }

    pub fn field_by_number(&self, number: u32) -> Option<&MessageField> {
        self.parts.iter().find(|(n, _)| *n == number).map(|(_, part)| part)
    }
}

fn layouts() -> &'static HashMap<&'static str, Layout> {
    static LAYOUTS: OnceLock<HashMap<&'static str, Layout>> = OnceLock::new();
    LAYOUTS.get_or_init(|| {
        let layout = |definition: &'static schema::Definition| {
            let object = definition.node().object()?;
            Some((&*definition.name, Layout::new(&message_name(&definition.name), object)))
        };
        Schemas::builtin().definitions().filter_map(|definition| layout(definition)).collect()
    })
}

/// Converts a definition name such as `io.k8s.api.core.v1.Pod` to its message name, `api.core.v1.pod`.
fn message_name(definition: &str) -> String {
    definition.trim_start_matches("io.k8s.").to_lowercase()
}
