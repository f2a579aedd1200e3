//! Publishes a set of files atomically, as every reader of projected volumes expects:
//!
//! ```text
//! token   -> ..data/token          what the container opens
//! ..data  -> ..2026_01_02_03.0042  swapped by one rename
//! ..2026_01_02_03.0042/token       the files
//! ```
//! A reader sees all of the old set or all of the new one.
//!
//! An update leaves the mounts of containers intact. An old data directory stays while a directory in it is mounted as
//! a `subPath`. Mount points are outside the data directories, because removing or replacing one would unmount it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use daemon::mount_table::{self, Mount};
use kubelet_common::fs::open_nonblocking;
use parking_lot::{Mutex, MutexGuard};

use crate::mounts::mounts_below;

const DATA_LINK: &str = "..data";
const DATA_LINK_TMP: &str = "..data_tmp";
/// The volume plugins that publish files in this way.
const PLUGINS: [&str; 4] = ["configmap", "secret", "downward-api", "projected"];

/// Held while old data directories are removed, and from resolving a `subPath` until it is mounted.
static REMOVAL_LOCK: Mutex<()> = Mutex::new(());

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    pub data: Vec<u8>,
    pub mode: u32,
    /// The file's owner, if it is not root.
    pub uid: Option<u32>,
}

/// The files of a volume, by relative path.
pub type Files = BTreeMap<String, File>;

pub(crate) fn current_data_dir(dir: &Path) -> PathBuf {
    dir.join(DATA_LINK)
}

/// Updates the files of a volume, and returns whether any changed. `points` are the relative paths in it at which
/// containers mount other volumes.
pub(crate) fn write(dir: &Path, files: &Files, fs_group: Option<i64>, points: &[String]) -> io::Result<bool> {
    let files =
        &files.iter().map(|(path, file)| Ok((clean_path(path)?, file.clone()))).collect::<io::Result<Files>>()?;
    std::fs::create_dir_all(dir)?;
    let points =
        points.iter().map(|point| clean_path(point).map(PathBuf::from)).collect::<io::Result<BTreeSet<_>>>()?;
    let gid = fs_group.and_then(|gid| u32::try_from(gid).ok());
    // A mount point nested in another one is needed only by a container that lacks the outer mount.
    let (inner, points): (Vec<_>, Vec<_>) =
        points.iter().partition(|point| point.ancestors().skip(1).any(|above| points.contains(above)));
    for point in &points {
        ensure_mount_point(dir, point, files.get(&*point.to_string_lossy()), gid)?;
    }
    inner.iter().map(|point| dir.join(point)).filter(|path| !path.exists()).try_for_each(std::fs::create_dir_all)?;
    let is_changed = publish(dir, files, gid)?;
    // These steps also run without a change, because the kubelet may have exited before them last time.
    let parents = points.iter().flat_map(|point| point.ancestors().skip(1)).chain([Path::new("")]);
    BTreeSet::from_iter(parents).into_iter().try_for_each(|parent| link_entries(dir, parent, files))?;
    remove_old_data_dirs(dir)?;
    Ok(is_changed)
}

/// Points `..data` at a new data directory, unless the current one has these files. Returns whether it did.
fn publish(dir: &Path, files: &Files, gid: Option<u32>) -> io::Result<bool> {
    let current = std::fs::read_link(dir.join(DATA_LINK)).ok();
    if current.as_ref().is_some_and(|name| has_files(&dir.join(name), files)) {
        return Ok(false);
    }
    let new_set = create_data_dir(dir)?;
    if current.is_none() {
        // Mode 0777 matches upstream, for programs that check it. The mount is read-only anyway.
        std::fs::set_permissions(dir, std::fs::Permissions::from_mode(dir.metadata()?.permissions().mode() | 0o777))?;
    }
    set_group(dir, gid)?;
    set_group(&dir.join(&new_set), gid)?;
    write_files(&dir.join(&new_set), files, gid).inspect_err(|_| drop(std::fs::remove_dir_all(dir.join(&new_set))))?;
    let _ = std::fs::remove_file(dir.join(DATA_LINK_TMP));
    symlink(&new_set, dir.join(DATA_LINK_TMP))?;
    std::fs::rename(dir.join(DATA_LINK_TMP), dir.join(DATA_LINK))?;
    Ok(true)
}

/// Keeps those in which a directory is mounted. A mounted file needs no such care, as it stays readable once unlinked.
fn remove_old_data_dirs(dir: &Path) -> io::Result<()> {
    let current = std::fs::read_link(dir.join(DATA_LINK))?;
    for entry in std::fs::read_dir(dir)?.flatten() {
        let name = entry.file_name();
        if name.as_encoded_bytes().starts_with(b"..") && name != current.as_os_str() && entry.file_type()?.is_dir() {
            let (_guard, set) = (REMOVAL_LOCK.lock(), entry.path());
            if !mount_table::read()?.iter().any(|mount| uses_data_dir(mount, &set)) {
                std::fs::remove_dir_all(set)?;
            }
        }
    }
    Ok(())
}

/// Whether the source or the target of `mount` is inside the data directory `set`.
fn uses_data_dir(mount: &Mount, set: &Path) -> bool {
    // Compare inodes, because the data directories of different volumes can have the same name.
    let identity = |path: &Path| path.metadata().ok().filter(|it| it.is_dir()).map(|it| (it.dev(), it.ino()));
    let is_same_dir = |ours: &Path, other: &Path| identity(ours).is_some_and(|id| identity(other) == Some(id));
    let has_name = |path: &&Path| path.file_name() == set.file_name();
    let part = mount.root.ancestors().find(has_name).and_then(|top| mount.root.strip_prefix(top).ok());
    part.is_some_and(|part| is_same_dir(&set.join(part), &mount.point))
        || mount.point.ancestors().find(has_name).is_some_and(|top| is_same_dir(set, top))
}

/// If `sub` is published in the volume, returns its path through `..data`, and a guard that prevents its removal.
pub(crate) fn pin_sub_path(dir: &Path, sub: &str) -> Option<(String, MutexGuard<'static, ()>)> {
    let plugin = dir.parent()?.file_name()?.to_str()?.strip_prefix("kubernetes.io~")?;
    let path = format!("{DATA_LINK}/{}", clean_path(sub).ok()?);
    (PLUGINS.contains(&plugin) && dir.join(&path).exists()).then(|| (path, REMOVAL_LOCK.lock()))
}

/// Creates a mount point outside the data directories. If it hides `file`, it gets that file's content, for containers
/// that lack the mount.
fn ensure_mount_point(dir: &Path, point: &Path, file: Option<&File>, gid: Option<u32>) -> io::Result<()> {
    let (path, in_set) = (dir.join(point), dir.join(DATA_LINK).join(point));
    // With bidirectional propagation, the path leads into the other volume here too.
    if !mounts_below(&path)?.is_empty() {
        return Ok(());
    }
    let link = point.ancestors().map(|above| dir.join(above)).find(|above| above.is_symlink());
    link.iter().filter(|link| **link != path || !in_set.is_file()).try_for_each(std::fs::remove_file)?;
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    if (path.is_symlink() || !path.exists()) && in_set.is_file() {
        // An earlier release left the mount point in the data directory. A container's mount follows the rename.
        std::fs::rename(&in_set, &path)?;
        std::fs::copy(&path, &in_set)?;
        file.map_or(Ok(()), |file| set_owner_and_mode(&in_set, file, gid))?;
    }
    if path.is_dir() || (file.is_none() && !path.exists()) {
        return std::fs::create_dir_all(path);
    }
    let data = file.map_or(&[][..], |file| &file.data);
    if !has_content(&path, data) {
        // A container can hold a lease on the file, which would block the call.
        let mut options = std::fs::File::options();
        options.write(true).create(true).truncate(false).mode(0o600).custom_flags(nix::libc::O_NONBLOCK);
        let mut opened = options.open(&path)?;
        opened.write_all(data)?;
        opened.set_len(data.len() as u64)?;
    }
    file.map_or(Ok(()), |file| set_owner_and_mode(&path, file, gid))
}

fn has_content(path: &Path, expected: &[u8]) -> bool {
    let mut data = Vec::new();
    open_nonblocking(path).and_then(|mut found| found.read_to_end(&mut data)).is_ok() && data == expected
}

/// Whether a set of files was ever published here.
pub fn is_published(dir: &Path) -> bool {
    dir.join(DATA_LINK).is_dir()
}

/// Normalizes a user's path. It must be relative, stay inside the volume, and not start with `..` as our own names do.
fn clean_path(path: &str) -> io::Result<String> {
    let parts = Vec::from_iter(path.split('/').filter(|part| !matches!(*part, "" | ".")));
    if path.starts_with('/') || parts.contains(&"..") || parts.first().is_none_or(|top| top.starts_with("..")) {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("invalid path: {path}")));
    }
    Ok(parts.join("/"))
}

/// Creates a mount point in the volume, because the runtime cannot create one in a read-only mount.
pub fn make_mount_point(dir: &Path, path: &str) -> io::Result<()> {
    let (path, set) = (clean_path(path)?, dir.join(DATA_LINK));
    // A `subPath` is taken from the current data directory if it exists there.
    let in_set = path.split_once('/').filter(|(top, _)| set.join(top).is_dir()).map(|_| set.join(&path));
    in_set.into_iter().chain([dir.join(&path)]).filter(|point| !point.exists()).try_for_each(std::fs::create_dir_all)
}

fn has_files(dir: &Path, files: &Files) -> bool {
    let wanted: BTreeSet<PathBuf> = files.keys().map(|path| dir.join(path)).collect();
    let same = |(path, file): (&String, &File)| {
        let path = dir.join(path);
        let mode = std::fs::metadata(&path).map(|m| m.permissions().mode() & 0o777);
        has_content(&path, &file.data) && mode.is_ok_and(|mode| mode & file.mode == file.mode)
    };
    files.iter().all(same) && list_files(dir).is_subset(&wanted)
}

fn list_files(dir: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|t| t.is_dir()) {
            found.extend(list_files(&entry.path()));
        } else {
            found.insert(entry.path());
        }
    }
    found
}

/// Creates a data directory, with a name that no earlier one has.
fn create_data_dir(dir: &Path) -> io::Result<String> {
    let stamp = jiff::Timestamp::now().strftime("..%Y_%m_%d_%H_%M_%S").to_string();
    for serial in 0..10_000u32 {
        let name = format!("{stamp}.{serial:04}");
        match std::fs::create_dir(dir.join(&name)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
            Ok(()) => {
                std::fs::set_permissions(dir.join(&name), std::fs::Permissions::from_mode(0o755))?;
                return Ok(name);
            }
        }
    }
    Err(io::Error::other("failed to find an unused name for the volume's timestamped data directory"))
}

fn write_files(dir: &Path, files: &Files, gid: Option<u32>) -> io::Result<()> {
    for (path, file) in files {
        let path = dir.join(path);
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent)?;
            for below in parent.ancestors().take_while(|below| *below != dir) {
                set_group(below, gid)?;
            }
        }
        std::fs::write(&path, &file.data)?;
        set_owner_and_mode(&path, file, gid)?;
    }
    Ok(())
}

fn set_owner_and_mode(path: &Path, file: &File, gid: Option<u32>) -> io::Result<()> {
    if file.uid.is_some() || gid.is_some() {
        chown(path, file.uid, gid)?;
    }
    // With `fsGroup`, the group can read every file.
    let mode = if gid.is_some() { file.mode | 0o440 } else { file.mode };
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
}

/// Assigns a directory to the pod's group and sets setgid, so that files created later get that group too.
fn set_group(dir: &Path, gid: Option<u32>) -> io::Result<()> {
    if gid.is_none() {
        return Ok(());
    }
    chown(dir, None, gid)?;
    let mode = std::fs::metadata(dir)?.permissions().mode();
    std::fs::set_permissions(dir, std::fs::Permissions::from_mode(mode | 0o2550))
}

/// Links each entry of the relative directory `parent` into `..data`, and removes the links of former entries.
fn link_entries(dir: &Path, parent: &Path, files: &Files) -> io::Result<()> {
    let below = files.keys().filter_map(|path| Path::new(path).strip_prefix(parent).ok());
    let tops: BTreeSet<&str> = below.filter_map(|path| path.iter().next()?.to_str()).collect();
    let (dir, in_set) =
        (dir.join(parent), PathBuf::from_iter(parent.iter().map(|_| "..")).join(DATA_LINK).join(parent));
    if parent != Path::new("") && dir.is_symlink() {
        return Ok(());
    }
    for top in &tops {
        match symlink(in_set.join(top), dir.join(top)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            other => other?,
        }
    }
    for entry in std::fs::read_dir(dir)?.flatten() {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if !name.starts_with("..") && !tops.contains(name.as_ref()) && entry.file_type()?.is_symlink() {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub fn files(list: &[(&str, &str)]) -> Files {
        let file = |data: &str| File { data: data.into(), mode: 0o644, uid: None };
        list.iter().map(|(path, data)| ((*path).to_owned(), file(data))).collect()
    }

    pub fn names(dir: &Path) -> Vec<String> {
        let mut all: Vec<String> = std::fs::read_dir(dir)
            .expect("readable")
            .flatten()
            .map(|e| e.file_name().to_string_lossy().into())
            .collect();
        all.sort();
        all
    }

    #[test]
    fn publishes_updates_and_forgets() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let dir = temp.path().join("v");
        assert!(write(&dir, &files(&[("a", "1"), ("d/b", "2")]), None, &[]).expect("written"));
        assert_eq!(std::fs::read_to_string(dir.join("d/b")).expect("there"), "2");
        assert!(!write(&dir, &files(&[("a", "1"), ("d/b", "2")]), None, &[]).expect("unchanged"));
        assert!(write(&dir, &files(&[("a", "3"), ("c", "4")]), None, &[]).expect("written"));
        assert_eq!(std::fs::read_to_string(dir.join("a")).expect("there"), "3");
        let left = names(&dir);
        assert_eq!(left.len(), 4, "..data, one set, a and c: {left:?}");
        assert!(left.contains(&"c".into()) && !left.contains(&"d".into()));
    }

    #[test]
    fn file_modes_match_upstream() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let check = |fs_group: Option<i64>, expected: [u32; 4]| {
            let dir = temp.path().join(format!("{fs_group:?}"));
            let file = File { data: Vec::new(), mode: 0o400, uid: None };
            write(&dir, &[("d/f".to_owned(), file)].into(), fs_group, &[]).expect("written");
            let found = ["", "..data", "d", "d/f"]
                .map(|path| std::fs::metadata(dir.join(path)).expect("there").permissions().mode() & 0o7777);
            assert_eq!(found, expected, "{fs_group:?}");
        };
        check(None, [0o777, 0o755, 0o755, 0o400]);
        check(Some(0), [0o2777, 0o2755, 0o2755, 0o440]);
    }

    #[test]
    fn refuses_to_leave_the_volume() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        for path in ["../x", "/etc/passwd", "a/../../x", "..data", "./..data", ".", ""] {
            assert!(write(temp.path(), &files(&[(path, "x")]), None, &[]).is_err(), "{path:?}");
        }
    }

    #[test]
    fn a_path_may_begin_with_a_dot_and_a_mount_point_outlasts_an_update() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        make_mount_point(temp.path(), "tls").expect("made");
        write(temp.path(), &files(&[("./a", "1")]), None, &[]).expect("written");
        assert!(temp.path().join("a").is_file() && temp.path().join("tls").is_dir());
    }

    #[test]
    fn a_file_that_a_container_has_leased_is_replaced_not_waited_for() {
        let (dir, same) = (tempfile::tempdir().expect("a temporary directory"), files(&[("a", "1")]));
        write(dir.path(), &same, None, &[]).expect("written");
        let _held = crate::file_lease::hold_file_lease(&dir.path().join("a"));
        assert!(write(dir.path(), &same, None, &[]).expect("written"));
    }
}
