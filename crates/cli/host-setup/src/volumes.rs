//! Finds the volumes of the built-in StorageClasses on a host, and compares them with the cluster's PVs.

mod command;
mod moving;
mod stranded;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use local_volumes::moves::{INCOMING, MOVE};
use local_volumes::{CLAIM_LINKS, LEGACY_RECORDS, RECORDS, Record};
use serde_json::Value;

pub use self::command::Volumes;
pub use self::stranded::check_stranded;
use crate::rest::Api;
use crate::{files, system};

const VOLUMES: &str = "/api/v1/persistentvolumes";
/// The state of a directory that no PV refers to.
pub const ORPHANED: &str = "Orphaned";
/// The state of a PV whose directory does not exist.
pub const MISSING: &str = "Missing";
/// The state of a directory that a pod has mounted, although no PV was found for it.
pub const IN_USE: &str = "InUse";

/// Maps a node's name and a path in that node to the path on this host.
pub type PathMap = Box<dyn Fn(&str, &Path) -> PathBuf>;

/// The nodes that keep their volumes on this host.
pub struct VolumeHost {
    api: Api,
    /// Each node's name and the root directory of its kubelet.
    nodes: Vec<(String, PathBuf)>,
    parent: PathBuf,
    on_host: PathMap,
    /// A worker's credentials can only get its own PVs by name.
    may_list: bool,
}

/// A volume of the default StorageClass.
#[non_exhaustive]
pub struct Volume {
    record: Record,
    /// The directory on this host.
    pub host_path: PathBuf,
    /// The PV's phase or its part in a move, [`ORPHANED`], [`IN_USE`] or [`MISSING`].
    pub state: String,
}

impl VolumeHost {
    /// `api` must be allowed to list PVs. `nodes` has each node's name and kubelet directory, and `parent` is the
    /// directory of the default StorageClass as the nodes see it.
    pub fn new(api: Api, nodes: Vec<(String, PathBuf)>, parent: PathBuf, on_host: PathMap) -> Self {
        Self { api, nodes, parent, on_host, may_list: true }
    }

    /// Sets whether the client may list PVs. If not, it gets them by name, and no volume can be removed.
    #[must_use]
    pub fn with_list_permission(self, may_list: bool) -> Self {
        Self { may_list, ..self }
    }

    /// Returns the best record of each directory, by its path on this host.
    fn records(&self) -> anyhow::Result<BTreeMap<PathBuf, Record>> {
        let mut found = BTreeMap::new();
        for (name, path) in entries(&(self.on_host)("", &self.parent))? {
            if name.starts_with("pvc-") && (path.is_dir() || path.is_file()) {
                found.insert(path, Record::at(self.parent.join(name)));
            }
        }
        for (node, root) in &self.nodes {
            let legacy = entries(&root.join(LEGACY_RECORDS))?.into_iter().filter_map(|(name, file)| {
                Some(Record::at(files::text(file).ok()?)).filter(|record| record.name() == name)
            });
            for mut record in legacy.chain(entries(&root.join(RECORDS))?.iter().filter_map(|(_, file)| read(file))) {
                record.node.clone_from(node);
                found.insert((self.on_host)(node, &record.path), record);
            }
        }
        for (path, record) in &mut found {
            if let Some(mut copy) = read(&Record::copy_path(path)) {
                // The disk may have moved.
                copy.path.clone_from(&record.path);
                *record = copy;
            }
            record.is_limited = if path.exists() { path.is_file() } else { record.is_limited };
        }
        Ok(found)
    }

    /// Lists the volumes. Fails if the API server does not answer, so that no volume is mistaken for an orphan.
    pub fn volumes(&self) -> anyhow::Result<Vec<Volume>> {
        let (records, mut volumes) = (self.records()?, Vec::new());
        let live = self.live(&records).context("failed to read the cluster's PersistentVolumes")?;
        let used = self.paths_in_use()?;
        for (host_path, record) in records {
            let is_used = used.iter().any(|path| path.starts_with(&record.path));
            let state = state(&record.path, host_path.exists(), &live)
                .map(|state| if is_used && state == ORPHANED { IN_USE } else { state });
            volumes.extend(state.map(|state| Volume { record, host_path, state: state.to_owned() }));
        }
        Ok(volumes)
    }

    fn paths_in_use(&self) -> anyhow::Result<BTreeSet<PathBuf>> {
        let mut used = BTreeSet::new();
        for (_, root) in &self.nodes {
            for (_, pod) in entries(&root.join("pods"))? {
                let links = CLAIM_LINKS.iter().flat_map(|folder| entries(&pod.join(folder))).flatten();
                used.extend(links.filter_map(|(_, link)| link.read_link().ok()));
            }
        }
        Ok(used)
    }

    fn live(&self, records: &BTreeMap<PathBuf, Record>) -> anyhow::Result<Vec<Value>> {
        if self.may_list && !records.is_empty() {
            return self.api.list(VOLUMES);
        }
        let is_name = |name: &&str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte));
        let get = |name: &str| match self.api.find(&format!("{VOLUMES}/{name}")) {
            Err(error) if local_volumes::is_unrelated(&error.to_string()) => None,
            other => other.transpose(),
        };
        records.values().map(Record::name).filter(is_name).filter_map(get).collect()
    }

    /// Returns the named volume, if no PV refers to it.
    fn orphan(&self, name: &str) -> anyhow::Result<Volume> {
        let mut named = self.volumes()?.into_iter().filter(|volume| volume.record.name() == name);
        let volume = named.next().with_context(|| format!("this host has no volume {name:?}; see `volumes list`"))?;
        ensure!(named.next().is_none(), "several directories are named {name}; see `volumes list`");
        ensure!(
            volume.state == ORPHANED,
            "{name} is {}, not orphaned: a PersistentVolume or a pod still refers to it",
            volume.state
        );
        Ok(volume)
    }

    /// Like [`Self::orphan`], but also demands proof that no PV of another name uses the directory.
    fn removable(&self, name: &str) -> anyhow::Result<Volume> {
        ensure!(
            self.may_list,
            "a worker cannot check whether a PersistentVolume of another name uses {name}; pass --kubeconfig with \
             permission to list PersistentVolumes"
        );
        self.orphan(name)
    }

    /// Deletes an orphaned directory and its records, unless a pod uses it or it contains a mount.
    fn remove(&self, name: &str) -> anyhow::Result<()> {
        let host_path = self.removable(name)?.host_path;
        if let Some(mount) = system::mounts_below(&host_path.canonicalize()?)?.first() {
            anyhow::bail!("unmount {} first", mount.display());
        }
        system::run("rm", &["-rf".as_ref(), "--one-file-system".as_ref(), "--".as_ref(), host_path.as_os_str()])?;
        let records =
            self.nodes.iter().flat_map(|(_, root)| [RECORDS, LEGACY_RECORDS].map(|it| root.join(it).join(name)));
        records.chain([Record::copy_path(&host_path)]).try_for_each(files::remove)
    }
}

/// Returns `None` if neither the directory nor a PV exists. A PV of any name that points into the directory counts.
fn state<'a>(path: &Path, exists: bool, live: &'a [Value]) -> Option<&'a str> {
    let refers = |volume: &&Value| {
        let mut named = ["local", "hostPath"].into_iter().filter_map(|kind| volume["spec"][kind]["path"].as_str());
        named.any(|named| Path::new(named).starts_with(path))
    };
    match live.iter().find(refers) {
        Some(volume) if exists && api::meta::annotation(volume, INCOMING).is_some() => Some("Incoming"),
        Some(volume) if exists && api::meta::annotation(volume, MOVE).is_some() => {
            Some(if volume["status"]["phase"] == "Bound" { "Moving" } else { "OldCopy" })
        }
        Some(volume) if exists => volume["status"]["phase"].as_str().or(Some("Pending")),
        Some(_) => Some(MISSING),
        None => exists.then_some(ORPHANED),
    }
}

fn entries(dir: &Path) -> anyhow::Result<Vec<(String, PathBuf)>> {
    let listed = match dir.read_dir() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.with_context(|| format!("failed to read {}", dir.display()))?,
    };
    Ok(listed.flatten().map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path())).collect())
}

fn read(file: &Path) -> Option<Record> {
    Record::parse(file.file_name()?.to_str()?, &std::fs::read(file).ok()?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_directory_is_orphaned_only_if_no_pv_points_into_it() {
        for (named, exists, expected) in [
            ("/data/pvc-1", true, Some("Bound")),
            ("/data/pvc-1/db", true, Some("Bound")),
            ("/data/pvc-1", false, Some(MISSING)),
            ("/data/pvc-10", true, Some(ORPHANED)),
            ("/data/pvc-10", false, None),
        ] {
            let live = [json!({"spec": {"hostPath": {"path": named}}, "status": {"phase": "Bound"}})];
            assert_eq!(state("/data/pvc-1".as_ref(), exists, &live), expected, "{named}");
        }
    }
}
