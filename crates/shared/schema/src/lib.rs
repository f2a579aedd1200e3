//! The schemas of all kinds, and the operations that need them: strict decoding, pruning, strategic merge, server-side
//! apply, CEL, OpenAPI and discovery.
//!
//! Pure: the schemas are built from the generated types and data tables, without IO.

pub mod apply;
mod builtin;
pub mod cel;
pub mod custom;
mod decode;
pub mod discovery;
mod json_schema;
mod merge;
mod node;
pub mod openapi;
pub mod re2;
mod schema_cache;
mod stored_kinds;

pub use builtin::Schemas;
pub use custom::Custom;
pub use decode::{
    DecodeError, FieldValidation, check_claim, decode_json, decode_value, duplicate_fields, syntax_error, unrecognized,
};
pub use merge::{MergeError, strategic_merge};
pub use node::{Definition, Field, Gvk, Node, Object, Scalar, Shape};
