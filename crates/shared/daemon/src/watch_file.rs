//! Detects changes to files. inotify on their directories immediately reports renames, symlink swaps and in-place
//! writes. Polling catches the rest: files behind symlinks, bind mounts, and replaced directories.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Reports that the watched files may have changed. Events that arrive together count as one change.
#[derive(Debug)]
pub struct Watch {
    inotify: AsyncFd<OwnedFd>,
    files: Vec<(PathBuf, Option<FileFingerprint>)>,
}

/// Identifies a version of a file: device, inode, length and modification time.
type FileFingerprint = (u64, u64, u64, i64, i64);

fn file_fingerprint(file: &Path) -> Option<FileFingerprint> {
    let found = std::fs::metadata(file).ok()?;
    Some((found.dev(), found.ino(), found.size(), found.mtime(), found.mtime_nsec()))
}

/// Calls `reload` in a new task whenever one of the files may have changed, until `target` is dropped.
pub fn reload_on_change<'a, T: Send + Sync + 'static>(
    files: impl IntoIterator<Item = &'a Path>,
    target: &Arc<T>,
    reload: impl Fn(&T) + Send + 'static,
) -> std::io::Result<()> {
    let (mut watch, target) = (Watch::new(files)?, Arc::downgrade(target));
    tokio::spawn(async move {
        while watch.changed().await.is_ok()
            && let Some(target) = target.upgrade()
        {
            reload(&target);
        }
    });
    Ok(())
}

impl Watch {
    pub fn new<'a>(files: impl IntoIterator<Item = &'a Path>) -> std::io::Result<Self> {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        let files: Vec<_> = files.into_iter().map(|file| (file.to_owned(), file_fingerprint(file))).collect();
        let directories: BTreeSet<PathBuf> = files.iter().map(|(file, _)| directory_of(file)).collect();
        let flags = AddWatchFlags::IN_CLOSE_WRITE
            | AddWatchFlags::IN_MOVED_TO
            | AddWatchFlags::IN_MOVED_FROM
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_CREATE;
        for directory in &directories {
            inotify.add_watch(directory, flags)?;
        }
        // SAFETY: the descriptor is owned by the `AsyncFd` from here on and closed only when it is dropped.
        #[allow(unsafe_code)]
        let inotify = unsafe { AsyncFd::register_with_interest(OwnedFd::from(inotify), Interest::READABLE) }?;
        Ok(Self { inotify, files })
    }

    /// Waits for the next change.
    pub async fn changed(&mut self) -> std::io::Result<()> {
        loop {
            match tokio::time::timeout(POLL_INTERVAL, self.notified()).await {
                Ok(notified) => {
                    self.poll();
                    return notified;
                }
                Err(_) if self.poll() => return Ok(()),
                Err(_) => {}
            }
        }
    }

    /// Polls the files, and returns whether any has changed since the last poll.
    fn poll(&mut self) -> bool {
        let mut changed = false;
        for (file, seen) in &mut self.files {
            let now = file_fingerprint(file);
            changed |= *seen != now;
            *seen = now;
        }
        changed
    }

    /// Waits for inotify events and discards them, because only the fact of a change matters.
    async fn notified(&mut self) -> std::io::Result<()> {
        let mut events = [0_u8; 4096];
        loop {
            let mut ready = self.inotify.readable_mut().await?;
            match nix::unistd::read(ready.get_inner(), &mut events) {
                Ok(_) => return Ok(()),
                Err(nix::errno::Errno::EAGAIN) => ready.clear_ready(),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

fn directory_of(file: &Path) -> PathBuf {
    if file.is_dir() {
        return file.to_owned();
    }
    match file.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        _ => PathBuf::from("."),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[tokio::test]
    async fn a_rename_is_a_change() {
        let dir = std::env::temp_dir().join(format!("coxswain-watch-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("temp dir is writable");
        let file = dir.join("tls.crt");
        let mut watch = Watch::new([file.as_path()]).expect("inotify works");
        std::fs::write(dir.join("new"), "x").expect("writable");
        std::fs::rename(dir.join("new"), &file).expect("same directory");
        tokio::time::timeout(Duration::from_secs(5), watch.changed()).await.expect("noticed").expect("readable");
        std::fs::remove_dir_all(&dir).expect("created above");
    }

    /// Tools that renew all files at once put them behind a directory symlink, and swap it.
    #[tokio::test(start_paused = true)]
    async fn files_behind_a_link_are_followed() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        for version in ["v1", "v2"] {
            std::fs::create_dir(path(version)).expect("writable");
            std::fs::write(path(version).join("tls.crt"), version).expect("writable");
        }
        symlink("v1", path("current")).expect("writable");
        let mut watch = Watch::new([path("current/tls.crt").as_path()]).expect("inotify works");
        assert!(!watch.poll());
        symlink("v2", path("new")).expect("writable");
        std::fs::rename(path("new"), path("current")).expect("writable");
        tokio::time::timeout(2 * POLL_INTERVAL, watch.changed()).await.expect("noticed").expect("readable");
    }
}
