//! Concurrent clients of an etcd-like store that record their requests and responses, for the `history` crate to check.
//!
//! There are three parts:
//! - A [`Recorder`] sends requests and records their outcomes.
//! - A [`Worker`] chooses a client's next request, randomly and from earlier responses.
//! - An [`observer`] records a watch.
//!
//! Invariants
//! - Every request that was sent is recorded, whatever its outcome.
//! - Values and lease IDs are never reused, so that each identifies its writer.

pub mod observer;
mod recorder;
mod wire;
mod worker;

pub use recorder::{Recorder, TICKS_PER_SECOND};
pub use worker::Worker;
