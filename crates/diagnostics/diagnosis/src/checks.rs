//! The checks, grouped by subject. The table in [`rules`] selects those for a kind.

pub mod admission;
pub mod containers;
pub mod custom;
pub mod deletion;
pub mod dependents;
pub mod network;
pub mod nodes;
pub(crate) mod operators;
pub mod pods;
pub mod routing;
pub mod rules;
pub mod storage;
pub mod workloads;
