//! The schema with which a request body is decoded and merged, and by which field ownership is tracked.

use api::table::Resource;
use schema::{Custom, DecodeError, FieldValidation, Gvk, Node, Schemas};
use serde_json::Value;

#[derive(Clone, Copy)]
pub struct ObjectSchema<'a> {
    pub row: &'a Resource,
    model: SchemaSource<'a>,
}

#[derive(Clone, Copy)]
enum SchemaSource<'a> {
    Typed(&'a Node),
    Custom(&'a Custom),
    /// There is no schema.
    Free,
}

impl<'a> ObjectSchema<'a> {
    pub fn builtin(row: &'a Resource) -> Self {
        let node = Schemas::builtin().kind(&row.group, &row.version, &row.kind);
        Self { row, model: node.map_or(SchemaSource::Free, SchemaSource::Typed) }
    }

    pub fn custom(row: &'a Resource, custom: &'a Custom) -> Self {
        Self { row, model: SchemaSource::Custom(custom) }
    }

    pub fn gvk(self) -> Gvk {
        Gvk::new(&self.row.group, &self.row.version, &self.row.kind)
    }

    pub fn ownership_schema(self) -> Option<&'a Node> {
        match self.model {
            SchemaSource::Typed(node) => Some(node),
            SchemaSource::Custom(custom) => Some(custom.node()),
            SchemaSource::Free => None,
        }
    }

    /// Returns the kind's schema, if the kind supports strategic merge patches.
    pub fn typed(self) -> Option<&'a Node> {
        match self.model {
            SchemaSource::Typed(node) => Some(node),
            SchemaSource::Custom(_) | SchemaSource::Free => None,
        }
    }

    /// Decodes an object that a client sent. Also returns warnings for the client.
    pub fn decode_json(self, bytes: &[u8], validation: FieldValidation) -> Result<(Value, Vec<String>), DecodeError> {
        match self.model {
            SchemaSource::Typed(node) => schema::decode_json(bytes, &self.gvk(), node, validation),
            SchemaSource::Custom(custom) => custom.decode_json(bytes, validation),
            SchemaSource::Free => {
                let unrecognized = |e: serde_json::Error| schema::unrecognized(bytes, &self.gvk(), e.to_string());
                let mut object = serde_json::from_slice(bytes).map_err(unrecognized)?;
                self.row.set_type(&mut object);
                Ok((object, Vec::new()))
            }
        }
    }

    /// Like [`Self::decode_json`], for a parsed object such as the result of a patch.
    pub fn decode_value(self, value: &Value, validation: FieldValidation) -> Result<(Value, Vec<String>), DecodeError> {
        match self.model {
            SchemaSource::Typed(node) => schema::decode_value(value, &self.gvk(), node, validation),
            SchemaSource::Custom(custom) => custom.decode_value(value, validation),
            SchemaSource::Free => Ok((value.clone(), Vec::new())),
        }
    }

    /// Like [`Self::decode_value`], for the result of a server-side apply.
    pub fn decode_applied(self, value: &Value) -> Result<Value, DecodeError> {
        match self.model {
            SchemaSource::Custom(custom) => custom.decode_applied(value),
            SchemaSource::Typed(_) | SchemaSource::Free => Ok(self.decode_value(value, FieldValidation::Ignore)?.0),
        }
    }
}
