//! Stores the encrypted backups of other nodes as plain files. This node has no key for them. All functions block.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use kubelet_config::settings::Settings;
use local_volumes::backups::{Listing, NO_ROOM, STORE_DIR, is_store_path};
use local_volumes::format_bytes;
use sha2::{Digest as _, Sha256};

use crate::mounts::{path_error, remove_tree};
use crate::provisioned::capacity::Limits;
use crate::provisioned::work_dir;
use crate::volume::Result;

const BUFFER_BYTES: usize = 256 << 10;

/// A file or directory in the store.
pub struct StoredPath {
    limits: Limits,
    top: PathBuf,
    path: PathBuf,
}

impl StoredPath {
    pub fn new(settings: &Settings, path: &str) -> Option<Self> {
        let top = PathBuf::from(STORE_DIR);
        is_store_path(path).then(|| Self { limits: Limits::of(settings), path: top.join(path), top })
    }

    /// Lists the files below this directory, which need not exist.
    pub fn list(&self) -> Result<Listing> {
        let (mut files, mut pending) = (BTreeMap::new(), vec![self.path.clone()]);
        while let Some(dir) = pending.pop() {
            let entries = match dir.read_dir() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entries => entries.map_err(path_error(&dir))?,
            };
            for entry in entries {
                let (path, found) = entry.and_then(|it| Ok((it.path(), it.metadata()?))).map_err(path_error(&dir))?;
                if found.is_dir() {
                    pending.push(path);
                } else if let Some(name) = path.strip_prefix(&self.path).ok().and_then(Path::to_str) {
                    files.insert(name.to_owned(), found.len());
                }
            }
        }
        Ok(Listing { files, free_bytes: self.free_bytes()? })
    }

    fn free_bytes(&self) -> Result<u64> {
        self.limits.spare_for_backups(&self.top).map(|[bytes, inodes]| if inodes == 0 { 0 } else { bytes })
    }

    /// Reads a range of the file in chunks.
    pub fn reader(&self, offset: u64, length: u64) -> Result<impl Iterator<Item = Vec<u8>> + use<>> {
        let mut file = File::open(&self.path).map_err(path_error(&self.path))?;
        file.seek(SeekFrom::Start(offset)).map_err(path_error(&self.path))?;
        let mut range = file.take(length);
        // The client knows the length, so it notices a read error.
        Ok(std::iter::from_fn(move || {
            let mut chunk = Vec::with_capacity(BUFFER_BYTES);
            (&mut range).take(BUFFER_BYTES as u64).read_to_end(&mut chunk).is_ok_and(|count| count > 0).then_some(chunk)
        }))
    }

    /// Writes the file atomically and durably. Fails unless the chunks have `length` bytes, and the disk can spare them.
    pub fn write(&self, length: u64, chunks: impl Iterator<Item = impl AsRef<[u8]>>) -> Result<()> {
        let spare = self.free_bytes()?;
        if length > spare {
            // Leaving the request unread could reset the connection before the client has the error.
            chunks.for_each(drop);
            return Err(format!("{NO_ROOM}: {} can spare only {}", self.top.display(), format_bytes(spare)));
        }
        let (temp, parent) = (work_dir::temp_file_in(&self.top)?, self.path.parent().unwrap_or(&self.top));
        let write = || -> io::Result<()> {
            let mut file = io::BufWriter::with_capacity(BUFFER_BYTES, File::create_new(&temp)?);
            for chunk in chunks {
                file.write_all(chunk.as_ref())?;
            }
            let file = file.into_inner()?;
            if file.metadata()?.len() != length {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            file.sync_all()?;
            let missing = parent.ancestors().take_while(|dir| !dir.exists()).count();
            fs::DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
            fs::rename(&temp, &self.path)?;
            parent.ancestors().take(missing + 1).try_for_each(|dir| File::open(dir)?.sync_all())
        };
        write().inspect_err(|_| drop(fs::remove_file(&temp))).map_err(path_error(&self.path))
    }

    /// Removes the file or directory, if it exists.
    pub fn remove(&self) -> Result<()> {
        remove_tree(&self.path).map_err(path_error(&self.path))
    }

    /// Returns the files below this directory that are named after another SHA-256 digest than their own.
    pub fn damaged_files(&self) -> Result<Vec<String>> {
        let is_damaged = |name: &String| {
            let expected = hex::decode(name.rsplit('/').next().unwrap_or_default()).ok().filter(|it| it.len() == 32);
            let file = Self { path: self.path.join(name), top: self.top.clone(), limits: self.limits.clone() };
            let digest = |chunks| Iterator::fold(chunks, Sha256::new(), Sha256::chain_update).finalize().to_vec();
            expected.is_some_and(|expected| file.reader(0, u64::MAX).map(digest) != Ok(expected))
        };
        Ok(self.list()?.files.into_keys().filter(is_damaged).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_files_are_stored_and_damage_is_found() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let limits = Limits { root: "/proc".into(), eviction: Default::default() };
        let at =
            |path: &str| StoredPath { limits: limits.clone(), top: dir.path().into(), path: dir.path().join(path) };
        let name = format!("data/{}", hex::encode(Sha256::digest("abc")));
        let (repository, file) = (at("r"), at(&format!("r/{name}")));
        assert!(file.write(4, ["abc"].iter()).is_err());
        assert!(file.write(u64::MAX, ["abc"].iter()).is_err_and(|error| error.contains(NO_ROOM)));
        assert!(repository.list().expect("readable").files.is_empty());
        file.write(3, ["a", "bc"].iter()).expect("stored");
        assert_eq!(Vec::from_iter(file.reader(1, 1).expect("present")), [b"b"]);
        assert_eq!(repository.list().expect("readable").files, [(name.clone(), 3)].into());
        assert_eq!(repository.damaged_files(), Ok(Vec::new()));
        fs::write(&file.path, "abd").expect("writable");
        assert_eq!(repository.damaged_files(), Ok(vec![name]));
    }
}
