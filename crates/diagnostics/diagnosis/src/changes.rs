//! Finds the change that caused a problem, and how to revert it.

pub mod change;
pub mod correlation;
pub mod field_conflict;
pub mod helm_rollback;
pub mod relevance;
pub mod revert;
