//! Applies `fsGroup`: assigns a volume's files to the pod's group, and gives the group read and write access.
//!
//! Another pod may be writing to the volume. Each file is opened relative to its open parent directory, never by its
//! full path, so no symlink can lead out of the volume.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use kubelet_common::blocking;
use kubelet_common::fs::ignore_not_found;
use kubelet_common::interrupt;
use nix::fcntl::OFlag;

use crate::mounts::path_error;
use crate::volume::Result;

/// The maximum directory depth. Each level holds two file descriptors.
const MAX_DEPTH: usize = 256;

#[derive(Clone, Copy, Debug)]
pub struct FsGroup {
    pub id: u32,
    /// Set by `fsGroupChangePolicy: OnRootMismatch`: a volume whose top directory already has the group is left
    /// unchanged.
    pub on_root_mismatch: bool,
}

impl FsGroup {
    pub fn of(pod: &Pod) -> Option<Self> {
        let context = pod.spec.as_ref()?.security_context.as_ref()?;
        let on_root_mismatch = context.fs_group_change_policy.as_deref() == Some("OnRootMismatch");
        Some(Self { id: u32::try_from(context.fs_group?).ok()?, on_root_mismatch })
    }
}

pub async fn apply_fs_group(dir: &Path, group: Option<FsGroup>) -> Result<()> {
    let Some(group) = group else { return Ok(()) };
    let (top, token) = (dir.to_owned(), interrupt::token());
    let done =
        blocking::spawn(move || apply_recursively(&top.canonicalize()?, group, 0, &|| token.is_cancelled())).await;
    done.map_err(io::Error::other).flatten().map_err(|error| format!("applyFSGroup failed: {}", path_error(dir)(error)))
}

/// Applies the group recursively. A directory is changed after its contents, so a changed top directory means
/// completion.
fn apply_recursively(path: &Path, group: FsGroup, depth: usize, is_cancelled: &dyn Fn() -> bool) -> io::Result<()> {
    if is_cancelled() {
        return Err(io::Error::other(interrupt::CANCELED));
    }
    let file = File::options().read(true).custom_flags((OFlag::O_PATH | OFlag::O_NOFOLLOW).bits()).open(path)?;
    let (found, open) = (file.metadata()?, PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd())));
    let mode = found.mode() & 0o7777 | if found.is_dir() { 0o2770 } else { 0o660 };
    let is_done = found.gid() == group.id && found.mode() & 0o7777 == mode;
    if found.is_symlink() || (is_done && depth == 0 && group.on_root_mismatch) {
        return Ok(());
    }
    if found.is_dir() && depth < MAX_DEPTH {
        for entry in std::fs::read_dir(&open)? {
            ignore_not_found(apply_recursively(&entry?.path(), group, depth + 1, is_cancelled))?;
        }
    }
    // Errors are ignored, because snapshots are read-only and file servers may squash root, and the pod can often run
    // anyway.
    let change = || {
        std::os::unix::fs::chown(&open, None, Some(group.id))?;
        std::fs::set_permissions(&open, Permissions::from_mode(mode))
    };
    if !is_done && let Err(error) = change() {
        tracing::debug!(%error, file = ?path.file_name(), "failed to apply fsGroup to file");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn symlinks_are_not_followed_and_a_matching_root_is_skipped() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        let file = |path: &Path| File::options().create(true).append(true).mode(0o600).open(path).expect("a file");
        let mode = |path: &Path| path.metadata().expect("there").mode() & 0o7777;
        std::fs::create_dir_all(volume.join("below")).expect("writable");
        let id = file(&outside).metadata().expect("there").gid();
        file(&volume.join("below/first"));
        std::os::unix::fs::symlink(dir.path(), volume.join("out")).expect("a link");
        apply_fs_group(&volume, Some(FsGroup { id, on_root_mismatch: true })).await.expect("given");
        assert_eq!((mode(&volume.join("below/first")), mode(&volume) & 0o2070, mode(&outside)), (0o660, 0o2070, 0o600));
        file(&volume.join("second"));
        for (on_root_mismatch, expected) in [(true, 0o600), (false, 0o660)] {
            apply_fs_group(&volume, Some(FsGroup { id, on_root_mismatch })).await.expect("given");
            assert_eq!(mode(&volume.join("second")), expected);
        }
    }
}
