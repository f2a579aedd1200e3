//! Scans JSON that a decoder has already validated, and returns its parts as raw bytes (docs/design/api-server.md). It
//! checks only the structure that it needs. Invalid input gives an error or a wrong result, but never a panic.

mod lists;
mod prune;
mod scanner;

pub use lists::without_lists;
pub use prune::{Fields, prune};
pub use scanner::{Error, Skim, Token};
