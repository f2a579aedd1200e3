//! The write-ahead log: append-only, checksummed segments, one `fdatasync` per batch.
//!
//! Invariants
//! - [`Wal::append`] returns only after the whole batch is durable; everything in it becomes
//!   visible after a crash, or nothing of it does.
//! - The next batch is written only after the last one was synced. So one that is not whole at the
//!   very end was never acknowledged and is cut off, if all its sectors are as they were written some
//!   time. Where a sector has changed since, or an intact later batch follows, opening refuses.
//! - Every segment begins with all it takes to read on from there (metadata, hard state,
//!   mark), so old segments can be removed whole. A segment appears under its name with its head
//!   complete: written aside, synced, renamed, its directory synced.
//! - A segment is written over a file that has its room on disk already: zeros, or a segment
//!   that is no longer needed. What lies behind its last frame is never taken for a frame.
//! - After a failed write or sync nothing more is accepted: what the disk holds is unknown.

/// A place at which a test may end the process as a power cut would, or make it wait: docs/design/build.md.
macro_rules! failpoint {
    ($name:literal) => {
        fail::fail_point!($name, |_| -> _ { std::process::abort() })
    };
}

mod error;
mod frame;
mod reader;
mod record;
pub mod reserve;
mod sector;
mod segment;
mod spares;
mod tail;
mod wal;

pub use error::Error;
pub use record::{Entry, HardState, Mark, Record};
pub use wal::{Options, Recovered, Wal};
