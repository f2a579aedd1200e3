//! File helpers. Writes are atomic, and private files are readable only by their owner.

use std::fs;
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::Context;

/// The file mode of private keys and kubeconfigs.
pub const PRIVATE: u32 = 0o600;
/// The file mode of certificates.
pub const PUBLIC_MODE: u32 = 0o644;

/// Writes a file atomically: to a temporary file that is synced and then renamed.
pub fn write(path: &Path, contents: &str, mode: u32) -> anyhow::Result<()> {
    write_with(path, mode, |file| Ok(file.write_all(contents.as_bytes())?))
}

/// Like [`write()`], with contents that `fill` writes.
pub fn write_with(
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&mut fs::File) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let path = std::path::absolute(path)?;
    let (parent, draft) = (path.parent().unwrap_or(&path), suffixed(&path, &format!("{}.new", std::process::id())));
    let inner = || -> anyhow::Result<()> {
        // The rename would replace a special file such as `/dev/stdout`, wherever that points.
        let is_special = parent == Path::new("/dev") || path.metadata().is_ok_and(|found| !found.is_file());
        anyhow::ensure!(!is_special, "not a regular file");
        fs::create_dir_all(parent)?;
        let _ = fs::remove_file(&draft);
        let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&draft)?;
        fill(&mut file)?;
        file.sync_all()?;
        fs::rename(&draft, &path)?;
        Ok(fs::File::open(parent)?.sync_all()?)
    };
    inner().inspect_err(|_| drop(fs::remove_file(&draft))).with_context(|| format!("cannot write {}", path.display()))
}

/// Returns the file that [`write`] was creating, if `path` is one of its temporary files.
pub fn target_of_temp_file(path: &Path) -> Option<PathBuf> {
    let (target, process) = path.to_str()?.strip_suffix(".new")?.rsplit_once('.')?;
    process.parse::<u32>().is_ok().then(|| target.into())
}

/// Creates a directory if it is missing, and restricts it to its owner.
pub fn private_dir(path: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(path)
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(0o700)))
        .with_context(|| format!("cannot create private directory {}", path.display()))
}

/// Writes the file unless it already has these contents. Returns whether it was written.
pub fn write_if_changed(path: &Path, contents: &str, mode: u32) -> anyhow::Result<bool> {
    let differs = read_lossy(path)?.as_deref() != Some(contents);
    if differs {
        write(path, contents, mode)?;
    }
    Ok(differs)
}

/// Appends an extension without replacing an existing one, because node names contain dots.
pub fn suffixed(path: &Path, extension: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{extension}"));
    name.into()
}

/// Reads a file that must exist.
pub fn text(path: impl AsRef<Path>) -> anyhow::Result<String> {
    daemon::text::read(&path).with_context(|| format!("cannot read {}", path.as_ref().display()))
}

/// Removes a file, a link or a directory tree, if it exists. Refuses a directory that has a mount below it.
pub fn remove(path: impl AsRef<Path>) -> anyhow::Result<()> {
    let path = path.as_ref();
    let Ok(found) = path.symlink_metadata() else { return Ok(()) };
    if found.is_dir()
        && let Some(point) = crate::system::mounts_below(&path.canonicalize()?)?.first()
    {
        anyhow::bail!("cannot remove {}: {} is a mount point", path.display(), point.display());
    }
    match if found.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        // The directory is itself a mount point, and has been emptied.
        Err(error) if error.kind() == std::io::ErrorKind::ResourceBusy && is_empty(path) => Ok(()),
        done => done.with_context(|| format!("cannot remove {}", path.display())),
    }
}

/// Whether a directory is empty or missing.
pub fn is_empty(path: impl AsRef<Path>) -> bool {
    !fs::read_dir(path).is_ok_and(|mut all| all.any(|entry| entry.is_ok_and(|entry| entry.file_name() != "lost+found")))
}

/// `None` when there is no such file.
pub fn read(path: &Path) -> anyhow::Result<Option<String>> {
    match daemon::text::read(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Like [`read`], for a file that the caller replaces if it is damaged.
pub fn read_lossy(path: &Path) -> anyhow::Result<Option<String>> {
    read(path).or_else(|error| daemon::text::read_lossy(path).map(Some).or(Err(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_to_a_device_is_not_replaced() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("out");
        std::os::unix::fs::symlink("/dev/null", &path).expect("writable");
        assert!(write(&path, "keys", PRIVATE).is_err() && path.is_symlink());
    }
}
