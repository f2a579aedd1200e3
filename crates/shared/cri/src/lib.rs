//! A CRI v1 client. It has one connection to the runtime's socket, and every call has a deadline.
//!
//! It connects lazily and reconnects after a failure, so the next call reaches a restarted runtime.

mod client;
pub mod events;
pub mod fake;
pub mod snapshots;
pub mod subscription;
pub mod tasks;
pub mod v1;

pub use client::{Client, Error, Observer, Result, lazy_channel, rpc_error, socket_path};
