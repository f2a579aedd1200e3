//! `application/vnd.kubernetes.protobuf`, to and from the JSON form of an object.
//!
//! This crate is pure and has no generated code. A table gives the tags of each message, and the schema gives the JSON
//! shape of each field. Go's protobuf encoder writes every non-pointer field, even if it is empty. Decoding omits such
//! values where Go's JSON would, unless they could have been set deliberately.
//!
//! Decoding is required because kubectl 1.32 and later send protobuf without falling back to JSON.

mod decode;
mod encode;
mod frame;
mod layout;
mod pod;
mod tags;
mod union;
mod wire;

pub use decode::{UnknownEnvelope, decode, envelope};
pub use encode::{encode, escape_like_go, has_message};
pub use frame::{envelope_head, field, field_head, watch_frame, wrap_in_envelope};
pub use pod::encode_pod;
pub use wire::Error;

pub const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";
