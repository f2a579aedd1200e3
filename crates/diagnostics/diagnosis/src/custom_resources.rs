//! Knowledge about operators and their custom resources: kinds, references and status.

pub mod catalog;
pub mod links;
pub(crate) mod operators;
pub mod status;
