//! The Kubernetes versions that one build serves, and what differs between them.
//!
//! Each daemon derives one [`Features`] value from `--emulated-version` and `--feature-gates`, and passes it to the code
//! that depends on it. This crate is pure and has no global setting.

#![deny(missing_docs)]

pub mod fields;
mod gate;
mod version;

pub use gate::{Features, Gate};
pub use version::Version;
