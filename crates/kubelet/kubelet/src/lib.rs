//! The kubelet daemon: runs the pods bound to this node through CRI v1.
//!
//! This crate only builds the parts and starts their tasks. The parts are in the `kubelet-*` layer crates, and it may
//! depend on all of them. See `docs/design/node.md`.

pub mod app;
mod context;
pub mod firewall;
