//! Copies a cluster's data with `cp`. Image files never change, so they get hard links, which is fast and uses no space.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use crate::host;
use crate::node_layout::{CONTENT_STORE, SNAPSHOTTER};

/// The number of paths in one command line.
const MAX_ARGUMENTS: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Copy,
    Link,
    /// A directory that has image files somewhere below it.
    Descend,
}

/// Chooses the method for a path relative to the cluster's directory.
///
/// The snapshotter has both image layers and the writable layers of containers. Only the latter were ever mounted as
/// the upper directory of an overlay, which leaves `work/work` in them.
fn method(path: &[&str], has_work_dir: bool) -> Method {
    match path {
        ["nodes", _, "containerd", "root", SNAPSHOTTER, "snapshots", _] if !has_work_dir => Method::Link,
        ["nodes", _, "containerd", "root", CONTENT_STORE, "blobs"] | ["images", "loaded"] => Method::Link,
        ["images" | "nodes"]
        | ["nodes", _]
        | ["nodes", _, "containerd"]
        | ["nodes", _, "containerd", "root"]
        | ["nodes", _, "containerd", "root", CONTENT_STORE | SNAPSHOTTER]
        | ["nodes", _, "containerd", "root", SNAPSHOTTER, "snapshots"] => Method::Descend,
        _ => Method::Copy,
    }
}

/// Copies top-level entries of a cluster or a snapshot into a directory, with their owners, modes and attributes.
pub fn copy(sources: &[PathBuf], target: &Path) -> anyhow::Result<()> {
    copy_below(&[], sources, target)
}

fn copy_below(parent: &[&str], sources: &[PathBuf], target: &Path) -> anyhow::Result<()> {
    let (mut copied, mut linked) = (Vec::new(), Vec::new());
    for source in sources {
        let found = source.symlink_metadata().with_context(|| format!("cannot read {}", source.display()))?;
        let name = source.file_name().unwrap_or_default();
        let path = [parent, &[name.to_str().unwrap_or_default()]].concat();
        match if found.is_dir() { method(&path, source.join("work/work").exists()) } else { Method::Copy } {
            Method::Copy => copied.push(source),
            Method::Link => linked.push(source),
            Method::Descend => {
                let dir = target.join(name);
                let created = fs::create_dir(&dir).and_then(|()| fs::set_permissions(&dir, found.permissions()));
                created.with_context(|| format!("cannot create {}", dir.display()))?;
                copy_below(&path, &children(source)?, &dir)?;
            }
        }
    }
    cp("-a", &copied, target)?;
    cp("-al", &linked, target)
}

fn cp(flags: &str, sources: &[&PathBuf], target: &Path) -> anyhow::Result<()> {
    let program = host::which("cp").context("cp is missing: install the package coreutils")?;
    sources.chunks(MAX_ARGUMENTS).try_for_each(|sources| {
        let paths = sources.iter().map(OsString::from).chain([target.into()]);
        let args = Vec::from_iter([flags.into()].into_iter().chain(paths));
        host_setup::system::run(&program.to_string_lossy(), &args).map(drop)
    })
}

fn children(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let all = fs::read_dir(dir).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    all.with_context(|| format!("cannot read {}", dir.display()))
}

/// Syncs a tree of regular files and directories to disk.
pub fn sync_tree(path: &Path) -> anyhow::Result<()> {
    if path.is_dir() {
        children(path)?.iter().try_for_each(|child| sync_tree(child))?;
    }
    fs::File::open(path).and_then(|file| file.sync_all()).with_context(|| format!("cannot sync {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn only_image_files_are_linked() -> anyhow::Result<()> {
        let (from, to, root) = (tempfile::tempdir()?, tempfile::tempdir()?, "nodes/node-1/containerd/root");
        let files = [
            (format!("{root}/{CONTENT_STORE}/blobs/sha256/a"), 2),
            (format!("{root}/{SNAPSHOTTER}/snapshots/1/fs/a"), 2),
            ("images/loaded/1-a.tar".to_owned(), 2),
            (format!("{root}/{CONTENT_STORE}/ingest/a/data"), 1),
            (format!("{root}/{SNAPSHOTTER}/snapshots/2/fs/a"), 1),
            (format!("{root}/{SNAPSHOTTER}/snapshots/2/work/work/a"), 1),
            (format!("{root}/{SNAPSHOTTER}/metadata.db"), 1),
            ("nodes/node-1/root/images/loaded/a".to_owned(), 1),
            ("volumes/a".to_owned(), 1),
        ];
        files.iter().try_for_each(|(file, _)| host_setup::files::write(&from.path().join(file), "", 0o600))?;
        copy(&children(from.path())?, to.path())?;
        for (file, links) in files {
            assert_eq!(to.path().join(&file).metadata()?.nlink(), links, "{file}");
        }
        Ok(())
    }
}
