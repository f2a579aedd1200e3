//! Finds the volumes of the built-in StorageClasses on a host, and compares them with the cluster's PVs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use host_setup::rest::{Api, each};
use host_setup::{files, system};
use k8s_openapi::api::core::v1::PersistentVolume;
use local_volumes::moves::{MOVE, MOVE_SOURCE_ANNOTATION, USE_STALE_ANNOTATION};
use local_volumes::{CLAIM_LINKS, CREATED, LEGACY_RECORDS, RECORDS, Record};
use serde_json::Value;

pub const PV_API_PATH: &str = "/api/v1/persistentvolumes";
/// The state of a directory that no PV refers to.
pub const ORPHANED: &str = "Orphaned";
/// The state of a PV whose directory does not exist.
const MISSING: &str = "Missing";
/// The state of a directory that a pod has mounted, although no PV was found for it.
const IN_USE: &str = "InUse";
/// The state of a restored PV that is older than a move of its data.
const STALE: &str = "Stale";

/// Maps a node's name and a path in that node to the path on this host.
pub(crate) type PathMap = Box<dyn Fn(&str, &Path) -> PathBuf>;

/// The nodes that keep their volumes on this host.
pub struct VolumeHost {
    pub api: Api,
    /// Each node's name and the root directory of its kubelet.
    pub nodes: Vec<(String, PathBuf)>,
    /// The directory of the default StorageClass, as the nodes see it.
    pub parent: PathBuf,
    pub on_host: PathMap,
    /// Whether `api` may list PVs. A worker can only get its own by name, and so cannot remove a volume.
    pub may_list: bool,
}

/// A volume of the default StorageClass.
pub struct Volume {
    pub(crate) record: Record,
    /// The directory on this host.
    pub host_path: PathBuf,
    /// The PV's phase or its part in a move, [`ORPHANED`], [`IN_USE`], `Missing` or `Stale`.
    pub state: String,
    /// For a stale volume, what to do about it.
    stale_advice: Option<String>,
    /// For the current copy of a moved volume, the earlier PV to which a restore has bound its PVC.
    stale_volume: Option<String>,
}

impl Volume {
    /// Compares a directory with the cluster's PVs. Returns `None` if there is nothing to list.
    fn new(record: Record, host_path: PathBuf, exists: bool, is_used: bool, live: &[Value]) -> Option<Self> {
        let own = live.iter().find(|volume| api::meta::name(volume) == record.name());
        let own = own.filter(|volume| volume["status"]["phase"] != "Released").and_then(decode);
        let stale_advice = own.and_then(|volume| record.stale_reason(&volume));
        let state = match volume_state(&record.path, exists, live) {
            _ if stale_advice.is_some() => STALE,
            Some(MISSING | "Released") if record.moved_to.is_some() => exists.then_some("OldCopy")?,
            Some(ORPHANED) if is_used => IN_USE,
            state => state?,
        };
        let is_stale = |volume: &&Value| {
            record.replaces.iter().any(|name| name == api::meta::name(volume))
                && volume["status"]["phase"] == "Bound"
                && api::meta::annotation(volume, USE_STALE_ANNOTATION).is_none()
        };
        let stale_volume = live.iter().find(is_stale).filter(|_| record.moved_to.is_none() && !record.is_partial());
        let stale_volume = stale_volume.map(|volume| api::meta::name(volume).to_owned());
        Some(Self { record, host_path, state: state.to_owned(), stale_advice, stale_volume })
    }

    /// Returns what is wrong with the volume, and what to do about it.
    pub fn describe_problem(&self) -> Option<String> {
        let (path, name, claim) = (self.host_path.display(), self.record.name(), &self.record.claim);
        match &*self.state {
            MISSING => Some(format!(
                "{path} is missing: mount its disk or restore it, with `kubeadm recover node {}`",
                self.record.node
            )),
            ORPHANED if self.record.was_moved_or_adopted() => Some(format!(
                "{path} is orphaned, and may hold the newest data of PVC {claim}: run `kubeadm volumes adopt {name}`"
            )),
            ORPHANED => Some(format!("{path} is orphaned: run `kubeadm volumes adopt` or `kubeadm volumes remove`")),
            _ => self.stale_advice.clone(),
        }
    }
}

impl VolumeHost {
    /// Returns the saved PV details of each volume directory, by its path on this host.
    pub(crate) fn volume_records(&self) -> anyhow::Result<BTreeMap<PathBuf, Record>> {
        let mut found = BTreeMap::new();
        for (name, path) in entries(&(self.on_host)("", &self.parent))? {
            if name.starts_with("pvc-") && (path.is_dir() || path.is_file()) {
                found.insert(path, Record::from_path(self.parent.join(name)));
            }
        }
        for (node, root) in &self.nodes {
            let legacy = entries(&root.join(LEGACY_RECORDS))?.into_iter().filter_map(|(name, file)| {
                Some(Record::from_path(files::text(file).ok()?)).filter(|record| record.name() == name)
            });
            for mut record in
                legacy.chain(entries(&root.join(RECORDS))?.iter().filter_map(|(_, file)| read_record(file)))
            {
                record.node.clone_from(node);
                found.insert((self.on_host)(node, &record.path), record);
            }
        }
        for (path, record) in &mut found {
            if let Some(mut copy) = read_record(&Record::copy_path(path)) {
                // The disk may have moved.
                copy.path.clone_from(&record.path);
                copy.moved_to = copy.moved_to.or(record.moved_to.take());
                *record = copy;
            }
            record.is_limited = if path.exists() { path.is_file() } else { record.is_limited };
        }
        Ok(found)
    }

    /// Lists the volumes. Fails if the API server does not answer, so that no volume is mistaken for an orphan.
    pub fn volumes(&self) -> anyhow::Result<Vec<Volume>> {
        let mut records = self.volume_records()?;
        let live = self.fetch_pvs(&records).context("failed to read the cluster's PersistentVolumes")?;
        // A volume can be gone together with its records, as after a restore or on a new disk.
        for record in live.iter().filter_map(expected_record) {
            if self.nodes.iter().any(|(node, _)| *node == record.node) {
                records.entry((self.on_host)(&record.node, &record.path)).or_insert(record);
            }
        }
        let used = self.paths_in_use()?;
        let describe = |(host_path, record): (PathBuf, Record)| {
            let (exists, is_used) = (host_path.exists(), used.iter().any(|path| path.starts_with(&record.path)));
            Volume::new(record, host_path, exists, is_used, &live)
        };
        Ok(records.into_iter().filter_map(describe).collect())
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

    pub(crate) fn fetch_pvs(&self, records: &BTreeMap<PathBuf, Record>) -> anyhow::Result<Vec<Value>> {
        if self.may_list {
            return self.api.list(PV_API_PATH);
        }
        let get = |name: &str| match self.api.find(&format!("{PV_API_PATH}/{name}")) {
            Err(error) if local_volumes::is_no_relationship_error(&error.to_string()) => None,
            other => other.transpose(),
        };
        let claimed = self.pod_pv_names()?;
        let names = BTreeSet::from_iter(records.values().map(Record::name).chain(claimed.iter().map(String::as_str)));
        names.into_iter().filter(|name| local_volumes::is_volume_name(name)).filter_map(get).collect()
    }

    /// Returns the names of the PVs of the nodes' pods, which a worker's credentials allow.
    fn pod_pv_names(&self) -> anyhow::Result<Vec<String>> {
        let mut names = Vec::new();
        for (node, _) in &self.nodes {
            for pod in self.api.list(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}"))? {
                let list = format!("/api/v1/namespaces/{}/persistentvolumeclaims", api::meta::namespace(&pod));
                // A node may read a PVC only while one of its pods uses it, and that pod may be gone by now.
                let volume_name = |volume: &Value| {
                    let claim = volume["persistentVolumeClaim"]["claimName"].as_str()?;
                    self.api.get(&format!("{list}/{claim}")).ok()?["spec"]["volumeName"].as_str().map(str::to_owned)
                };
                names.extend(each(&pod["spec"]["volumes"]).filter_map(volume_name));
            }
        }
        Ok(names)
    }

    /// Returns the named volume, if no PV refers to it.
    pub(crate) fn find_orphan(&self, name: &str) -> anyhow::Result<Volume> {
        let mut named = self.volumes()?.into_iter().filter(|volume| volume.record.name() == name);
        let volume = named.next().with_context(|| format!("this host has no volume {name:?}; see `volumes list`"))?;
        ensure!(named.next().is_none(), "several directories are named {name}; see `volumes list`");
        ensure!(volume.state != "Incoming", "{name} is the target of a move; finish it, or run `volumes move --abort`");
        ensure!(
            volume.state == ORPHANED,
            "{name} is {}, not orphaned: a PersistentVolume or a pod still refers to it",
            volume.state
        );
        Ok(volume)
    }

    /// Like [`Self::find_orphan`], but also demands proof that no PV of another name uses the directory.
    pub(crate) fn find_removable(&self, name: &str) -> anyhow::Result<Volume> {
        ensure!(
            self.may_list,
            "a worker cannot check whether a PersistentVolume of another name uses {name}; pass --kubeconfig with \
             permission to list PersistentVolumes"
        );
        let volume = self.find_orphan(name)?;
        if let Some(stale) = &volume.stale_volume {
            anyhow::bail!(
                "{name} holds the current data of PVC {}, which is bound to the stale {stale}; see `volumes adopt {name}`",
                volume.record.claim
            );
        }
        Ok(volume)
    }

    /// Deletes an orphaned directory and its records, unless a pod uses it or it contains a mount.
    pub(crate) fn remove(&self, name: &str) -> anyhow::Result<()> {
        let host_path = self.find_removable(name)?.host_path;
        if let Some(mount) = system::mounts_below(&host_path.canonicalize()?)?.first() {
            anyhow::bail!("unmount {} first", mount.display());
        }
        system::run("rm", &["-rf".as_ref(), "--one-file-system".as_ref(), "--".as_ref(), host_path.as_os_str()])?;
        let records =
            self.nodes.iter().flat_map(|(_, root)| [RECORDS, LEGACY_RECORDS].map(|it| root.join(it).join(name)));
        records.chain([Record::copy_path(&host_path)]).try_for_each(files::remove)
    }
}

fn decode(volume: &Value) -> Option<PersistentVolume> {
    codec::from_value(volume).ok()
}

/// Returns the record of a built-in PV that is bound and has had data.
fn expected_record(volume: &Value) -> Option<Record> {
    let has_data = volume["status"]["phase"] == "Bound" && api::meta::annotation(volume, CREATED).is_some();
    let volume = has_data.then(|| decode(volume))??;
    Record::of(&volume, local_volumes::node_name(&volume)?)
}

/// Returns `None` if neither the directory nor a PV exists. A PV of any name that points into the directory counts.
fn volume_state<'a>(path: &Path, exists: bool, live: &'a [Value]) -> Option<&'a str> {
    let refers = |volume: &&Value| {
        let mut named = ["local", "hostPath"].into_iter().filter_map(|kind| volume["spec"][kind]["path"].as_str());
        named.any(|named| Path::new(named).starts_with(path))
    };
    match live.iter().find(refers) {
        Some(volume) if exists && api::meta::annotation(volume, MOVE_SOURCE_ANNOTATION).is_some() => Some("Incoming"),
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

fn read_record(file: &Path) -> Option<Record> {
    Record::parse(file.file_name()?.to_str()?, &std::fs::read(file).ok()?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_directory_is_orphaned_only_if_no_pv_points_into_it() {
        for (named, exists, expected_record) in [
            ("/data/pvc-1", true, Some("Bound")),
            ("/data/pvc-1/db", true, Some("Bound")),
            ("/data/pvc-1", false, Some(MISSING)),
            ("/data/pvc-10", true, Some(ORPHANED)),
            ("/data/pvc-10", false, None),
        ] {
            let live = [json!({"spec": {"hostPath": {"path": named}}, "status": {"phase": "Bound"}})];
            assert_eq!(volume_state("/data/pvc-1".as_ref(), exists, &live), expected_record, "{named}");
        }
    }

    fn bound(name: &str, annotations: &Value) -> Value {
        let mut volume = json!({"metadata": {"name": name, "uid": "u", "annotations": annotations}, "status": {"phase": "Bound"},
            "spec": {"local": {"path": format!("/data/{name}")}, "nodeAffinity": local_volumes::affinity("n", None)}});
        volume["metadata"]["annotations"][api::volumes::PROVISIONED_BY] = json!(api::volumes::LOCAL);
        volume
    }

    #[test]
    fn a_bound_pv_that_has_had_data_is_missing_even_without_a_record() {
        assert_eq!(expected_record(&bound("pvc-1", &json!({}))), None);
        let live = [bound("pvc-1", &json!({CREATED: "true"}))];
        let volume =
            Volume::new(expected_record(&live[0]).expect("a record"), "/data/pvc-1".into(), false, false, &live);
        assert!(volume.and_then(|it| it.describe_problem()).expect("a fault").contains("is missing"));
    }

    #[test]
    fn after_a_restore_the_current_copy_is_not_offered_for_removal() {
        let (mut old, mut new) = (Record::from_path("/data/pvc-1"), Record::from_path("/data/pvc-2"));
        old.moved_to = Some(local_volumes::MoveDestination { volume: "pvc-2".into(), node: "b".into() });
        (new.replaces, new.claim_uid) = (vec!["pvc-1".into()], "c".into());
        let live = [bound("pvc-1", &json!({}))];
        for (record, exists) in [(&old, true), (&old, false), (&new, true)] {
            let volume = Volume::new(record.clone(), record.path.clone(), exists, false, &live).expect("listed");
            let fault = volume.describe_problem().expect("a fault");
            assert!(fault.contains("volumes adopt pvc-2") && !fault.contains("remove"), "{fault}");
            assert_eq!(volume.stale_volume.is_some(), record == &new);
        }
        assert!(Volume::new(old, PathBuf::new(), false, false, &[]).is_none(), "only its record is left");
    }
}
