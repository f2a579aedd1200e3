//! Finds the change that caused a problem, and how to revert it.

pub mod change;
pub(crate) mod correlation;
pub(crate) mod field_conflict;
pub(crate) mod helm_rollback;
pub(crate) mod relevance;
pub mod revert;
