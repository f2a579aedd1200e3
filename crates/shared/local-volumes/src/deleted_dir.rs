//! The folder `.deleted` beside the volumes, which kubelets and the `volumes` commands share. All functions block.
//!
//! `.deleted/PV_NAME` holds the volume's `record`, its directory or image as `data`, and its age as each node has counted
//! it, because the nodes of a local cluster share the folder. Each change takes effect with one rename of `data`, so a
//! volume is either whole or marked as being purged.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use crate::deleted::{Age, Deletion};
use crate::record::Record;

pub const DELETED_DIR: &str = ".deleted";
/// File in the kubelet's root directory with one line for each directory in which it has kept a deleted volume.
const PARENTS_FILE: &str = "deleted-volume-directories";
const RECORD: &str = "record";
const DATA: &str = "data";
/// The name of [`DATA`] while it is being removed.
const PURGING: &str = "purging";
/// The prefix of a file with an [`Age`]. The node's name follows.
const AGE_PREFIX: &str = "age-";
const AGE_TEMP: &str = ".age";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The volume can be brought back.
    Kept,
    /// Some of its files may be gone.
    Purging,
    /// An interrupted operation has left only the record.
    Empty,
}

/// A deleted volume.
#[derive(Clone, Debug)]
pub struct Entry {
    /// `.deleted/PV_NAME`.
    pub dir: PathBuf,
    /// Its path is the one to which the volume would return.
    pub record: Record,
    pub state: State,
    ages: Vec<(String, Age)>,
}

impl Entry {
    /// A volume with a damaged record is kept like any other, without its details.
    fn read(parent: &Path, name: &str) -> Self {
        let (dir, mut ages, mut state) = (parent.join(DELETED_DIR).join(name), Vec::new(), State::Empty);
        for file in dir.read_dir().into_iter().flatten().flatten() {
            match &*file.file_name().to_string_lossy() {
                DATA => state = State::Kept,
                PURGING if state == State::Empty => state = State::Purging,
                other => ages.extend(other.strip_prefix(AGE_PREFIX).and_then(|node| {
                    Some((node.to_owned(), serde_json::from_slice(&fs::read(file.path()).ok()?).ok()?))
                })),
            }
        }
        let mut record = fs::read(dir.join(RECORD)).ok().and_then(|it| Record::parse(name, &it)).unwrap_or_default();
        (record.path, record.is_limited) = (parent.join(name), dir.join(DATA).is_file());
        record.deletion.get_or_insert_default();
        Self { dir, record, state, ages }
    }

    pub fn deletion(&self) -> Deletion {
        self.record.deletion.unwrap_or_default()
    }

    /// Returns the path of the volume's directory or image.
    pub fn data(&self) -> PathBuf {
        self.dir.join(DATA)
    }

    /// Returns the highest age in seconds that a node has counted. `uptime` is that of the host of `node`.
    fn age(&self, node: &str, uptime: u64) -> u64 {
        let seconds = |(counter, age): &(String, Age)| if counter == node { age.at(uptime) } else { age.seconds };
        self.ages.iter().map(seconds).max().unwrap_or(0)
    }

    /// Returns the running time that is left until the volume is purged.
    pub fn seconds_left(&self, node: &str, uptime: u64) -> u64 {
        self.deletion().retention_seconds.saturating_sub(self.age(node, uptime))
    }

    /// Returns a key that sorts the volumes that were deleted first to the front. It uses every node's count, because
    /// those of a local cluster have the same uptime.
    pub fn oldest_first(&self, uptime: u64) -> impl Ord + use<> {
        (Reverse(self.ages.iter().map(|(_, age)| age.at(uptime)).max()), self.deletion().time)
    }

    fn save_age(&self, node: &str, uptime: u64) -> io::Result<()> {
        let temp = self.dir.join(AGE_TEMP);
        fs::write(&temp, serde_json::to_vec(&Age { seconds: self.age(node, uptime), uptime })?)?;
        fs::rename(temp, self.dir.join(format!("{AGE_PREFIX}{node}")))
    }
}

/// Returns the seconds since the host has booted.
pub fn uptime() -> io::Result<u64> {
    fs::read_to_string("/proc/uptime")?.split('.').next().unwrap_or_default().parse().map_err(io::Error::other)
}

/// Lists the deleted volumes of a directory with volumes.
pub fn entries(parent: &Path) -> io::Result<Vec<Entry>> {
    let files = match trusted_folder(parent) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        folder => folder?.read_dir()?,
    };
    Ok(files.flatten().filter_map(|file| Some(Entry::read(parent, file.file_name().to_str()?))).collect())
}

/// In a shared directory, another user could have created the folder and put links in it.
fn trusted_folder(parent: &Path) -> io::Result<PathBuf> {
    let folder = parent.join(DELETED_DIR);
    let found = folder.symlink_metadata()?;
    if found.is_dir() && (found.uid() == 0 || found.uid() == fs::metadata("/proc/self")?.uid()) {
        return Ok(folder);
    }
    Err(io::Error::other(format!("{} is not a directory that belongs to root", folder.display())))
}

/// Returns the directories in which the kubelet with this root directory has kept deleted volumes.
pub fn parents(root: &Path) -> Vec<PathBuf> {
    let text = fs::read_to_string(root.join(PARENTS_FILE)).unwrap_or_default();
    text.lines().map(PathBuf::from).filter(|dir| dir.is_absolute()).collect()
}

/// Adds a directory to [`parents`].
pub fn add_parent(root: &Path, parent: &Path) -> io::Result<()> {
    if parents(root).iter().any(|known| known == parent) {
        return Ok(());
    }
    let mut file = File::options().append(true).create(true).open(root.join(PARENTS_FILE))?;
    // The line break comes first, because the previous write may be incomplete.
    file.write_all(format!("\n{}", parent.display()).as_bytes())?;
    file.sync_all().and_then(|()| sync(root))
}

/// Exclusive access to the deleted volumes of one directory, among all processes of the host.
pub struct Folder {
    parent: PathBuf,
    _lock: File,
}

impl Folder {
    /// Creates the folder if it is missing, and waits for its lock. `parent` is the directory with the volumes.
    pub fn lock(parent: &Path) -> io::Result<Self> {
        match fs::DirBuilder::new().mode(0o700).create(parent.join(DELETED_DIR)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => created?,
        }
        let folder = File::open(trusted_folder(parent)?)?;
        // Some file systems have no locks.
        let _ = folder.lock();
        Ok(Self { parent: parent.to_owned(), _lock: folder })
    }

    pub fn entries(&self) -> io::Result<Vec<Entry>> {
        entries(&self.parent)
    }

    pub fn get(&self, name: &str) -> Option<Entry> {
        Some(Entry::read(&self.parent, name)).filter(|entry| entry.dir.exists())
    }

    /// Moves a volume here. `record` has its [`Deletion`]. Fails if the folder has an entry of that name.
    pub fn keep(&self, record: &Record) -> io::Result<()> {
        let entry = Entry::read(&self.parent, record.name());
        fs::create_dir(&entry.dir)?;
        let mut file = File::create(entry.dir.join(RECORD))?;
        file.write_all(&serde_json::to_vec(record)?)?;
        file.sync_all()?;
        entry.save_age(&record.node, uptime()?)?;
        entry.dir.ancestors().take(3).try_for_each(sync)?;
        fs::rename(&entry.record.path, entry.data())?;
        sync(&entry.dir).and_then(|()| sync(&self.parent))
    }

    /// Moves a volume back, and returns its record. That has no PV UID, so no PV can cause another deletion until a pod
    /// has mounted the volume. `save` is called first, to store the record.
    pub fn undelete(&self, entry: &Entry, save: impl FnOnce(&Record) -> io::Result<()>) -> io::Result<Record> {
        let path = self.parent.join(entry.record.name());
        if entry.state != State::Kept {
            return Err(io::Error::other("it has been purged"));
        } else if path.symlink_metadata().is_ok() {
            return Err(io::Error::other(format!("{} exists; move it away first", path.display())));
        }
        let record = Record { uid: String::new(), ..entry.record.clone() };
        save(&record)?;
        fs::rename(entry.data(), path)?;
        sync(&self.parent).and_then(|()| sync(&entry.dir))?;
        // A kubelet removes the entry if this fails.
        let _ = remove_entry(&entry.dir);
        Ok(record)
    }

    /// Destroys an entry in any state. `remove_tree` must succeed for a path that does not exist.
    pub fn purge(&self, entry: &Entry, remove_tree: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
        let purging = entry.dir.join(PURGING);
        if entry.state == State::Kept {
            fs::rename(entry.data(), &purging)?;
            sync(&entry.dir)?;
        }
        remove_tree(&purging)?;
        remove_entry(&entry.dir)
    }

    /// Saves the ages that `node` has counted, if that is due. All are saved together, so that a reboot keeps their order.
    pub fn save_ages(&self, entries: &[Entry], node: &str, uptime: u64) -> io::Result<()> {
        let mut kept = entries.iter().filter(|entry| entry.state == State::Kept);
        let is_current = |entry: &Entry| entry.ages.iter().any(|(by, age)| by == node && !age.is_outdated(uptime));
        if kept.clone().all(is_current) { Ok(()) } else { kept.try_for_each(|entry| entry.save_age(node, uptime)) }
    }
}

/// Removes an entry that has only its record and ages. Any other content stays: an entry whose directory could not be
/// read looks empty although it has its data.
fn remove_entry(dir: &Path) -> io::Result<()> {
    let files = dir.read_dir()?.collect::<io::Result<Vec<_>>>()?;
    let is_metadata = |name: &str| name == RECORD || name == AGE_TEMP || name.starts_with(AGE_PREFIX);
    if let Some(other) = files.iter().find(|file| !file.file_name().to_str().is_some_and(is_metadata)) {
        return Err(io::Error::other(format!("{} was not marked for purging, and is kept", other.path().display())));
    }
    files.iter().try_for_each(|file| fs::remove_file(file.path()))?;
    fs::remove_dir(dir)
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_an_entry_never_removes_data() -> io::Result<()> {
        let dir = std::env::temp_dir().join(format!("coxswain-deleted-entry-{}", std::process::id()));
        fs::create_dir_all(dir.join(DATA))?;
        [RECORD, AGE_TEMP, "age-n"].iter().try_for_each(|name| fs::write(dir.join(name), ""))?;
        assert!(remove_entry(&dir).is_err() && dir.join(DATA).exists() && dir.join(RECORD).exists());
        fs::remove_dir(dir.join(DATA))?;
        remove_entry(&dir)?;
        assert!(!dir.exists());
        Ok(())
    }
}
