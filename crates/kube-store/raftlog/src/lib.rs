//! The write-ahead log: append-only, checksummed segments, one `fdatasync` per batch.
//!
//! Invariants
//! - [`Wal::append`] returns only after the whole batch is durable. After a crash, a batch is either complete or
//!   absent.
//! - A batch is written only after the previous one was synced. An incomplete batch at the very end was therefore never
//!   acknowledged, and is dropped if all its sectors pass their checksums. If one fails, or an intact batch follows,
//!   opening fails.
//! - Every segment begins with the metadata, the hard state and the checkpoint's position, so older segments can be
//!   deleted whole. A segment gets its name only when that header is durable: it is written under another name, synced
//!   and renamed, and then the directory is synced.
//! - A segment overwrites a preallocated file, either zeros or an obsolete segment. The data after its last frame is
//!   never mistaken for a frame.
//! - After a failed write or sync, all writes are rejected, because the content of the disk is unknown.

/// A failpoint, at which a test can abort the process to simulate a power failure, or pause it. See
/// docs/design/build.md.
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
pub use record::{Entry, EntryId, HardState, Record};
pub use wal::{Options, Recovered, Wal};
