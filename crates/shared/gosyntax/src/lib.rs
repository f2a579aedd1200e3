//! Durations, booleans and addresses in Go's syntax, as used by Kubernetes flags, configuration files and API objects.
//!
//! This crate does no IO and depends on no other crate of the workspace.

pub mod duration;
pub mod net;

/// The spellings of true that Go accepts, with the usual one first.
pub const TRUE: &[&str] = &["true", "1", "t", "T", "TRUE", "True"];
/// The spellings of false that Go accepts, with the usual one first.
pub const FALSE: &[&str] = &["false", "0", "f", "F", "FALSE", "False"];

/// Parses one of [`TRUE`] or [`FALSE`].
pub fn boolean(text: &str) -> Option<bool> {
    if TRUE.contains(&text) { Some(true) } else { FALSE.contains(&text).then_some(false) }
}
