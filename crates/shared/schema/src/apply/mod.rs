//! Server-side apply and field ownership (KEP-555).
//!
//! An object's `metadata.managedFields` holds one set of paths per manager. An apply merges a configuration into the
//! object, and removes the fields that its manager applied before but now omits. It is rejected if it would change a
//! field that another manager owns. An update takes ownership of every field that it changes.

mod compare;
mod managed;
mod merge;
mod overlay;
mod path;
mod prune;
mod reconcile;
mod set;
mod typed;

pub use managed::{Entry, ManagedError, ManagedFields, Operation};
pub use overlay::overlay;
pub use path::{Element, format_path};
pub use reconcile::{ApplyError, Conflict, Convert, Request, apply, unchanged_fields, update};
pub use set::FieldSet;
pub use typed::TypeError;

#[cfg(test)]
mod tests;
