//! Spare files, which new segments overwrite in place.
//!
//! Syncing overwritten blocks writes no file system metadata. Syncing an append, or a write to space that was only
//! reserved, does, and takes about twice as long. A segment therefore overwrites either a segment that a checkpoint
//! has made obsolete, or a file of zeros that was written while the previous segment was in use.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, PosixFadviseAdvice, fallocate, posix_fadvise};

use crate::error::{Error, io_error};
use crate::reserve;
use crate::tail::BLOCK;

const SUFFIX: &str = "spare";
/// The suffix of zero-filled files, whose names must not collide with those of recycled segments.
const ZEROS_SUFFIX: &str = "zeros.spare";
/// The suffix of files that are still being written, and so were never used.
const TEMPORARY_SUFFIX: &str = "tmp";
/// The most spare files that are kept. Further obsolete segments are deleted.
const MAX_SPARES: usize = 4;
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

#[derive(Debug)]
pub(crate) struct SpareFiles {
    dir: PathBuf,
    /// The size of each file.
    file_bytes: u64,
    files: Vec<PathBuf>,
    filling: Option<JoinHandle<Result<PathBuf, Error>>>,
}

impl SpareFiles {
    /// Finds the existing spare files, and removes those that have the wrong size or are incomplete.
    pub fn open(dir: &Path, segment_bytes: u64) -> Result<SpareFiles, Error> {
        let file_bytes = segment_bytes.next_multiple_of(BLOCK);
        let mut files = Vec::new();
        for entry in fs::read_dir(dir).map_err(io_error("list", dir))? {
            let path = entry.map_err(io_error("list", dir))?.path();
            let spare = path.extension().is_some_and(|suffix| suffix == SUFFIX);
            if spare && has_segment_size(&path, file_bytes)? {
                files.push(path);
            } else if spare || path.extension().is_some_and(|suffix| suffix == TEMPORARY_SUFFIX) {
                fs::remove_file(&path).map_err(io_error("remove", &path))?;
            }
        }
        Ok(SpareFiles { dir: dir.to_owned(), file_bytes, files, filling: None })
    }

    /// Starts writing a spare file, if there is none.
    pub fn prepare_in_background(&mut self, number: u64) {
        if self.files.is_empty() && self.filling.is_none() {
            let (dir, bytes) = (self.dir.clone(), self.file_bytes);
            let fill = move || create_zeroed_spare(&dir, number, bytes);
            // If no thread can be started, the file is written when it is needed.
            self.filling = thread::Builder::new().name("log-room".to_owned()).spawn(fill).ok();
        }
    }

    /// Returns a spare file for the segment `number`, and waits for it to be written if necessary.
    pub fn take(&mut self, number: u64) -> Result<PathBuf, Error> {
        if let Some(path) = self.files.pop() {
            return Ok(path);
        }
        match self.filling.take() {
            // Try again after a failure, because the disk may have room now.
            Some(filling) => filling.join().unwrap_or(Err(Error::Failed)).or_else(|_| self.create_spare(number)),
            None => self.create_spare(number),
        }
    }

    fn create_spare(&self, number: u64) -> Result<PathBuf, Error> {
        create_zeroed_spare(&self.dir, number, self.file_bytes)
    }

    /// Recycles or deletes an obsolete segment.
    pub fn recycle(&mut self, segment: &Path) -> Result<(), Error> {
        let spare = segment.with_extension(SUFFIX);
        if self.files.len() >= MAX_SPARES || self.files.contains(&spare) || !has_segment_size(segment, self.file_bytes)?
        {
            return fs::remove_file(segment).map_err(io_error("remove", segment));
        }
        fs::rename(segment, &spare).map_err(io_error("rename", segment))?;
        self.files.push(spare);
        Ok(())
    }
}

impl Drop for SpareFiles {
    /// Waits for the background thread, so that nothing writes to the directory afterward.
    fn drop(&mut self) {
        if let Some(filling) = self.filling.take() {
            let _ = filling.join();
        }
    }
}

/// Returns whether a file can be reused. An oversized batch may have made it larger than a segment.
fn has_segment_size(path: &Path, file_bytes: u64) -> Result<bool, Error> {
    let length = fs::metadata(path).map_err(io_error("stat", path))?.len();
    Ok((file_bytes..=2 * file_bytes).contains(&length))
}

/// Writes a file of zeros, and renames it to a spare once it is durable.
fn create_zeroed_spare(dir: &Path, number: u64, bytes: u64) -> Result<PathBuf, Error> {
    let path = dir.join(format!("{number:016x}.{ZEROS_SUFFIX}"));
    let temporary = path.with_extension(TEMPORARY_SUFFIX);
    let created = File::create(&temporary).map_err(io_error("create", &temporary));
    let allocated = match created.and_then(|file| allocate(&file, &temporary, bytes)) {
        Err(Error::Io { source, .. })
            if reserve::is_disk_full(&source) && reserve::claim_reserved_file(dir, &temporary) =>
        {
            Ok(())
        }
        allocated => allocated,
    };
    let filled = allocated
        .and_then(|()| write_zeros(&temporary, bytes))
        .and_then(|()| fs::rename(&temporary, &path).map_err(io_error("rename", &temporary)));
    if filled.is_err() {
        // On a full disk, a partial file would waste the remaining space.
        let _ = fs::remove_file(&temporary);
    }
    filled.map(|()| path)
}

fn write_zeros(path: &Path, bytes: u64) -> Result<(), Error> {
    let mut file = File::options().write(true).open(path).map_err(io_error("open", path))?;
    let mut left = usize::try_from(bytes).expect("a segment fits memory");
    while left > 0 {
        let zeros = &ZEROS[..left.min(ZEROS.len())];
        file.write_all(zeros).map_err(io_error("write", path))?;
        left -= zeros.len();
    }
    file.sync_all().map_err(io_error("sync", path))?;
    // The zeros are never read. If this fails, they only use page cache.
    let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
    Ok(())
}

/// Allocates the file's space with one call, so that it is contiguous.
pub(crate) fn allocate(file: &File, path: &Path, bytes: u64) -> Result<(), Error> {
    // On a full disk, XFS refuses to allocate even blocks that the file has.
    if file.metadata().is_ok_and(|found| found.len().min(found.blocks() * 512) >= bytes) {
        return Ok(());
    }
    let length = i64::try_from(bytes).expect("segments are far smaller");
    match fallocate(file, FallocateFlags::empty(), 0, length) {
        // Without `fallocate`, the WAL still works, but is slower.
        Err(Errno::EOPNOTSUPP) => Ok(()),
        allocated => allocated.map_err(|errno| io_error("allocate disk space for", path)(errno.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spare_is_a_file_of_its_own() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut spares = SpareFiles::open(dir.path(), 4096).expect("an empty directory");
        spares.prepare_in_background(3);
        // The segment used another spare while its zeros were being written, and is now obsolete.
        let segment = dir.path().join("0000000000000003.wal");
        fs::rename(spares.create_spare(9).expect("a healthy disk"), &segment).expect("renamable");
        spares.recycle(&segment).expect("a healthy disk");
        for number in 4..7 {
            let taken = spares.take(number).expect("a healthy disk");
            fs::rename(&taken, dir.path().join(format!("{number}.wal"))).expect("it is there");
        }
    }
}
