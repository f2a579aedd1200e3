//! An embedded Raft key-value store that serves the etcd v3 API.
//!
//! A [`service`] validates a request, the [`raft_node`] replicates it through the log and applies it to the [`state`],
//! and the [`watch_hub`] wakes the affected watchers.
//!
//! Invariants
//! - A write is acknowledged only after its entry was synced on a quorum and applied.
//! - The log is the source of truth. A checkpoint is atomic, and the log is truncated only up to a durable checkpoint.
//! - A linearizable read sees every write that was acknowledged before it arrived, and waits for no disk.
//! - A command is authorized against the users and roles as of its log entry.
//! - A watch sees every event once, in order, in whole transactions.

/// A failpoint, at which a test can abort the process to simulate a power failure, or pause it. See
/// docs/design/build.md.
macro_rules! failpoint {
    ($name:literal) => {
        fail::fail_point!($name, |_| -> _ { std::process::abort() })
    };
}

mod auth;
mod authenticator;
mod backup;
mod checkpoint;
mod compactor;
pub mod config;
mod convert;
mod corrupt_check;
mod data_dir;
mod disk_reserve;
mod error;
mod fileutil;
mod force_new;
mod http2_authority;
mod http_endpoints;
mod incarnations;
mod leader_loss;
mod lessor;
mod members;
mod metrics;
mod metrics_exporter;
mod multiplex;
pub mod pb;
mod peer;
mod peer_cert;
mod publish;
mod raft_node;
mod revision_bump;
mod run;
mod server;
mod service;
mod shared;
mod snapshot;
mod stall_warning;
mod state;
mod token;
mod validate;
mod wake_flag;
mod watch_hub;
mod write_coalescer;

pub use data_dir::restore;
pub use run::run;
