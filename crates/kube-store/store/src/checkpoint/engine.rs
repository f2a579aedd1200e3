//! Writes a checkpoint to redb in small non-durable transactions, followed by one durable transaction.
//!
//! A single large transaction would overflow redb's cache, and redb would then write its pages twice. A crash before
//! the durable transaction leaves the previous checkpoint intact.

use std::cell::OnceCell;
use std::fs::File;
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use anyhow::{Context, Result};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use redb::{Builder, Database, Durability, WriteTransaction};

use super::file::Storage;

/// The size of redb's page cache. At most half of it holds dirty pages.
const CACHE_BYTES: usize = 4 << 20;
/// The size of the entries in one transaction. Even with redb's overhead, its dirty pages easily fit in the cache.
pub const TRANSACTION_BYTES: usize = 512 << 10;

/// The commit duration of every redb transaction in this process, including any sync, with etcd's buckets.
pub static COMMIT_SECONDS: LazyLock<Histogram> = LazyLock::new(|| Histogram::new(exponential_buckets(0.001, 2.0, 14)));

pub struct Engine {
    /// The open database. It is empty from [`Engine::close_until_used`] until the next use.
    open: OnceCell<Open>,
    /// The file and its directory. Absent with the simulated disks of tests.
    file: Option<(File, PathBuf)>,
    /// There are non-durable commits since the last durable one.
    has_undurable_commits: bool,
    /// This process made the last commit, so redb can open the file again without walking it.
    has_committed: bool,
}

struct Open {
    db: Database,
    is_frozen: Arc<AtomicBool>,
}

impl Open {
    fn new((file, dir): &(File, PathBuf), verified: bool) -> Result<Open> {
        let storage = Storage::new(file.try_clone()?, dir.clone());
        Ok(Open { is_frozen: storage.freeze_flag(), db: builder(verified).create_with_backend(storage)? })
    }
}

impl Engine {
    /// Skips redb's integrity check if the caller has `verified` every page.
    pub fn open(path: &Path, verified: bool) -> Result<Engine> {
        let file = File::options().read(true).write(true).create(true).truncate(false).open(path);
        let file = file.map(|file| (file, path.parent().unwrap_or(path).to_owned()));
        let engine =
            file.map_err(anyhow::Error::from).and_then(|file| Ok(Engine::of(Open::new(&file, verified)?, Some(file))));
        engine.with_context(|| {
            format!(
                "cannot open the checkpoint {}. If it is corrupt, check the disk, then remove the member and add it \
                 again with an empty data directory. A single-member cluster must be restored from a snapshot",
                path.display()
            )
        })
    }

    #[cfg(test)]
    pub fn with_backend(backend: impl redb::StorageBackend, verified: bool) -> Result<Engine> {
        Ok(Engine::of(Open { db: builder(verified).create_with_backend(backend)?, is_frozen: Arc::default() }, None))
    }

    fn of(open: Open, file: Option<(File, PathBuf)>) -> Engine {
        Engine { open: open.into(), file, has_undurable_commits: false, has_committed: false }
    }

    /// Returns the database, which is opened again if it was suspended.
    pub fn db(&self) -> Result<&Database> {
        if let Some(open) = self.open.get() {
            return Ok(&open.db);
        }
        let open = self.reopen().context("cannot reopen the checkpoint")?;
        Ok(&self.open.get_or_init(|| open).db)
    }

    fn reopen(&self) -> Result<Open> {
        let open = Open::new(self.file.as_ref().expect("only an engine with a file is suspended"), true)?;
        // Pages that the last checkpoint freed cannot be reused until the next durable commit.
        let mut transaction = open.db.begin_write()?;
        transaction.set_quick_repair(true);
        transaction.commit()?;
        Ok(open)
    }

    /// Frees redb's cache, which only closing the database does. Returns whether it was closed.
    ///
    /// Closing is not allowed to write, so it cannot fail on a full disk. The file stays as after a crash.
    pub fn close_until_used(&mut self) -> bool {
        if self.has_undurable_commits || !self.has_committed || self.file.is_none() {
            return false;
        }
        self.open.take().inspect(|open| open.is_frozen.store(true, Ordering::Relaxed)).is_some()
    }

    /// Runs a non-durable transaction, which [`Engine::write_durable`] later makes durable.
    pub fn write_non_durable<T>(&mut self, body: impl FnOnce(&WriteTransaction) -> Result<T>) -> Result<T> {
        self.write(Durability::None, body)
    }

    /// Runs the last transaction of a checkpoint, and makes it and all earlier ones durable.
    pub fn write_durable<T>(&mut self, body: impl FnOnce(&WriteTransaction) -> Result<T>) -> Result<T> {
        let done = self.write(Durability::Immediate, body)?;
        (self.has_undurable_commits, self.has_committed) = (false, true);
        Ok(done)
    }

    fn write<T>(&mut self, durability: Durability, body: impl FnOnce(&WriteTransaction) -> Result<T>) -> Result<T> {
        self.has_undurable_commits = true;
        let mut transaction = self.db()?.begin_write()?;
        // Saves the allocator's state, which redb otherwise rebuilds from the whole file after a crash.
        transaction.set_quick_repair(matches!(durability, Durability::Immediate));
        transaction.set_durability(durability)?;
        let done = body(&transaction)?;
        failpoint!("checkpoint-before-commit");
        let start = Instant::now();
        transaction.commit()?;
        COMMIT_SECONDS.observe(start.elapsed().as_secs_f64());
        Ok(done)
    }
}

impl Drop for Engine {
    /// Closing the database makes every step durable. After a failure between steps, that would store a partial
    /// checkpoint, so the database is leaked instead and the file stays as after a crash.
    fn drop(&mut self) {
        if self.has_undurable_commits {
            mem::forget(self.open.take());
        }
    }
}

fn builder(verified: bool) -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES);
    builder.set_check_integrity_on_open(!verified);
    builder
}
