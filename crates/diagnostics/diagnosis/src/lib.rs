//! Finds the root cause of a broken Kubernetes object.
//!
//! [`explain`] starts at one object and follows owners, selectors and references. [`scan()`] does so for every object.
//! This crate is pure: it reads a [`Source`], and the time is an argument. A check is one file and a row in
//! `checks/rules.rs`, or in `checks/containers/running.rs` if it examines a container's program. Every check observes
//! three invariants:
//!
//! - A finding needs evidence that something fails, or will fail. Anything less is a suspicion.
//! - A failed read is reported. It never counts as a missing object.
//! - Lists are visited item by item, and only what the diagnosis needs is kept.

mod changes;
mod checks;
mod cluster;
mod custom_resources;
mod diagnose;
mod evidence;
mod faults;
mod findings;
mod scan;
mod syntax;
#[cfg(test)]
mod tests;

pub use changes::change::{describe_deletion, restore_advice};
pub use cluster::source::{ConnectResult, Kind, NAMESPACE, NODE, POD, Query, Resource, Source};
pub use diagnose::{explain, explain_absence};
pub use evidence::missing::suggest_name;
pub use faults::{ClusterFault, cluster_faults};
pub use findings::outcome::Diagnosis;
pub use findings::problem::{Change, Problem};
pub use findings::report::{Cause, Reference, SkippedCheck, Verdict};
pub use scan::scan;
pub use syntax::destination::Destination;
pub use syntax::text::{escape, json_text};
