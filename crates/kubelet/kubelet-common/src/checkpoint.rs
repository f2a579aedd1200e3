//! Checkpoint files in a pod's directory, such as the record of a volume or device that the pod holds.
//!
//! A record is written before the driver is called, so that even a restarted kubelet undoes whatever the driver did.
//! The records of all pods together show which pods share a resource.

use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The kernel's boot ID. Mounts and devices that were set up under another ID are gone.
pub static BOOT_ID: LazyLock<String> =
    LazyLock::new(|| std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned());

pub trait Checkpoint: Serialize + DeserializeOwned {
    /// The subdirectory of `POD_DIR/plugins` that holds checkpoints of this type.
    const FOLDER: &str;
}

impl Checkpoint for podsync::resize::Allocation {
    const FOLDER: &str = "allocated";
}

fn folder<R: Checkpoint>(pod_dir: &Path) -> PathBuf {
    pod_dir.join("plugins").join(R::FOLDER)
}

fn file<R: Checkpoint>(pod_dir: &Path, name: &str) -> PathBuf {
    folder::<R>(pod_dir).join(format!("{name}.json"))
}

/// Writes a checkpoint atomically, and syncs it to disk.
pub fn write<R: Checkpoint>(pod_dir: &Path, name: &str, record: &R) -> Result<(), String> {
    write_atomically(pod_dir, name, record, std::fs::File::sync_all)
}

/// Writes a checkpoint without syncing it. It survives a kubelet restart, but may not survive a power loss.
pub fn write_unsynced<R: Checkpoint>(pod_dir: &Path, name: &str, record: &R) -> Result<(), String> {
    write_atomically(pod_dir, name, record, |_| Ok(()))
}

fn write_atomically<R: Checkpoint>(
    pod_dir: &Path,
    name: &str,
    record: &R,
    sync: fn(&std::fs::File) -> std::io::Result<()>,
) -> Result<(), String> {
    let (folder, file) = (folder::<R>(pod_dir), file::<R>(pod_dir, name));
    let temp_file = file.with_extension("new");
    let write = || {
        std::fs::create_dir_all(&folder)?;
        let mut out = std::fs::File::create(&temp_file)?;
        out.write_all(&serde_json::to_vec(record)?)?;
        sync(&out)?;
        std::fs::rename(&temp_file, &file)?;
        sync(&std::fs::File::open(&folder)?)
    };
    write().map_err(|error| format!("failed to write checkpoint {}: {error}", file.display()))
}

/// Reads a checkpoint. An unreadable one is logged and treated as absent.
pub fn read<R: Checkpoint>(pod_dir: &Path, name: &str) -> Option<R> {
    let file = file::<R>(pod_dir, name);
    let record = std::fs::read(&file).and_then(|text| Ok(serde_json::from_slice(&text)?));
    let is_absent = |error: &&std::io::Error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
    if let Some(error) = record.as_ref().err().filter(|error| !is_absent(error)) {
        tracing::warn!(%error, file = %file.display(), "failed to read checkpoint file");
    }
    record.ok()
}

pub fn remove<R: Checkpoint>(pod_dir: &Path, name: &str) -> Result<(), String> {
    let file = file::<R>(pod_dir, name);
    crate::fs::ignore_not_found(std::fs::remove_file(&file))
        .map_err(|error| format!("failed to remove checkpoint {}: {error}", file.display()))
}

/// Removes all checkpoints of this type, and then the pod's directory if it is empty.
pub fn remove_all<R: Checkpoint>(pod_dir: &Path) -> std::io::Result<()> {
    let folder = folder::<R>(pod_dir);
    std::fs::remove_dir_all(&folder)?;
    folder.ancestors().skip(1).take(2).try_for_each(std::fs::remove_dir)
}

/// Returns one pod's checkpoints of this type, with their names.
pub fn read_all<R: Checkpoint>(pod_dir: &Path) -> Vec<(String, R)> {
    let files = std::fs::read_dir(folder::<R>(pod_dir)).into_iter().flatten().flatten();
    let names = files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".json")?.to_owned()));
    names.filter_map(|name| Some((name.clone(), read(pod_dir, &name)?))).collect()
}

/// Returns all pods' checkpoints of this type.
pub fn read_all_pods<R: Checkpoint>(pods_dir: &Path) -> Vec<R> {
    let pods = std::fs::read_dir(pods_dir).into_iter().flatten().flatten();
    pods.flat_map(|pod| read_all(&pod.path())).map(|(_, record)| record).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Checkpoint for u8 {
        const FOLDER: &str = "numbers";
    }

    #[test]
    fn only_complete_checkpoints_are_read() {
        let pods = tempfile::tempdir().expect("a temporary directory");
        let [a, b] = ["a", "b"].map(|pod| pods.path().join(pod));
        write(&a, "x.y", &1).and(write(&b, "x.y", &2)).expect("writable");
        std::fs::write(folder::<u8>(&a).join("half.new"), "3").expect("writable");
        assert_eq!(read_all::<u8>(&a), [("x.y".to_owned(), 1)]);
        remove::<u8>(&a, "x.y").expect("removed");
        assert_eq!(read_all_pods::<u8>(pods.path()), [2]);
    }
}
