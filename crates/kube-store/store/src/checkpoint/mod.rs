//! Checkpoints: the state on disk as of one log entry, so that the log up to that entry can be truncated.
//!
//! A checkpoint is incremental. It writes what changed since the last one, removes compacted records and stores the
//! applied index, and one commit makes all of that durable. A crash at any point therefore leaves either the previous
//! checkpoint or the new one, and the log still holds all entries after either.
//!
//! Invariants
//! - `save` and `replace` return after the engine has synced its file.
//! - Opening a corrupt file fails.
//! - After each `tidy`, the file is at most [`redb::MAX_SPACE_PERCENT`] of its peak content, plus a constant. The peak
//!   counts as at most twice the current content. A disk without room for a copy is the exception.

mod engine;
mod file;
mod load;
mod record;
mod redb;
mod scan;
#[cfg(test)]
mod tests;

use anyhow::Result;
use mvcc::{Record, Revision, Unsaved};

pub use self::engine::COMMIT_SECONDS;
pub use self::redb::Redb;
use crate::pb::kvraft;
use crate::state::State;

/// The storage engine for checkpoints.
pub trait Checkpoint: Send {
    /// Loads the last complete checkpoint, if there is one.
    fn load(&mut self) -> Result<Option<State>>;
    /// Returns whether the last checkpoint is a snapshot from the leader, after which the log had to be reset.
    fn is_installed(&self) -> Result<bool>;
    /// Durably applies `changes` to the checkpoint. The written revisions must be newer than all that were saved
    /// before.
    fn save(&mut self, head: &kvraft::Head, changes: Unsaved) -> Result<()>;
    /// Durably replaces the whole checkpoint.
    fn replace(&mut self, head: &kvraft::Head, records: &[(Revision, Record)]) -> Result<()>;
    /// Rewrites the file if too much of it is unused, which delays the next checkpoint. Unless a
    /// user requested it, space that new writes are likely to reuse is kept.
    fn tidy(&mut self, is_requested: bool) -> Result<()>;
    /// Frees the engine's cache without writing anything. Returns whether there was one to free.
    fn release_memory(&mut self) -> bool;
    fn size_on_disk(&self) -> u64;
}
