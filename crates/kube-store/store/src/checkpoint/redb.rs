//! The checkpoint in one file of redb, a copy-on-write B-tree.
//!
//! Records are stored in revision order, so a checkpoint only appends and removes. Appended pages are packed full, and
//! the next checkpoint can reuse removed ones. If too much space is unused, the live records are copied to a new file,
//! which then replaces the old one.
//!
//! ```text
//! <dir>/state.redb       the checkpoint
//! <dir>/state.redb.new   the next file, incomplete: removed when the checkpoint is opened
//! ```
//!
//! Opening verifies the checksum of every page, because redb can panic if it reads a damaged page later.

use std::fs::{self, File};
use std::iter::Peekable;
use std::ops::{Bound, RangeInclusive};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};
use mvcc::{Revision, StoredVersion, UnsavedChanges};
use prost::Message;
use raftlog::reserve;
use redb::{Database, Range, ReadableDatabase, ReadableTable, Table, TableDefinition, WriteTransaction};

use super::engine::{Engine, TRANSACTION_BYTES};
use super::load;
use super::record::{self, Key};
use super::scan::scan;
use crate::fileutil::{self, sync_dir};
use crate::pb::kvraft;
use crate::state::State;

/// The number of revisions removed per transaction, chosen so that the pages that it reads fit in redb's cache.
const REMOVALS_PER_TRANSACTION: usize = 200;
/// Revisions that are at most this far apart are removed in one range scan.
const MAX_REVISION_GAP: i64 = 16;
/// A file is rewritten when it exceeds this percentage of the space its entries need, plus [`ALLOWED_UNUSED_BYTES`].
pub const MAX_SPACE_PERCENT: u64 = 150;
const ALLOWED_UNUSED_BYTES: u64 = 16 << 20;
/// redb's overhead per entry: the key and the value's end offset.
const ENTRY_OVERHEAD_BYTES: usize = size_of::<(i64, i64, u32)>();
const WRITE_FAILED: &str = "cannot write the checkpoint";

pub(super) const RECORDS: TableDefinition<Key, &[u8]> = TableDefinition::new("records");
pub(super) const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");
pub(super) const HEADER_KEY: &str = "head";

pub struct Checkpoint {
    path: PathBuf,
    engine: Engine,
    /// The total size of the records' entries, without unused space.
    entry_bytes: u64,
    /// The highest `entry_bytes` since the file was last rewritten.
    peak_bytes: u64,
    /// The state and `entry_bytes` that [`Checkpoint::open`] read. They are kept for `load`, and dropped by a write.
    scanned: Option<(State, u64)>,
}

pub(super) fn entry_bytes(piece: &[u8]) -> u64 {
    u64::try_from(piece.len() + ENTRY_OVERHEAD_BYTES).expect("usize fits u64")
}

impl Checkpoint {
    pub fn open(dir: &Path) -> Result<Checkpoint> {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let path = dir.join("state.redb");
        let temporary = temporary_path(&path);
        fileutil::remove(&temporary)?;
        let exists = path.try_exists().with_context(|| format!("cannot check whether {} exists", path.display()))?;
        if !exists {
            let engine = rename_into_place(Engine::open(&temporary, false)?, &temporary, &path)?;
            return Ok(Checkpoint { path, engine, entry_bytes: 0, peak_bytes: 0, scanned: None });
        }
        let file = File::open(&path).with_context(|| format!("cannot open the checkpoint {}", path.display()))?;
        let start = Instant::now();
        let scanned = scan(&|offset, out| file.read_exact_at(out, offset));
        match &scanned {
            Ok((_, bytes)) => tracing::info!(bytes, took_ms = start.elapsed().as_millis(), "loaded the checkpoint"),
            Err(error) => tracing::info!(reason = format!("{error:#}"), "running a full check of the checkpoint"),
        }
        let engine = Engine::open(&path, scanned.is_ok())?;
        Ok(Checkpoint { path, engine, entry_bytes: 0, peak_bytes: 0, scanned: scanned.ok() })
    }

    #[cfg(test)]
    pub fn with_backend(backend: impl redb::StorageBackend) -> Result<Checkpoint> {
        let scanned = scan(&|offset, out| backend.read(offset, out).map_err(std::io::Error::other)).ok();
        let engine = Engine::with_backend(backend, scanned.is_some())?;
        Ok(Checkpoint { path: PathBuf::new(), engine, entry_bytes: 0, peak_bytes: 0, scanned })
    }

    /// Copies the live entries to a new file, which replaces the old one. Returns false if the disk has no room.
    fn rewrite(&mut self) -> Result<bool> {
        if !reserve::has_room(&self.path, self.entry_bytes * MAX_SPACE_PERCENT / 100 + ALLOWED_UNUSED_BYTES) {
            return Ok(false);
        }
        let temporary = temporary_path(&self.path);
        fileutil::remove(&temporary)?;
        let copied =
            Engine::open(&temporary, false).and_then(|mut fresh| copy(self.engine.db()?, &mut fresh).map(|()| fresh));
        if copied.is_err() && !reserve::has_room(&self.path, ALLOWED_UNUSED_BYTES) {
            // A failed engine keeps its file open, so only truncation frees the space.
            let _ = File::create(&temporary);
            return fileutil::remove(&temporary).map(|()| false);
        }
        self.engine = rename_into_place(copied.context("cannot defragment the checkpoint")?, &temporary, &self.path)?;
        Ok(true)
    }

    /// Loads the last complete checkpoint, if there is one.
    pub fn load(&mut self) -> Result<Option<State>> {
        let loaded = match self.scanned.take() {
            None => load::load(self.engine.db()?)?,
            scanned => scanned,
        };
        let Some((state, entry_bytes)) = loaded else {
            return Ok(None);
        };
        self.entry_bytes = entry_bytes;
        // The peak is not stored. Derive it from the file's size, so that a restart does not trigger defragmentation.
        self.peak_bytes = entry_bytes.max(self.size_on_disk() * 100 / MAX_SPACE_PERCENT);
        Ok(Some(state))
    }

    /// Returns whether the last checkpoint is a snapshot from the leader, after which the log had to be reset.
    pub fn is_leader_snapshot(&self) -> Result<bool> {
        Ok(load::read_header(self.engine.db()?)?.is_some_and(|head| head.installed))
    }

    /// Durably applies `changes`. The written revisions must be newer than all that were saved before.
    pub fn save(&mut self, head: &kvraft::Head, changes: UnsavedChanges) -> Result<()> {
        self.scanned = None;
        let UnsavedChanges { written, mut removed, .. } = changes;
        removed.sort_unstable();
        let removed_bytes = remove(&mut self.engine, &removed)?;
        let added = append(&mut self.engine, &written)?;
        commit_header(&mut self.engine, head)?;
        self.entry_bytes = (self.entry_bytes + added).saturating_sub(removed_bytes);
        Ok(())
    }

    /// Durably replaces the whole checkpoint.
    pub fn replace(&mut self, head: &kvraft::Head, records: &[(Revision, StoredVersion)]) -> Result<()> {
        self.scanned = None;
        self.engine.write_non_durable(|transaction| Ok(transaction.delete_table(RECORDS)?)).context(WRITE_FAILED)?;
        let added = append(&mut self.engine, records)?;
        commit_header(&mut self.engine, head)?;
        self.entry_bytes = added;
        Ok(())
    }

    /// Rewrites the file if too much of it is unused, which delays the next checkpoint. Unless a user requested it,
    /// space that new writes are likely to reuse is kept.
    pub fn defragment_if_sparse(&mut self, is_requested: bool) -> Result<()> {
        self.peak_bytes = self.peak_bytes.max(self.entry_bytes);
        // A periodic compaction removes up to half of the entries, and new writes soon need that space again.
        let needed = if is_requested { self.entry_bytes } else { self.peak_bytes.min(2 * self.entry_bytes) };
        let before = self.size_on_disk();
        if before <= needed * MAX_SPACE_PERCENT / 100 + ALLOWED_UNUSED_BYTES {
            return Ok(());
        }
        let start = Instant::now();
        if !self.rewrite()? {
            tracing::warn!(bytes = before, "not enough free disk space to defragment the checkpoint");
            return Ok(());
        }
        self.peak_bytes = self.entry_bytes;
        let (bytes, took_ms) = (self.size_on_disk(), start.elapsed().as_millis());
        tracing::info!(before, bytes, took_ms, "defragmented the checkpoint to release disk space");
        Ok(())
    }

    /// Frees redb's cache without writing anything. Returns whether there was one to free.
    pub fn release_memory(&mut self) -> bool {
        self.engine.close_until_used()
    }

    /// Returns the size of the file's allocated blocks, because the file is sparse beyond its used pages.
    pub fn size_on_disk(&self) -> u64 {
        fs::metadata(&self.path).map_or(0, |file| file.blocks() * 512)
    }
}

fn commit_header(engine: &mut Engine, head: &kvraft::Head) -> Result<()> {
    let last = engine.write_durable(|transaction| {
        // Loading requires both tables to exist.
        transaction.open_table(RECORDS)?;
        transaction.open_table(META)?.insert(HEADER_KEY, &head.encode_to_vec()[..])?;
        Ok(())
    });
    last.context(WRITE_FAILED)
}

/// Appends records, and returns the total size of their entries.
fn append(engine: &mut Engine, written: &[(Revision, StoredVersion)]) -> Result<u64> {
    let mut bytes = 0;
    for records in split_into_steps(written) {
        bytes += engine.write_non_durable(|transaction| append_all(transaction, records)).context(WRITE_FAILED)?;
    }
    Ok(bytes)
}

/// Splits records into chunks of about [`TRANSACTION_BYTES`].
fn split_into_steps(written: &[(Revision, StoredVersion)]) -> impl Iterator<Item = &[(Revision, StoredVersion)]> {
    let mut bytes = 0;
    written.chunk_by(move |(_, kv), _| {
        bytes += kv.uncompressed_bytes() + ENTRY_OVERHEAD_BYTES;
        let more = bytes < TRANSACTION_BYTES;
        bytes = if more { bytes } else { 0 };
        more
    })
}

fn append_all(transaction: &WriteTransaction, written: &[(Revision, StoredVersion)]) -> Result<u64> {
    let mut bytes = 0;
    let mut encoded = Vec::new();
    let mut records = transaction.open_table(RECORDS)?;
    let mut end = records.upper_bound_mut(Bound::<Key>::Unbounded)?;
    for (revision, kv) in written {
        record::encode(&kv.load(), &mut encoded);
        for (key, piece) in record::split_into_pieces(*revision, &encoded) {
            end.insert_before(key, piece).with_context(|| format!("cannot write revision {}", revision.main))?;
            bytes += entry_bytes(piece);
        }
    }
    end.close()?;
    Ok(bytes)
}

/// Removes revisions, which must be sorted, and returns the total size of their entries.
fn remove(engine: &mut Engine, removed: &[Revision]) -> Result<u64> {
    let mut bytes = 0;
    for part in removed.chunks(REMOVALS_PER_TRANSACTION) {
        read_ahead(engine.db()?, part).context(WRITE_FAILED)?;
        let step = |transaction: &WriteTransaction| remove_all(&mut transaction.open_table(RECORDS)?, part);
        bytes += engine.write_non_durable(step).context(WRITE_FAILED)?;
    }
    Ok(bytes)
}

/// Loads the pages that a removal will rewrite into the cache. A page that is first read during the transaction would
/// evict a dirty page, which would then be written twice.
fn read_ahead(db: &Database, removed: &[Revision]) -> Result<()> {
    let records = db.begin_read()?.open_table(RECORDS)?;
    for run in group_nearby_revisions(removed) {
        for entry in records.range(key_range_of(run))? {
            entry?;
        }
    }
    Ok(())
}

fn remove_all(records: &mut Table<Key, &[u8]>, removed: &[Revision]) -> Result<u64> {
    let mut bytes = 0;
    for run in group_nearby_revisions(removed) {
        records.retain_in(key_range_of(run), |(main, sub, _), piece| {
            let is_removed = run.binary_search(&Revision { main, sub }).is_ok();
            bytes += if is_removed { entry_bytes(piece) } else { 0 };
            !is_removed
        })?;
    }
    Ok(bytes)
}

fn group_nearby_revisions(removed: &[Revision]) -> impl Iterator<Item = &[Revision]> {
    removed.chunk_by(|a, b| b.main - a.main <= MAX_REVISION_GAP)
}

/// Returns the range of keys from the first to the last revision of `run`.
fn key_range_of(run: &[Revision]) -> RangeInclusive<Key> {
    let (first, last) = (run[0], run[run.len() - 1]);
    (first.main, first.sub, 0)..=(last.main, last.sub, u32::MAX)
}

fn copy(from: &Database, to: &mut Engine) -> Result<()> {
    let read = from.begin_read()?;
    let records = read.open_table(RECORDS)?;
    let mut entries = records.iter()?.peekable();
    while entries.peek().is_some() {
        to.write_non_durable(|transaction| copy_step(&mut entries, transaction))?;
    }
    let meta = read.open_table(META)?;
    to.write_durable(|transaction| {
        transaction.open_table(RECORDS)?;
        let mut copied = transaction.open_table(META)?;
        for entry in meta.iter()? {
            let (key, value) = entry?;
            copied.insert(key.value(), value.value())?;
        }
        Ok(())
    })
}

/// Copies about [`TRANSACTION_BYTES`] of entries.
fn copy_step(entries: &mut Peekable<Range<'_, Key, &'static [u8]>>, to: &WriteTransaction) -> Result<()> {
    let mut records = to.open_table(RECORDS)?;
    let mut end = records.upper_bound_mut(Bound::<Key>::Unbounded)?;
    let mut bytes = 0;
    for entry in entries {
        let (key, piece) = entry?;
        end.insert_before(key.value(), piece.value())?;
        bytes += piece.value().len() + ENTRY_OVERHEAD_BYTES;
        if bytes >= TRANSACTION_BYTES {
            break;
        }
    }
    end.close()?;
    Ok(())
}

/// Renames a complete, synced file to the checkpoint's path. The file at that path is therefore always complete, which
/// matters because redb cannot open a partly created file.
fn rename_into_place(engine: Engine, temporary: &Path, path: &Path) -> Result<Engine> {
    failpoint!("checkpoint-before-rename");
    fs::rename(temporary, path).with_context(|| format!("cannot rename {}", temporary.display()))?;
    sync_dir(path.parent().expect("a file lies in a directory"))?;
    Ok(engine)
}

fn temporary_path(path: &Path) -> PathBuf {
    path.with_extension("redb.new")
}
