//! The object history: records changes that the watch cache sees, and serves them as the `history` subresource.
//!
//! No write request waits for this crate. See `docs/design/history.md`.

mod author;
mod buffer;
mod changes;
mod content;
mod cursor;
mod delta;
mod fair_share;
mod field_manager;
pub mod flags;
pub mod handler;
mod index;
mod key;
mod metrics;
mod reader;
pub mod recorder;
mod redaction;
mod segment;
mod timeline;
mod writer;

pub use author::with_request_author;
