//! Checkpoints: the state on disk as of one log entry, so that the log up to that entry can be truncated.
//!
//! A checkpoint is incremental. It writes what changed since the last one, removes compacted records and stores the
//! applied index, and one commit makes all of that durable. A crash at any point therefore leaves either the previous
//! checkpoint or the new one, and the log still holds all entries after either.
//!
//! Invariants
//! - `save` and `replace` return after the engine has synced its file.
//! - Opening a corrupt file fails.
//! - After each `defragment_if_sparse`, the file is at most [`redb::MAX_SPACE_PERCENT`] of its peak content, plus a
//!   constant. The peak counts as at most twice the current content. A disk without room for a copy is the exception.

mod engine;
mod file;
mod load;
mod record;
mod redb;
mod scan;
#[cfg(test)]
mod tests;

pub use self::engine::COMMIT_SECONDS;
pub use self::redb::Checkpoint;
