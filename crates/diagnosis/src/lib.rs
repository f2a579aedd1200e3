//! Finds the root cause of a broken Kubernetes object.
//!
//! [`diagnose()`] starts at one object and follows owners, selectors and references. This crate is pure: it reads through
//! a [`Source`], and the time is an argument. Every rule observes three invariants:
//!
//! - Current state decides whether something is wrong. Events only explain that state.
//! - A failed read is reported as unchecked. It never counts as a missing or healthy object.
//! - Lists are visited item by item, and only what the diagnosis needs is kept.

mod admission;
mod conditions;
mod connection;
mod container;
mod deletion;
mod destination;
mod diagnose;
mod disruption;
mod events;
mod fit;
mod health;
mod ingress;
mod investigation;
mod job;
mod node;
mod object;
mod pending;
mod pod;
mod pod_set;
mod policy;
mod references;
mod report;
mod rules;
mod service;
mod snapshot;
mod source;
#[cfg(test)]
mod tests;
mod text;
mod volume;
mod workload;

pub use destination::Destination;
pub use diagnose::{diagnose, diagnose_connection};
pub use report::{Cause, Finding, Reference, Report, Unchecked, Verdict};
pub use source::{Kind, Query, Resource, Source};
pub use text::{escape, json_text, shell_word};
