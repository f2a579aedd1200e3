//! Checks of custom resources, and of other kinds with conventional conditions.

pub mod conditions;
pub mod monitor;
pub mod resource;
