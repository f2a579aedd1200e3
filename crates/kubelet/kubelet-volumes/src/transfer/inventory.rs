//! Finds what rsync's comparison of sizes and modification times would miss. All functions block.
//!
//! A pod can set a file's modification time, but not its inode or its change time. Files that keep both between the
//! inventory and the moment when the move pauses the pods need no second checksum.

use std::collections::HashMap;
use std::fs::Metadata;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use local_volumes::backups::Contents;
use local_volumes::moves::MAX_LIST_BYTES;
use nix::errno::Errno;
use sha2::{Digest as _, Sha256};

use crate::mounts::path_error;
use crate::volume::Result;

/// A write can still be under way this many seconds after it has set the file's times.
pub const SETTLE_SECONDS: i64 = 3;

/// Whether the error means that a path no longer leads to a file without following a symlink.
pub fn is_gone(error: &io::Error) -> bool {
    matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP))
}

/// Like [`walk_all`], without the directories.
fn walk(top: &Path, mut visit: impl FnMut(&Path, &Metadata) -> io::Result<()>) -> io::Result<()> {
    walk_all(top, |path, found| if found.is_dir() { Ok(()) } else { visit(path, found) })
}

/// Visits `top` and everything in it, with its relative path. What vanishes meanwhile is skipped.
fn walk_all(top: &Path, mut visit: impl FnMut(&Path, &Metadata) -> io::Result<()>) -> io::Result<()> {
    let mut pending = vec![(PathBuf::new(), top.metadata()?)];
    while let Some((dir, found)) = pending.pop() {
        visit(&dir, &found)?;
        let entries = match top.join(&dir).read_dir() {
            Err(error) if is_gone(&error) => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            match entry.metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Ok(found) if found.is_dir() => pending.push((dir.join(entry.file_name()), found)),
                found => visit(&dir.join(entry.file_name()), &found?)?,
            }
        }
    }
    Ok(())
}

fn fingerprint(salt: &str, path: &Path, found: &Metadata) -> [u8; 8] {
    let mut hasher = DefaultHasher::new();
    (salt, path, found.ino(), found.ctime(), found.ctime_nsec(), found.len()).hash(&mut hasher);
    hasher.finish().to_be_bytes()
}

/// The result of [`scan`].
#[derive(Debug, PartialEq)]
pub struct Scan {
    pub contents: Contents,
    /// Whether every later write changes the fingerprint.
    pub is_settled: bool,
}

/// Measures a tree whose file system was last synced at `synced`, and visits its regular files with their fingerprints.
///
/// A file has none if it changed around or after that time: a write that is under way, or one through a memory mapping
/// to a page that is already dirty, does not change its times again.
pub fn scan(
    top: &Path,
    synced: Timestamp,
    mut visit: impl FnMut(&Path, &Metadata, Option<u64>) -> io::Result<()>,
) -> io::Result<Scan> {
    let (mut contents, mut latest) = (Contents::default(), 0);
    let settled = synced.as_second() - SETTLE_SECONDS;
    walk_all(top, |path, found| {
        let own = u64::from_be_bytes(fingerprint("", path, found));
        contents.fingerprint = contents.fingerprint.wrapping_add(own);
        contents.bytes += found.blocks() * 512 / if found.is_dir() { 1 } else { found.nlink().max(1) };
        contents.hole_bytes = contents.hole_bytes.saturating_add(found.len().saturating_sub(found.blocks() * 512));
        contents.files += 1;
        // A time in the future comes from a clock that has been corrected since.
        let is_recent = found.ctime() >= settled;
        let time = if is_recent && found.ctime() > Timestamp::now().as_second() + 1 { 0 } else { found.ctime() };
        latest = latest.max(time);
        if found.is_file() { visit(path, found, (time < settled).then_some(own)) } else { Ok(()) }
    })?;
    contents.idle_seconds = (synced.as_second() - latest).try_into().unwrap_or(0);
    Ok(Scan { contents, is_settled: latest < settled })
}

/// Writes the sorted fingerprints of the files below `top` to `file`.
pub fn write_inventory(top: &Path, salt: &str, file: &Path) -> Result<()> {
    write_settled_files(top, salt, file, Timestamp::now().as_second() - SETTLE_SECONDS)
}

fn write_settled_files(top: &Path, salt: &str, file: &Path, settled: i64) -> Result<()> {
    let mut all = Vec::new();
    // A file that is left out counts as changed, so errors do no harm.
    let _ = walk(top, |path, found| {
        all.extend((found.is_file() && found.ctime() < settled).then(|| fingerprint(salt, path, found)));
        Ok(())
    });
    all.sort_unstable();
    std::fs::write(file, all.as_flattened()).map_err(path_error(file))
}

/// Lists the files that are not in the inventory, and removes that. Returns `None` if it is gone or the list is too long.
pub fn changed_files(top: &Path, salt: &str, file: &Path) -> Option<Vec<u8>> {
    let (known, mut list) = (std::fs::read(file).ok()?, Vec::new());
    let _ = std::fs::remove_file(file);
    let walked = walk(top, |path, found| {
        if found.is_file() && known.as_chunks().0.binary_search(&fingerprint(salt, path, found)).is_err() {
            // Without the prefix, rsync would take a name that starts with # or ; for a comment.
            list.extend([b"./", path.as_os_str().as_bytes(), b"\0"].concat());
        }
        if list.len() > MAX_LIST_BYTES { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(()) }
    });
    walked.ok().map(|()| list)
}

/// Returns a number that two trees share if the same names are hard links to each other.
pub fn link_digest(top: &Path) -> io::Result<u64> {
    let hash = |bytes: &[u8]| Sha256::digest(bytes).first_chunk().copied().map_or(0, u64::from_be_bytes);
    let mut groups = HashMap::<u64, (u64, bool)>::new();
    walk(top, |path, found| {
        if found.nlink() > 1 {
            let name = hash(path.as_os_str().as_bytes());
            groups.entry(found.ino()).and_modify(|it| *it = (it.0.wrapping_add(name), true)).or_insert((name, false));
        }
        Ok(())
    })?;
    // A file's other names may all be outside the volume.
    let linked = groups.into_values().filter(|(_, has_several)| *has_several);
    Ok(linked.fold(0, |sum, (names, _)| sum.wrapping_add(hash(&names.to_be_bytes()))))
}

/// Removes files until none has two names. rsync creates hard links, but never separates them.
pub fn remove_hard_links(top: &Path) -> io::Result<()> {
    walk(top, |path, found| if found.nlink() > 1 { std::fs::remove_file(top.join(path)) } else { Ok(()) })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_change_that_keeps_the_size_and_the_modification_time_is_listed() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (top, file) = (dir.path().join("top"), dir.path().join("inventory"));
        fs::create_dir_all(top.join("a")).expect("writable");
        ["#forged", "same", "a/moved"].into_iter().for_each(|name| fs::write(top.join(name), "1").expect("writable"));
        let before = top.join("#forged").metadata().expect("present");
        write_settled_files(&top, "salt", &file, i64::MAX).expect("taken");
        while top.join("#forged").metadata().is_ok_and(|now| now.ctime_nsec() == before.ctime_nsec()) {
            fs::write(top.join("#forged"), "2").expect("writable");
        }
        let reset = fs::File::open(top.join("#forged")).and_then(|it| it.set_modified(before.modified()?));
        reset.and_then(|()| fs::rename(top.join("a"), top.join("b"))).expect("writable");
        assert_eq!(changed_files(&top, "salt", &file).as_deref(), Some(&b"./#forged\0./b/moved\0"[..]));
        assert_eq!(changed_files(&top, "salt", &file), None, "without an inventory, all files are verified");
    }

    #[test]
    fn a_file_that_was_just_written_counts_as_changed() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (top, file) = (dir.path().join("top"), dir.path().join("inventory"));
        fs::create_dir(&top).and_then(|()| fs::write(top.join("new"), "")).expect("writable");
        write_settled_files(&top, "salt", &file, top.join("new").metadata().expect("present").ctime()).expect("taken");
        assert_eq!(changed_files(&top, "salt", &file).as_deref(), Some(&b"./new\0"[..]));
    }

    #[test]
    fn the_digest_tells_which_names_are_linked() {
        let tree = |links: &[(&str, &str)]| {
            let dir = tempfile::tempdir().expect("a temporary directory");
            ["a", "b"].into_iter().for_each(|name| fs::write(dir.path().join(name), "").expect("writable"));
            links
                .iter()
                .for_each(|(old, new)| fs::hard_link(dir.path().join(old), dir.path().join(new)).expect("linked"));
            dir
        };
        let digest = |links: &[(&str, &str)]| link_digest(tree(links).path()).expect("readable");
        assert_eq!(digest(&[("a", "c"), ("b", "d")]), digest(&[("b", "d"), ("a", "c")]));
        assert_ne!(digest(&[("a", "c"), ("b", "d")]), digest(&[("a", "d"), ("b", "c")]));
        let linked = tree(&[("a", "c")]);
        remove_hard_links(linked.path()).expect("writable");
        assert_eq!(link_digest(linked.path()).expect("readable"), digest(&[]));
    }
}
