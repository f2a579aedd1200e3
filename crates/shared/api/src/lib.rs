//! API basics that all daemons share: the resource table, `Status` errors, field paths, selectors, quantities, names
//! and object metadata.
//!
//! Pure: nothing here does IO, reads a clock or holds global state.

pub mod conversion;
pub mod devices;
mod duration;
pub mod extended;
pub mod field;
pub mod jsonpath;
pub mod meta;
pub mod names;
pub mod node_features;
pub mod objectmeta;
pub mod printers;
pub mod quantity;
pub mod rbac;
pub mod resources;
pub mod selector;
pub mod status;
pub mod table;
pub mod volumes;
pub mod workloads;

pub use field::{ErrorList, Path};
pub use k8s_openapi;
pub use status::ApiError;
