//! Disk space that is set aside in a directory, so that the store can write after another program has filled the disk.
//!
//! The files are empty, and have their blocks allocated beyond their end. Copies and archives of them take no space.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::fcntl::{FallocateFlags, fallocate};

/// Each reserved file has the size of a WAL segment.
const FILE_BYTES: u32 = 16 << 20;
const RESERVED_FILE_COUNT: u32 = 4;
/// Freed space is allocated in steps of this size, because an allocation that does not fit may get nothing.
const STEP_BYTES: u64 = 256 << 10;
/// The checkpoint writes neighboring pages out of order, within about this distance.
const WRITE_REORDER_BYTES: u64 = 2 << 20;
/// The reserve is refilled only if this much disk space stays free afterward.
const KEPT_FREE_BYTES: u64 = 64 << 20;

fn reserved_file_paths(dir: &Path) -> impl Iterator<Item = PathBuf> {
    (0..RESERVED_FILE_COUNT).map(move |number| dir.join(format!("{number}.reserve")))
}

fn is_allocated(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.blocks() * 512 >= FILE_BYTES.into())
}

/// Allocates what is missing, if the disk has room. Does nothing on a file system that cannot preallocate.
pub fn refill(dir: &Path) -> io::Result<()> {
    for path in reserved_file_paths(dir).filter(|path| !is_allocated(path)) {
        if !has_room(dir, KEPT_FREE_BYTES + u64::from(FILE_BYTES)) {
            break;
        }
        // Do not truncate the file, because the WAL may have just renamed it and started to use it.
        match allocate(&File::options().append(true).create(true).open(path)?, 0, FILE_BYTES.into()) {
            Err(error) if error.kind() == ErrorKind::Unsupported => break,
            allocated => allocated?,
        }
    }
    Ok(())
}

/// Renames a reserved file to `path`, so that no other writer can get its space. Returns false if none is left.
pub(crate) fn claim_reserved_file(dir: &Path, path: &Path) -> bool {
    use_reserved_file(dir, |reserved| fs::rename(reserved, path))
}

/// Frees a reserved file, and allocates its space to `file`, first around `offset`. Returns false if none is left.
pub fn transfer(dir: &Path, file: &File, offset: u64) -> bool {
    let wanted = allocated_bytes(file) + u64::from(FILE_BYTES);
    let is_freed = use_reserved_file(dir, |reserved| fs::remove_file(reserved));
    if is_freed {
        // Another writer may get some of the space first. The caller's next write shows whether enough was left.
        allocate_sparse_blocks(file, offset.saturating_sub(WRITE_REORDER_BYTES), wanted);
    }
    is_freed
}

/// Sets the length of a file in `dir`. On a nearly full disk, the file keeps its space even if it gets shorter.
pub fn set_len(dir: &Path, file: &File, length: u64) -> io::Result<()> {
    let kept = if has_room(dir, FILE_BYTES.into()) { 0 } else { allocated_bytes(file) };
    file.set_len(length).inspect(|()| allocate_sparse_blocks(file, 0, kept))
}

/// Allocates a file's blocks from `first` to its end, and then from its start, until it has `bytes` or the disk is full.
fn allocate_sparse_blocks(file: &File, first: u64, bytes: u64) {
    let steps = |from: u64, to: u64| (from / STEP_BYTES..to.div_ceil(STEP_BYTES)).map(|step| step * STEP_BYTES);
    for offset in steps(first, file.metadata().map_or(0, |found| found.len())).chain(steps(0, bytes)) {
        if allocated_bytes(file) >= bytes || allocate(file, offset, STEP_BYTES).is_err() {
            break;
        }
    }
}

fn allocated_bytes(file: &File) -> u64 {
    file.metadata().map_or(0, |found| found.blocks() * 512)
}

fn use_reserved_file(dir: &Path, action: impl Fn(&Path) -> io::Result<()>) -> bool {
    let is_spent = reserved_file_paths(dir).any(|path| is_allocated(&path) && action(&path).is_ok());
    if is_spent {
        let left_bytes = reserved_file_paths(dir).filter(|path| is_allocated(path)).map(|_| FILE_BYTES).sum::<u32>();
        tracing::warn!(dir = %dir.display(), left_bytes, "disk is full; using reserved space. Free space on the disk");
    }
    is_spent
}

fn allocate(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    Ok(fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, offset.cast_signed(), bytes.cast_signed())?)
}

/// Whether the file system of `path` has this many bytes free, or cannot be measured.
pub fn has_room(path: &Path, bytes: u64) -> bool {
    nix::sys::statvfs::statvfs(path).ok().is_none_or(|disk| disk.blocks_available() * disk.fragment_size() >= bytes)
}

/// Whether the disk is full, and `dir` has neither a reserved file nor a spare segment left.
pub fn is_exhausted(dir: &Path) -> bool {
    let Ok(disk) = nix::sys::statvfs::statvfs(dir) else { return false };
    // Root may use the blocks that ext4 reserves, except for up to 16 MiB.
    let blocks = if nix::unistd::geteuid().is_root() { disk.blocks_free() } else { disk.blocks_available() };
    // A `tmp` file is a spare segment that is still being filled with zeros.
    let is_unused = |path: PathBuf| {
        path.extension().is_some_and(|end| end == "reserve" || end == "spare" || end == "tmp") && is_allocated(&path)
    };
    blocks * disk.fragment_size() < 2 * u64::from(FILE_BYTES)
        && fs::read_dir(dir).is_ok_and(|entries| !entries.flatten().map(|entry| entry.path()).any(is_unused))
}

/// Whether a write failed for lack of space.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_used_file_by_file_and_refilled() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (dir, segment, checkpoint) = (dir.path(), dir.path().join("segment"), dir.path().join("checkpoint"));
        let file = File::create(&checkpoint).expect("writable");
        // A copy of a data directory has the files without their space.
        File::create(dir.join("0.reserve")).expect("writable");
        assert!(!claim_reserved_file(dir, &segment) && !transfer(dir, &file, 0));
        for _ in 0..2 {
            refill(dir).expect("a healthy disk");
            assert!(reserved_file_paths(dir).all(|path| path.metadata().is_ok_and(|file| file.len() == 0)));
            assert!(claim_reserved_file(dir, &segment) && is_allocated(&segment));
            assert_eq!([(); 4].map(|()| transfer(dir, &file, 0)), [true, true, true, false]);
            assert!(allocated_bytes(&file) >= (3 * FILE_BYTES).into());
        }
    }
}
