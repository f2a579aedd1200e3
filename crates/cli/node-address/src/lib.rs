//! Detects and applies a change of a kubeadm node's IP addresses.
//!
//! [`plan`] decides which [`Moves`] a node makes, from its interfaces and its [`Record`]. They are applied to the text of
//! the installed configuration, so they also work for releases whose flags this program cannot generate.

#![deny(missing_docs)]

mod decision;
mod interfaces;
mod moves;
mod record;

pub use decision::{Node, Request, Role};
pub use interfaces::watch;
pub use moves::Moves;
pub use record::Record;

/// Returns the changes that the node needs. The error tells the operator why they cannot be made, and what to do.
pub fn plan(node: &Node, request: Request<'_>) -> anyhow::Result<Moves> {
    decision::decide(node, request, &interfaces::assigned()?, |former| interfaces::detect(node, former))
}
