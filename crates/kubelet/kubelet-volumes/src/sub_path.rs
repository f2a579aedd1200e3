//! Mounts a `subPath` of a volume, in such a way that no symlink created by a container can lead outside.
//!
//! The kernel resolves the path beneath the volume (`openat2` with `RESOLVE_BENEATH`), and the result is bind-mounted
//! by its file descriptor, so it cannot be swapped in between.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use kubelet_common::blocking;
use kubelet_common::fs::open_nonblocking;
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::mount::MsFlags;
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat, mkdirat};

use crate::mounts::unmount_below;

/// The subdirectory of the pod's directory that holds the mounts.
pub(crate) const FOLDER: &str = "volume-subpaths";

/// Returns the mount point for a container's volume mount at `index`.
pub fn mount_point(pod_dir: &Path, volume: &str, container: &str, index: usize) -> PathBuf {
    pod_dir.join(FOLDER).join(volume).join(container).join(index.to_string())
}

/// Bind-mounts the subPath, and returns the host path for the runtime. Runs on a blocking thread, so that an
/// unreachable file server delays only this pod.
pub async fn bind(volume: &Path, sub: &str, target: PathBuf) -> io::Result<PathBuf> {
    let (volume, sub) = (volume.to_owned(), sub.to_owned());
    blocking::spawn(move || mount(&volume, &sub, target)).await?
}

fn mount(volume: &Path, sub: &str, target: PathBuf) -> io::Result<PathBuf> {
    let published = crate::atomic_writer::pin_sub_path(volume, sub);
    let sub = published.as_ref().map_or(sub, |(path, _guard)| path);
    let opened = open(volume, sub).map_err(|error| match error.kind() {
        io::ErrorKind::CrossesDevices => io::Error::new(error.kind(), "a symlink points outside the volume"),
        _ => error,
    })?;
    let source = PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd()));
    create_mount_point(&target, std::fs::metadata(&source)?.is_dir())?;
    // Not recursive, as upstream. If the kubelet's directory is a bind mount, copies of nested mounts would never be
    // removed.
    nix::mount::mount(Some(&source), &target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    Ok(target)
}

/// Creates the mount point. A mount from an earlier container instance is removed, since the file may have been
/// replaced.
fn create_mount_point(target: &Path, is_dir: bool) -> io::Result<()> {
    unmount_below(target)?;
    if let Some(parent) = target.parent() {
        std::fs::create_dir_all(parent)?;
    }
    if target.metadata().is_ok_and(|was| was.is_dir() != is_dir) {
        std::fs::remove_dir(target).or_else(|_| std::fs::remove_file(target))?;
    }
    if is_dir {
        std::fs::create_dir_all(target)
    } else {
        File::options().create(true).append(true).open(target).map(drop)
    }
}

/// Checks lexically that the path stays inside the volume. Symlinks are not resolved.
pub fn check_relative(sub: &str) -> io::Result<&Path> {
    let is_inside = Path::new(sub).components().all(|c| matches!(c, Component::Normal(_) | Component::CurDir));
    let outside = || io::Error::new(io::ErrorKind::InvalidInput, "subPath must stay inside the volume");
    is_inside.then_some(Path::new(sub)).ok_or_else(outside)
}

fn open_beneath(root: &OwnedFd, path: &Path) -> nix::Result<OwnedFd> {
    let resolve = ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS;
    openat2(root, path, OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(resolve))
}

/// Reads up to `limit` bytes of a regular file in a volume. Other types are refused, because a pipe would block
/// forever.
pub fn read(volume: &Path, sub: &str, limit: u64) -> io::Result<Vec<u8>> {
    let found = open_beneath(&File::open(volume)?.into(), Path::new(sub))?;
    let (path, mut read) = (format!("/proc/self/fd/{}", found.as_raw_fd()), Vec::new());
    if !std::fs::metadata(&path)?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    open_nonblocking(path.as_ref())?.take(limit).read_to_end(&mut read)?;
    Ok(read)
}

/// The permissions, and the setuid, setgid and sticky bits.
const MODE_BITS: u32 = 0o7777;

/// Opens `sub` beneath the volume. Missing directories are created with the volume's mode, so that they are equally
/// writable.
fn open(volume: &Path, sub: &str) -> io::Result<OwnedFd> {
    let relative = check_relative(sub)?;
    let root = OwnedFd::from(File::open(volume)?);
    match open_beneath(&root, relative) {
        Err(Errno::ENOENT) => {}
        // An absolute symlink may point back into the volume. Its target is also opened with `RESOLVE_BENEATH`.
        Err(Errno::EXDEV) => {
            let real = volume.join(relative).canonicalize().map_err(|_| Errno::EXDEV)?;
            let within = real.strip_prefix(volume.canonicalize()?).map_err(|_| Errno::EXDEV)?;
            return Ok(open_beneath(&root, &Path::new(".").join(within))?);
        }
        other => return Ok(other?),
    }
    let mode = Mode::from_bits_truncate(std::fs::metadata(volume)?.mode() & MODE_BITS);
    let mut done = PathBuf::from(".");
    for part in relative.components() {
        let parent = open_beneath(&root, &done)?;
        done.push(part);
        match mkdirat(&parent, part.as_os_str(), mode) {
            // Restores the bits that the umask cleared. A symlink swapped in meanwhile is not followed out of the
            // volume.
            Ok(()) => chmod(&open_beneath(&root, &done)?, mode)?,
            Err(Errno::EEXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(open_beneath(&root, relative)?)
}

/// Changes the mode through `/proc`, because `fchmod` does not work on an `O_PATH` descriptor.
fn chmod(opened: &OwnedFd, mode: Mode) -> nix::Result<()> {
    let path = format!("/proc/self/fd/{}", opened.as_raw_fd());
    fchmodat(nix::fcntl::AT_FDCWD, path.as_str(), mode, FchmodatFlags::FollowSymlink)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt, symlink};

    #[test]
    fn new_directories_have_the_volumes_mode() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let check = |mode: u32| {
            let volume = temp.path().join(format!("{mode:o}"));
            std::fs::create_dir(&volume).expect("writable");
            std::fs::set_permissions(&volume, Permissions::from_mode(mode)).expect("its owner");
            open(&volume, "a/b").expect("made");
            for made in ["a", "a/b"] {
                let found = std::fs::metadata(volume.join(made)).expect("there").mode() & 0o7777;
                assert_eq!(found, mode, "{made} in {mode:o}");
            }
        };
        check(0o777);
        check(0o2770);
        check(0o1777);
        check(0o3777);
        check(0o755);
    }

    #[test]
    fn stays_inside() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let volume = temp.path().join("v");
        std::fs::create_dir_all(volume.join("d")).expect("writable");
        symlink("/etc", volume.join("out")).expect("a link");
        symlink("d", volume.join("in")).expect("a link");
        symlink("../..", volume.join("up")).expect("a link");
        let check = |sub: &str, expected: bool| assert_eq!(open(&volume, sub).is_ok(), expected, "{sub}");
        check("d", true);
        symlink(volume.join("d"), volume.join("back")).expect("a link");
        check("back", true);
        check("in", true);
        check("new/deep", true);
        check("out", false);
        check("out/passwd", false);
        check("up/x", false);
        check("../x", false);
        check("/etc", false);
        assert!(volume.join("new/deep").is_dir());
    }

    #[test]
    fn a_link_that_is_swapped_in_meanwhile_leads_nowhere() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let [volume, outside, place, link] = ["v", "outside", "v/d", "v/link"].map(|path| temp.path().join(path));
        [&outside, &place].into_iter().for_each(|dir| std::fs::create_dir_all(dir.join("x")).expect("writable"));
        symlink(&outside, &link).expect("a link");
        let forbidden = outside.join("x").metadata().expect("there").ino();
        let tries = std::thread::spawn(move || {
            let (mut opened, mut refused) = (0, 0);
            while opened < 1000 || refused < 1000 {
                let _ = open(&volume, &format!("d/new-{}", opened.min(1000)));
                let found =
                    open(&volume, "d/x").and_then(|found| File::from(found).metadata()).map(|found| found.ino()).ok();
                assert_ne!(found, Some(forbidden));
                *if found.is_some() { &mut opened } else { &mut refused } += 1;
            }
        });
        while !tries.is_finished() {
            let (here, both) = (nix::fcntl::AT_FDCWD, nix::fcntl::RenameFlags::RENAME_EXCHANGE);
            nix::fcntl::renameat2(here, &place, here, &link, both).expect("swapped");
        }
        tries.join().expect("nothing outside was opened");
        assert_eq!(std::fs::read_dir(&outside).expect("there").count(), 1, "nothing was made outside");
    }

    #[test]
    fn a_directory_may_have_become_a_file() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let target = temp.path().join("0");
        for is_dir in [true, false, false, true] {
            create_mount_point(&target, is_dir).expect("prepared");
            assert_eq!(target.is_dir(), is_dir);
        }
    }
}
