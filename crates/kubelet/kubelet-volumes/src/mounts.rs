//! Reads the mount table, and unmounts and removes directory trees.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::mount_table;
use nix::errno::Errno;
use nix::fcntl::{self, OFlag, OpenHow, ResolveFlag};
use parking_lot::Mutex;

use crate::volume::Result;

/// Unmounts everything in a pod's directory, and then removes it. If an unmount fails, nothing is deleted, because the
/// mount may hold another file system's data.
pub(crate) fn remove_pod_dir(dir: &Path) -> std::io::Result<()> {
    let mounts = mounts_below(dir)?;
    unmount(&mounts)?;
    if !mounts.is_empty() && !mounts_below(dir)?.is_empty() {
        return Err(std::io::Error::other("the pod directory still contains mounts"));
    }
    remove_tree(dir)
}

/// Removes a tree if it exists, without entering a file system that was mounted after the caller's check.
/// It runs `rm`, because the standard library recurses and a deep tree would overflow the stack.
pub(crate) fn remove_tree(top: &Path) -> std::io::Result<()> {
    let ended = std::process::Command::new("rm")
        .args(["-rf", "--one-file-system", "--"])
        .arg(top)
        .stderr(std::process::Stdio::null())
        .status()?;
    if ended.success() { Ok(()) } else { Err(std::io::Error::other(format!("rm -rf {}: {ended}", top.display()))) }
}

pub(crate) fn unmount_below(dir: &Path) -> std::io::Result<()> {
    if probe(dir) == Err(Errno::ENOENT) { Ok(()) } else { unmount(&mounts_below(dir)?) }
}

fn unmount(mounts: &[PathBuf]) -> std::io::Result<()> {
    let flags = nix::mount::MntFlags::MNT_DETACH | nix::mount::MntFlags::UMOUNT_NOFOLLOW;
    for (top, has_nested) in outermost_mounts(mounts) {
        if has_nested {
            // Mounts within a subPath are propagated copies of the host's, which would be unmounted with them unless
            // made private.
            let private = nix::mount::MsFlags::MS_PRIVATE | nix::mount::MsFlags::MS_REC;
            nix::mount::mount(None::<&str>, top, None::<&str>, private, None::<&str>)?;
        }
        match nix::mount::umount2(top, flags) {
            // Below a directory that is bind-mounted onto itself, each mount is listed twice, and one unmount removes
            // both.
            Err(Errno::EINVAL) if mounts_below(top)?.is_empty() => {}
            ended => ended?,
        }
    }
    Ok(())
}

/// Returns the mounts that are not nested in another, each with whether it contains further mounts.
fn outermost_mounts(mounts: &[PathBuf]) -> Vec<(&Path, bool)> {
    let is_within = |inner: &Path, outer: &Path| inner != outer && inner.starts_with(outer);
    let all = || mounts.iter().map(PathBuf::as_path);
    let tops = all().filter(|&mount| !all().any(|other| is_within(mount, other)));
    tops.map(|top| (top, all().any(|other| is_within(other, top)))).collect()
}

/// Resolves a path as the mount table lists it. The last component is not accessed, because a mount there may hang.
fn resolve_parent(path: &Path) -> PathBuf {
    let above = path.parent().and_then(|parent| parent.canonicalize().ok());
    above.zip(path.file_name()).map_or_else(|| path.to_owned(), |(above, name)| above.join(name))
}

/// Lists the mounts at or below `dir`, innermost first. An unreadable mount table is an error, never an empty list.
pub fn mounts_below(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let (dir, points) = (resolve_parent(dir), mount_table::read()?.into_iter().map(|mount| mount.point));
    Ok(points.filter(|point| point.starts_with(&dir)).rev().collect())
}

/// The type of the topmost file system at each mount point. It is empty if the table cannot be read.
pub(crate) struct MountPoints(HashMap<PathBuf, String>);

impl MountPoints {
    pub(crate) fn read() -> Self {
        Self(mount_table::read().into_iter().flatten().map(|mount| (mount.point, mount.file_system)).collect())
    }

    /// Returns a table that is good enough for statistics. It grows with the pods, so a scrape must not read it for
    /// each directory.
    pub(crate) fn recent() -> Arc<Self> {
        const MAX_AGE: Duration = Duration::from_secs(1);
        static LAST: Mutex<Option<(Arc<MountPoints>, Instant)>> = Mutex::new(None);
        let mut last = LAST.lock();
        last.take_if(|(_, read_at)| read_at.elapsed() > MAX_AGE);
        last.get_or_insert_with(|| (Arc::new(Self::read()), Instant::now())).0.clone()
    }

    pub(crate) fn contains(&self, canonical: &Path) -> bool {
        self.0.contains_key(canonical)
    }

    /// Whether a file system other than tmpfs or hugetlbfs is mounted on `dir`. It is not the kubelet's, and may hang.
    pub(crate) fn is_foreign(&self, dir: &Path) -> bool {
        self.0.get(&resolve_parent(dir)).is_some_and(|kind| !matches!(&**kind, "tmpfs" | "hugetlbfs"))
    }
}

/// Returns the type and the superblock options of the topmost mount at `dir`.
pub(crate) fn file_system(dir: &Path) -> Option<(String, String)> {
    let dir = resolve_parent(dir);
    let topmost = mount_table::read().ok()?.into_iter().rfind(|mount| mount.point == dir)?;
    Some((topmost.file_system, topmost.options))
}

/// Fails with `EXDEV` if `path` is a mount point. It neither enters that mount, which may hang, nor reads the mount
/// table, which grows with the pods.
fn probe(path: &Path) -> nix::Result<()> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::EINVAL)?;
    let flags = OFlag::O_PATH | OFlag::O_CLOEXEC;
    let parent = fcntl::open(parent, flags, nix::sys::stat::Mode::empty())?;
    let how = OpenHow::new().flags(flags | OFlag::O_NOFOLLOW).resolve(ResolveFlag::RESOLVE_NO_XDEV);
    fcntl::openat2(parent, name, how).map(drop)
}

pub(crate) fn is_mount(path: &Path) -> Result<bool> {
    match probe(path) {
        Err(Errno::EXDEV) => Ok(true),
        Ok(()) | Err(Errno::ENOENT | Errno::ENOTDIR) => Ok(false),
        // Linux before 5.6 lacks `openat2`.
        Err(_) => Ok(mounts_below(path).map_err(path_error(path))?.contains(&resolve_parent(path))),
    }
}

pub(crate) fn path_error(path: &Path) -> impl Fn(std::io::Error) -> String {
    let path = path.display().to_string();
    move |error| format!("{path}: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_link_hides_a_mount() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        std::os::unix::fs::symlink("/", dir.path().join("root")).expect("a link");
        assert_eq!(is_mount(&dir.path().join("root/proc")), Ok(true));
        for other in ["root", "root/proc/self", "missing", "missing/below"] {
            assert_eq!(is_mount(&dir.path().join(other)), Ok(false), "{other}");
        }
    }

    #[test]
    fn no_tree_is_too_deep() {
        let dir = tempfile::tempdir().expect("a directory");
        let (top, above) = (dir.path().join("top"), dir.path().join("above"));
        std::fs::create_dir(&top).expect("writable");
        for _ in 0..2_000 {
            let wrapped = std::fs::create_dir(&above).and_then(|()| std::fs::rename(&top, above.join("d")));
            wrapped.and_then(|()| std::fs::rename(&above, &top)).expect("writable");
        }
        let removal = std::thread::Builder::new().stack_size(128 << 10).spawn(move || remove_pod_dir(&top));
        removal.expect("a thread").join().expect("no panic").expect("removed");
        assert_eq!(dir.path().read_dir().expect("there").count(), 0);
    }

    #[test]
    fn mounts_within_a_mount_are_not_unmounted_by_themselves() {
        let mounts = ["/p/1/disk/more", "/p/1/disk", "/p/10", "/p/1"].map(PathBuf::from);
        assert_eq!(outermost_mounts(&mounts), [(Path::new("/p/10"), false), (Path::new("/p/1"), true)]);
    }
}
