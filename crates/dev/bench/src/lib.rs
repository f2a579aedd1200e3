//! Benchmarks: kube-store and etcd under the same load, side by side; and, in [`api`], the API server, in [`scheduler`],
//! the scheduler alone, and in [`plane`] a whole control plane with hollow nodes. [`versus`] compares the control plane
//! with upstream's, and [`scale`] runs it at upstream's published limits. [`train`] is the load for code layout.
//!
//! Invariants
//! - Both sides get the same flags where they mean the same, the same disk, the same client code and the same number of
//!   connections.
//! - Only one side is under load at a time. Rounds alternate, and each begins when the processes of both sides are
//!   idle.
//! - Rounds with much CPU steal time are repeated on both sides, and the report shows the steal time of those that
//!   count.
//! - The client implements only as much HTTP/2 as gRPC needs, and the report shows its CPU use.
//! - Every process and file is removed when the run ends, however it ends.

pub mod api;
mod arrivals;
mod calls;
mod certificates;
mod chart;
mod cluster;
mod connection;
mod control_plane;
mod cpus;
mod disk;
mod document;
mod environment;
mod fill;
pub mod flags;
mod growth;
mod headers;
mod http2;
mod interrupts;
mod load;
mod measure;
mod pb;
pub mod plane;
mod process;
mod progress;
mod report;
mod run;
pub mod scale;
pub mod scheduler;
pub mod train;
pub mod versus;
mod workloads;

pub use run::run;
