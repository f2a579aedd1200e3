//! Handlers of the standard verbs, for any kind.

mod built_in_metrics;
pub(crate) mod component_status;
pub(crate) mod corrupt_objects;
mod frames;
mod list_encoding;
mod list_options;
pub mod mutating;
pub mod patch;
mod patch_errors;
mod patch_fields;
mod protobuf_list;
pub mod read;
#[cfg(test)]
mod tests;
pub mod watch;
