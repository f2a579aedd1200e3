//! redb's storage backend: a file with read-ahead.
//!
//! redb reads the whole file to open it, and again to load it, one page at a time and mostly in order. One system call
//! per page would take a fifth of the startup time.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use raftlog::reserve;
use redb::{BackendError, StorageBackend};

/// The read-ahead size. A larger one would slow down random reads more than it speeds up sequential ones.
const READ_AHEAD_BYTES: usize = 32 << 10;
/// The file is synced after this many bytes. A larger sync would delay WAL syncs on the same disk, and so every write.
const MAX_UNSYNCED_BYTES: usize = 16 << 20;

#[derive(Debug)]
pub struct Storage {
    file: File,
    /// The directory whose reserved space is used when the disk is full.
    dir: PathBuf,
    unsynced_bytes: AtomicUsize,
    ahead: Mutex<ReadAhead>,
    is_frozen: Arc<AtomicBool>,
}

/// The read-ahead buffer: an up-to-date copy of a part of the file.
#[derive(Debug, Default)]
struct ReadAhead {
    begin: u64,
    bytes: Vec<u8>,
    /// The offset of the last read.
    last: u64,
}

impl ReadAhead {
    fn get(&self, offset: u64, length: usize) -> Option<&[u8]> {
        let from = usize::try_from(offset.checked_sub(self.begin)?).ok()?;
        self.bytes.get(from..from.checked_add(length)?)
    }

    fn fill(&mut self, file: &File, begin: u64) -> io::Result<()> {
        self.begin = begin;
        self.bytes.resize(READ_AHEAD_BYTES, 0);
        let read = file.read_at(&mut self.bytes, begin);
        self.bytes.truncate(*read.as_ref().unwrap_or(&0));
        read.map(drop)
    }
}

impl Storage {
    pub fn new(file: File, dir: PathBuf) -> Storage {
        Storage { file, dir, unsynced_bytes: AtomicUsize::new(0), ahead: Mutex::default(), is_frozen: Arc::default() }
    }

    /// Returns a flag that makes all later writes fail.
    pub fn freeze_flag(&self) -> Arc<AtomicBool> {
        self.is_frozen.clone()
    }

    /// Changes the file unless it is frozen, and discards what was read ahead.
    fn modify_file<T>(&self, change: impl FnOnce(&File) -> io::Result<T>) -> Result<T, BackendError> {
        if self.is_frozen.load(Ordering::Relaxed) {
            return Err(io::Error::from(io::ErrorKind::ReadOnlyFilesystem).into());
        }
        let mut ahead = self.ahead.lock();
        ahead.bytes.clear();
        Ok(change(&self.file)?)
    }
}

impl StorageBackend for Storage {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let mut ahead = self.ahead.lock();
        let is_sequential = offset.wrapping_sub(ahead.last) <= READ_AHEAD_BYTES as u64;
        ahead.last = offset;
        if is_sequential && ahead.get(offset, out.len()).is_none() {
            ahead.fill(&self.file, offset)?;
        }
        match ahead.get(offset, out.len()) {
            Some(bytes) => out.copy_from_slice(bytes),
            None => self.file.read_exact_at(out, offset)?,
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.modify_file(|file| reserve::set_len(&self.dir, file, length))
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.unsynced_bytes.store(0, Ordering::Relaxed);
        Ok(self.file.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if self.unsynced_bytes.load(Ordering::Relaxed) >= MAX_UNSYNCED_BYTES {
            self.sync_data()?;
        }
        self.unsynced_bytes.fetch_add(data.len(), Ordering::Relaxed);
        self.modify_file(|file| {
            loop {
                match file.write_all_at(data, offset) {
                    Err(error) if reserve::is_disk_full(&error) && reserve::transfer(&self.dir, file, offset) => {}
                    written => return written,
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn storage() -> Storage {
        Storage::new(tempfile::tempfile().expect("a temporary file"), PathBuf::new())
    }

    #[test]
    fn a_long_write_is_synced_in_parts() {
        let (storage, data) = (storage(), vec![1; 1 << 20]);
        (0..20).for_each(|_| storage.write(0, &data).expect("writable"));
        assert_eq!(storage.unsynced_bytes.into_inner(), 4 << 20);
    }

    proptest! {
        #[test]
        fn reads_return_the_latest_write(steps in prop::collection::vec((any::<bool>(), 0_usize..90, 1_usize..12), 1..60)) {
            const PAGE: usize = 4096;
            let storage = storage();
            let mut expected = vec![0; 102 * PAGE];
            storage.set_len(expected.len() as u64).expect("room");
            for (number, (writes, page, pages)) in steps.into_iter().enumerate() {
                let range = page * PAGE..(page + pages) * PAGE;
                if writes {
                    expected[range.clone()].fill(u8::try_from(number).expect("fewer than 60"));
                    storage.write(range.start as u64, &expected[range]).expect("writable");
                    continue;
                }
                // Read one page at a time, as redb does.
                for at in range.step_by(PAGE) {
                    let mut found = [0; PAGE];
                    storage.read(at as u64, &mut found).expect("readable");
                    prop_assert_eq!(&found[..], &expected[at..at + PAGE]);
                }
            }
        }
    }
}
