//! A small file that reserves disk space for the runtime.
//!
//! A pod can fill the disk between two eviction checks. A runtime on the same disk then cannot record that the pod's
//! containers have exited, so it never removes them and their files. Deleting the reserve breaks that deadlock.

use std::fs::{self, File};
use std::path::Path;

const FILE_NAME: &str = "disk-reserve";
/// Enough for a few blocks of each container's status, and for the runtime's database to grow.
const BYTES: u32 = 4 << 20;

/// Creates the reserve, unless it exists or the disk is nearly full.
pub fn ensure(root_dir: &Path) {
    let path = root_dir.join(FILE_NAME);
    if path.metadata().is_ok_and(|file| file.len() > 0) || has_less_free_than(root_dir, 4 * BYTES) {
        return;
    }
    if let Err(error) = File::create(&path).and_then(|file| Ok(nix::fcntl::posix_fallocate(&file, 0, BYTES.into())?)) {
        tracing::warn!(%error, path = %path.display(), "failed to allocate the emergency disk reserve file");
    }
}

/// Deletes the reserve if the disk is full. Call it only after the container was killed, which would otherwise use the
/// space.
pub fn release_if_full(root_dir: &Path) {
    if has_less_free_than(root_dir, BYTES) && fs::remove_file(root_dir.join(FILE_NAME)).is_ok() {
        tracing::warn!("disk is full; deleted the disk reserve file to free space for the container runtime");
    }
}

fn has_less_free_than(dir: &Path, bytes: u32) -> bool {
    nix::sys::statvfs::statvfs(dir).is_ok_and(|disk| disk.blocks_available() * disk.fragment_size() < bytes.into())
}
