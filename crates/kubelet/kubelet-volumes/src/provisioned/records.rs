//! Creates and deletes volumes together with their records. Callers of [`Records`] hold the volume's lock.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolume;
use kubelet_common::interrupt::interruptible;
use kubelet_common::keyed_mutex::KeyedMutex;
use kubelet_config::settings::Settings;
use local_volumes::backups::STAGING_DIR;
use local_volumes::deleted_dir::{self, DELETED_DIR, Folder, State};
use local_volumes::{CREATED, DEFAULT_PARENT, LEGACY_RECORDS, RECORD_COPIES_DIR, RECORDS, Record};
use tokio::sync::Notify;

use super::capacity::Limits;
use super::{deleted, image_file};
use crate::directory::{create_private_dir, make_writable, run_with_timeout};
use crate::mounts::{mounts_below, path_error, remove_tree};
use crate::volume::Result;

/// In a node of a local cluster, a link to the directory that the built-in classes name.
const LOCAL_CLUSTER_PARENT: &str = "/run/coxswain-volumes";

/// Locks that are keyed by PV name while a record is read and acted on, and by path during IO that may hang.
pub static LOCKS: LazyLock<KeyedMutex> = LazyLock::new(KeyedMutex::default);
pub static RECORDS_CHANGED: Notify = Notify::const_new();

/// The records in a kubelet's root directory.
#[derive(Clone)]
pub struct Records(pub PathBuf);

impl Records {
    fn file(&self, name: &str) -> PathBuf {
        self.0.join(RECORDS).join(name)
    }

    pub fn get(&self, name: &str) -> Option<Record> {
        read(&self.file(name))
    }

    pub fn all(&self) -> Vec<Record> {
        dir_entries(&self.0.join(RECORDS)).filter_map(|file| read(&file)).collect()
    }

    /// Returns the default directory for volumes, and each in which this node has one or has kept a deleted one.
    pub fn volume_directories(&self) -> BTreeSet<PathBuf> {
        let default = std::fs::read_link(LOCAL_CLUSTER_PARENT).into_iter().chain([DEFAULT_PARENT.into()]);
        let recorded = self.all().into_iter().filter_map(|record| record.path.parent().map(PathBuf::from));
        default.chain(recorded).chain(deleted_dir::parents(&self.0)).filter(|dir| dir.is_absolute()).collect()
    }

    /// Whether this node has had a volume of the directory's name, even if the record is damaged or not migrated yet.
    pub fn has_record(&self, directory: &Path) -> bool {
        let is_in = |folder| directory.file_name().is_some_and(|name| self.0.join(folder).join(name).exists());
        is_in(LEGACY_RECORDS) || is_in(RECORDS)
    }

    /// Writes a record and its copy. A volume on a full or read-only disk stays usable without the copy.
    pub fn save(&self, record: &Record) -> Result<()> {
        if record.path.exists()
            && let Err(error) = write(&Record::copy_path(&record.path), record)
        {
            tracing::warn!(error, pv = record.name(), "failed to write the copy of a volume's record");
        }
        write(&self.file(record.name()), record)
    }

    /// Merges a record built from a PV with the stored one. Fails if the PV is older than a move that this node has
    /// recorded.
    pub fn merge_with_stored(&self, mut record: Record, volume: &PersistentVolume) -> Result<Record> {
        // After a reset, a pod can start before the records are recovered from their copies.
        for old in self.get(record.name()).into_iter().chain(read(&Record::copy_path(&record.path))) {
            old.stale_reason(volume).map_or(Ok(()), Err)?;
            if record.replaces.is_empty() {
                record.replaces = old.replaces;
            }
        }
        Ok(record)
    }

    /// Creates the directory or image of a new volume, or checks that of a used one. `has_existed` comes from the PV.
    pub fn prepare(&self, record: &Record, has_existed: bool, fs_group: Option<i64>, limits: &Limits) -> Result<()> {
        let (path, kind) = (&record.path, if record.is_limited { "image file" } else { "directory" });
        if !path.try_exists().map_err(path_error(path))? {
            if has_existed || self.has_record(path) || Record::copy_path(path).exists() {
                return Err(format!(
                    "{kind} {} of PersistentVolume {} is missing: mount its disk or restore it, with `kubeadm \
                     recover node {}`; to start with no data, recreate the PVC",
                    path.display(),
                    record.name(),
                    record.node
                ));
            }
            create_volume(record, fs_group, limits)?;
            tracing::info!(pv = record.name(), pvc = record.claim, path = %path.display(), "created volume {kind}");
        }
        if path.is_file() != record.is_limited {
            return Err(format!("PersistentVolume {} has no {kind} at {}", record.name(), path.display()));
        }
        path.parent().inspect(|parent| restrict_access(parent));
        self.save(record)
    }

    /// Deletes a directory and then its records, which stay as tombstones if the data was moved. It can be brought back
    /// for the time of `retention`. Returns false, and changes nothing, if the disk is not mounted or the directory has
    /// since been used through another PV.
    pub fn delete(&self, record: &Record, retention: Duration) -> Result<bool> {
        let (path, copy) = (&record.path, Record::copy_path(&record.path));
        let is_ours = match read(&copy) {
            Some(copy) => (&copy.uid, &copy.claim_uid) == (&record.uid, &record.claim_uid),
            None => path.try_exists().map_err(path_error(path))?,
        };
        if !is_ours {
            return Ok(false);
        }
        if let Some(mount) = mounts_below(path).map_err(path_error(path))?.first() {
            return Err(format!("refusing to delete {}: unmount {} first", path.display(), mount.display()));
        }
        tracing::info!(
            pv = record.name(), uid = record.uid, pvc = record.claim, path = %path.display(),
            "deleting volume directory: its PersistentVolume is Released with reclaim policy Delete"
        );
        self.keep_or_erase(record, retention).map_err(path_error(path))?;
        if record.moved_to.is_some() {
            let mut tombstone = record.clone();
            tombstone.uid.clear();
            let _ = write(&copy, &tombstone);
            return self.clear_pv_uid(tombstone).map(|()| true);
        }
        let _ = std::fs::remove_file(copy);
        std::fs::remove_file(self.file(record.name())).map(|()| true).map_err(path_error(path))
    }

    /// Can be repeated after a crash.
    fn keep_or_erase(&self, record: &Record, retention: Duration) -> io::Result<()> {
        let (path, temp) = (&record.path, temp_path_of(&record.path));
        if !retention.is_zero() && path.try_exists()? {
            let is_full = |error: &io::Error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
            let (device, kept) = (path.symlink_metadata()?.dev(), deleted::keep(&self.0, record, retention));
            if !kept.as_ref().is_err_and(is_full) {
                return kept;
            } else if deleted::reclaimable(device) != [0, 0] {
                // Purging the oldest volume makes room for the next attempt.
                deleted::make_room(device, || [0, 1]);
                return kept;
            }
            tracing::warn!(pv = record.name(), "disk is full; the deleted volume cannot be kept");
        }
        // The rename keeps a later attempt from keeping a volume of which this one has erased a part.
        let _ = std::fs::rename(path, &temp);
        remove_tree(&temp).and_then(|()| remove_tree(path))
    }

    /// Brings back the deleted volume that had the path of `live`, unless it is a stale copy. Returns whether it did.
    pub fn undelete(&self, live: &Record) -> Result<bool> {
        let parent = live.path.parent().unwrap_or(&live.path);
        if live.path.exists() || !parent.join(DELETED_DIR).join(live.name()).exists() {
            return Ok(false);
        }
        let folder = Folder::lock(parent).map_err(path_error(parent))?;
        let entry = folder.get(live.name()).filter(|it| it.state == State::Kept && it.record.moved_to.is_none());
        let Some(entry) = entry else { return Ok(false) };
        let save = |record: &Record| {
            let record = Record { node: live.node.clone(), ..record.clone() };
            let files = [Record::copy_path(&record.path), self.file(record.name())];
            files.iter().try_for_each(|file| write(file, &record)).map_err(io::Error::other)
        };
        folder.undelete(&entry, save).map_err(path_error(&entry.dir))?;
        tracing::info!(pv = live.name(), pvc = entry.record.claim, "brought back deleted volume");
        deleted::scan(parent);
        Ok(true)
    }

    /// Clears the record's PV UID, so that no PV can cause the deletion until a pod mounts the directory again.
    pub fn clear_pv_uid(&self, mut record: Record) -> Result<()> {
        record.uid.clear();
        write(&self.file(record.name()), &record)
    }

    /// Converts the records of format versions 1 and 2. Removing them also stops a downgraded kubelet from deleting data.
    pub fn migrate(&self, node: &str) -> Result<()> {
        for file in dir_entries(&self.0.join(LEGACY_RECORDS)) {
            let mut record = Record::from_path(std::fs::read_to_string(&file).unwrap_or_default());
            if file.file_name() != record.path.file_name() {
                continue;
            }
            record.node = node.to_owned();
            record.legacy_created = Some(file.metadata().map_err(path_error(&file))?.mtime());
            self.add_if_absent(&record)?;
            std::fs::remove_file(&file).map_err(path_error(&file))?;
            let _ = std::fs::remove_dir(self.0.join("retained").join(record.name()));
        }
        Ok(())
    }

    /// Restores this node's records from their copies in `parent`, as is needed after `kubeadm reset`.
    pub fn restore_from_copies(&self, parent: &Path, node: &str) -> Result<()> {
        let copies = dir_entries(&parent.join(RECORD_COPIES_DIR)).filter_map(|file| read(&file));
        copies
            .filter(|copy| copy.node == node && copy.path.parent() == Some(parent))
            .try_for_each(|copy| self.add_if_absent(&copy))
    }

    /// Writes a record unless the volume has one. This needs no volume lock.
    fn add_if_absent(&self, record: &Record) -> Result<()> {
        write_if(&self.file(record.name()), record, |old| old.is_none())
    }
}

/// Creates or checks the volume of a built-in PV, and records it. `was_linked` is true if a pod has had it before.
pub async fn prepare_volume(
    settings: &Settings,
    volume: &PersistentVolume,
    was_linked: bool,
    fs_group: Option<i64>,
) -> Result<()> {
    let record = Record::of(volume, &settings.node_name).ok_or("it is not a volume of a built-in StorageClass")?;
    let has_existed = was_linked || volume.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(CREATED));
    let (records, limits, path) = (Records(settings.root_dir.clone()), Limits::of(settings), record.path.clone());
    let _lock = interruptible(LOCKS.lock(record.name())).await?;
    let volume = Box::new(volume.clone());
    let prepare = move || {
        // The PV of a deleted volume exists again if it, or the whole cluster, was restored from a backup.
        if record.moved_to.is_none() {
            records.undelete(&record)?;
        }
        match records.merge_with_stored(record, &volume)? {
            stale if stale.moved_to.is_some() => records.save(&stale),
            record => records.prepare(&record, has_existed, fs_group, &limits),
        }
    };
    let prepared = run_with_timeout(&LOCKS, &path, prepare).await;
    RECORDS_CHANGED.notify_one();
    prepared
}

/// Keeps other users of the host out of the directory that holds the volumes, which are writable by any container user.
pub fn restrict_access(parent: &Path) {
    let Some(mode) = parent.metadata().ok().map(|found| found.mode()).filter(|mode| mode & 0o007 != 0) else { return };
    let is_ours = |entry: PathBuf| {
        let name = entry.file_name().unwrap_or_default().to_string_lossy();
        name.trim_start_matches('.').starts_with("pvc-")
            || [RECORD_COPIES_DIR, DELETED_DIR, STAGING_DIR, "lost+found"].contains(&&*name)
    };
    // Closing a shared directory such as /tmp or /srv would break other programs.
    let is_dedicated = parent.ends_with("coxswain-volumes") || (mode & 0o1000 == 0 && dir_entries(parent).all(is_ours));
    if !is_dedicated || create_private_dir(parent).is_err() {
        tracing::warn!(
            path = %parent.display(),
            "other users of this host can reach volumes; give the StorageClass a directory of its own, or run chmod o-rwx"
        );
    }
}

/// Creates the volume under another name first, so that a crash cannot leave it incomplete.
fn create_volume(record: &Record, fs_group: Option<i64>, limits: &Limits) -> Result<()> {
    let path = &record.path;
    let (parent, temp) = (path.parent().unwrap_or(path), temp_path_of(path));
    if !parent.exists() {
        create_private_dir(parent).map_err(path_error(parent))?;
    }
    if record.is_limited {
        let capacity = local_volumes::bytes(&record.capacity).ok_or("the PersistentVolume has no capacity")?;
        return image_file::create(limits, path, &temp, capacity, fs_group);
    }
    let _ = std::fs::remove_dir(&temp);
    std::fs::create_dir(&temp).map_err(path_error(path))?;
    make_writable(&temp, fs_group)?;
    std::fs::rename(&temp, path).and_then(|()| File::open(parent)?.sync_all()).map_err(path_error(path))
}

fn temp_path_of(path: &Path) -> PathBuf {
    path.with_file_name(format!(".{}", path.file_name().unwrap_or_default().display()))
}

fn dir_entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn read(file: &Path) -> Option<Record> {
    Record::parse(file.file_name()?.to_str()?, &std::fs::read(file).ok()?)
}

fn write(file: &Path, record: &Record) -> Result<()> {
    write_if(file, record, |old| old != Some(record))
}

/// Replaces the file atomically and durably, if `is_due` accepts its current record.
fn write_if(file: &Path, record: &Record, is_due: impl Fn(Option<&Record>) -> bool) -> Result<()> {
    let (folder, temp) = (file.parent().unwrap_or(file), temp_path_of(file));
    let replace = || -> io::Result<()> {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        // In a shared directory, another user could have created the folder and put links in it.
        if folder.symlink_metadata()?.uid() != nix::unistd::geteuid().as_raw() {
            return Err(io::Error::other("its directory belongs to another user"));
        }
        let folder = File::open(folder)?;
        // Only the kubelet's own folder has concurrent writers. A copy may be on a file system without locks.
        let _ = folder.lock();
        if !is_due(read(file).as_ref()) {
            return Ok(());
        }
        let mut out = File::create(&temp)?;
        out.write_all(&serde_json::to_vec(record)?)?;
        out.sync_all()?;
        std::fs::rename(&temp, file)?;
        folder.sync_all()
    };
    replace().map_err(path_error(file))
}
