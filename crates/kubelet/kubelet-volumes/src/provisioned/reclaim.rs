//! Reclaims the built-in volumes by comparing their records with their PVs. Also lists them on the Node for the PV
//! controller, together with the free capacity.
//!
//! A node may get single PVs but cannot watch them, so idle volumes are polled.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use client::recorder::{Type, reference};
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::api::{Api, Patch, PatchParams};
use kubelet_common::blocking;
use kubelet_common::events::Events;
use kubelet_common::metrics;
use kubelet_common::node_cache::NodeCache;
use kubelet_config::settings::Settings;
use local_volumes::deleted::{DEFAULT_RETENTION, RETENTION_ANNOTATION};
use local_volumes::limited::{CAPACITY_ANNOTATION, FreeCapacity, Report};
use local_volumes::moves::SUPERSEDED;
use local_volumes::{DEFAULT_PARENT, Decision, HELD, Record, decide, owns_legacy_directory};
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::capacity::{self, Limits};
use super::receivers::ReceiverGuard;
use super::records::{LOCKS, RECORDS_CHANGED, Records, restrict_access};
use super::{deleted, image_file, work_dir};
use crate::directory::run_with_timeout;
use crate::layout;
use crate::volume::Result;

/// The shortest and the longest poll interval. It starts short and doubles after a pod ends, because the pod's PVC is
/// most likely to be deleted then.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(30)];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Orphans are reported again before their Event expires.
const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// Keeps the Node's annotations below their size limit. Further volumes may become orphans instead of being deleted.
const MAX_LISTED_VOLUMES: usize = 4000;
/// The same limit for the stale copies of moved volumes. An interrupted move of a further volume has to be rerun.
const MAX_STALE_COPIES: usize = 1000;
const STARTUP_ATTEMPTS: usize = 5;
/// How often the free capacity for size-limited volumes is measured.
const CAPACITY_INTERVAL: Duration = Duration::from_secs(15);
/// A Node annotation in which an administrator names further directories of size-limited volumes, separated by commas.
const DIRECTORIES_ANNOTATION: &str = "local.coxswain.io/directories";
const MAX_DIRECTORIES: usize = 32;

pub static POD_REMOVED: Notify = Notify::const_new();

pub struct Reclaimer<'a> {
    pub settings: &'a Settings,
    pub client: &'a kube::Client,
    pub events: &'a Events,
    pub node: &'a NodeCache,
}

impl Reclaimer<'_> {
    fn records(&self) -> Records {
        Records(self.settings.root_dir.clone())
    }

    /// Runs until it is dropped.
    pub async fn run(&self) {
        self.node.wait_for(|_| true).await;
        // Loading is retried, because a volume list that lacks the migrated records would let their PVs be deleted too
        // early.
        for _ in 0..STARTUP_ATTEMPTS {
            let Err(error) = self.recover_records().await else { break };
            tracing::warn!(error, "failed to load the records of local volumes");
            sleep(POLL_INTERVALS[0]).await;
        }
        futures::future::join(self.sync_node_annotations(self.node), self.poll_volumes()).await;
    }

    async fn recover_records(&self) -> Result<()> {
        let (records, node) = (self.records(), self.settings.node_name.clone());
        records.migrate(&node)?;
        work_dir::remove_stale(&self.settings.root_dir);
        let mut parents = BTreeSet::from([PathBuf::from(DEFAULT_PARENT)]);
        for record in records.all() {
            parents.extend(record.path.parent().map(PathBuf::from));
            if record.legacy_created.is_some() {
                let _lock = LOCKS.lock(record.name()).await;
                self.fetch_record_and_pv(record.name()).await?;
            }
        }
        for parent in &parents {
            let (dir, own) = (parent.clone(), node.clone());
            // Removing the copy of a large volume takes long.
            blocking::spawn(move || work_dir::remove_stale_beside(&dir, &own));
            let (records, node, dir) = (records.clone(), node.clone(), parent.clone());
            let repair = move || {
                restrict_access(&dir);
                image_file::remove_temp_files(&dir);
                records.restore_from_copies(&dir, &node)
            };
            run_with_timeout(&LOCKS, parent, repair).await?;
        }
        Ok(())
    }

    /// Returns the values of the annotations [`HELD`] and [`SUPERSEDED`].
    fn annotation_values(&self) -> [String; 2] {
        let records = self.records().all();
        [(false, MAX_LISTED_VOLUMES), (true, MAX_STALE_COPIES)].map(|(only_stale, limit)| {
            let listed = records.iter().filter(|it| !it.uid.is_empty() && (!only_stale || it.moved_to.is_some()));
            Vec::from_iter(BTreeSet::from_iter(listed.map(|it| &*it.uid)).into_iter().take(limit)).join(",")
        })
    }

    /// Measures the free capacity for size-limited volumes, and allocates any blocks that their images have lost.
    async fn measure_capacity(&self, node: Option<&Node>) -> Report {
        let (records, mut report) = (self.records().all(), Report::default());
        let named = node.and_then(|node| node.metadata.annotations.as_ref()?.get(DIRECTORIES_ANNOTATION));
        let named = named.into_iter().flat_map(|list| list.split(',')).map(|dir| dir.trim().trim_end_matches('/'));
        let mut all = self.records().volume_directories();
        all.extend(named.map(PathBuf::from).filter(|dir| dir.is_absolute()));
        for dir in all.into_iter().take(MAX_DIRECTORIES) {
            let images = records.iter().filter(|record| record.is_limited && record.path.parent() == Some(&dir));
            let (images, limits) = (Vec::from_iter(images.map(|it| it.path.clone())), Limits::of(self.settings));
            let own = dir.clone();
            let measure = move || {
                // A command or another node of a local cluster may have deleted or purged a volume.
                deleted::scan(&own);
                for error in
                    images.iter().filter(|it| it.is_file()).filter_map(|it| image_file::try_fill_holes(it).err())
                {
                    tracing::warn!(error, "a limited volume is not fully allocated; free disk space");
                }
                Ok(limits.free_capacity(&own))
            };
            let room = run_with_timeout(&LOCKS, &dir, measure).await.unwrap_or_else(FreeCapacity::Problem);
            report.directories.insert(dir.to_string_lossy().into_owned(), room);
        }
        report.problem = capacity::missing_requirement();
        report
    }

    async fn patch_node_annotations(&self, [held, stale]: &[String; 2], room: &Report) -> Result<Node> {
        let (nodes, params) = (Api::<Node>::all(self.client.clone()), PatchParams::default());
        let annotations = json!({HELD: held, SUPERSEDED: stale, CAPACITY_ANNOTATION: json!(room).to_string()});
        let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
        let answer = timeout(REQUEST_TIMEOUT, Box::pin(nodes.patch(&self.settings.node_name, &params, &patch))).await;
        answer.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// Keeps the Node's list of volumes and its free capacity up to date.
    async fn sync_node_annotations(&self, cache: &NodeCache) {
        loop {
            // Volumes are listed before measuring, so the free capacity never includes the space of a listed volume.
            let list = self.annotation_values();
            let room = Box::pin(self.measure_capacity(cache.get().as_deref())).await;
            let differs = |node: &Node| {
                [HELD, SUPERSEDED].map(|key| node.metadata.annotations.as_ref()?.get(key)) != list.each_ref().map(Some)
                    || Report::of(&node.metadata).is_none_or(|published| published.is_outdated_by(&room))
            };
            tokio::select! {
                biased;
                () = RECORDS_CHANGED.notified() => continue,
                () = cache.wait_for(differs) => {}
                () = sleep(CAPACITY_INTERVAL) => continue,
            }
            match self.patch_node_annotations(&list, &room).await {
                Ok(node) => cache.update(node.into()),
                Err(error) => tracing::warn!(error, "failed to list local volumes on the Node"),
            }
            // If the Node still differs, the write failed or a webhook undid it.
            if cache.get().is_some_and(|node| differs(&node)) {
                sleep(POLL_INTERVALS[0]).await;
            }
        }
    }

    async fn poll_volumes(&self) {
        let (mut orphans, mut interval) = (BTreeMap::new(), POLL_INTERVALS[0]);
        loop {
            self.check_idle_volumes(&mut orphans).await;
            sleep(POLL_INTERVALS[0]).await;
            let is_woken = timeout(interval - POLL_INTERVALS[0], POD_REMOVED.notified()).await.is_ok();
            interval = if is_woken { POLL_INTERVALS[0] } else { POLL_INTERVALS[1].min(interval * 2) };
        }
    }

    /// Checks every idle volume. `orphans` holds when each was last reported.
    async fn check_idle_volumes(&self, orphans: &mut BTreeMap<PathBuf, Instant>) {
        let mut idle = self.records().all();
        idle.retain(|record| !record.is_tombstone());
        if !idle.is_empty() {
            let used = layout::paths_in_use(&self.settings.pods_dir());
            idle.retain(|record| record.legacy_created.is_some() || !used.contains(&record.path));
        }
        orphans.retain(|path, _| idle.iter().any(|record| record.path == *path));
        for record in idle {
            match Box::pin(self.reclaim_volume(record.name())).await {
                Ok(true) if orphans.get(&record.path).is_some_and(|last| last.elapsed() < EVENT_REPEAT_INTERVAL) => {}
                Ok(true) => {
                    self.report_orphan(&record);
                    orphans.insert(record.path, Instant::now());
                }
                Ok(false) => drop(orphans.remove(&record.path)),
                Err(error) => tracing::warn!(error, pv = record.name(), "failed to check or reclaim local volume"),
            }
        }
        metrics::set_orphaned_local_volumes(orphans.len());
    }

    /// Returns a volume's record and PV, and completes a migrated or moved record. The caller holds the volume's lock.
    async fn fetch_record_and_pv(&self, name: &str) -> Result<(Record, Option<PersistentVolume>)> {
        let record = self.records().get(name).ok_or("its record was removed")?;
        let volumes = Api::<PersistentVolume>::all(self.client.clone());
        let answer =
            timeout(REQUEST_TIMEOUT, Box::pin(volumes.get_opt(name))).await.map_err(|error| error.to_string())?;
        let volume = match answer.map_err(|error| error.to_string()) {
            Err(error) if local_volumes::is_no_relationship_error(&error) => None,
            other => other?,
        };
        let owner = volume.as_ref().filter(|volume| owns_legacy_directory(&record, volume));
        let migrated = owner.and_then(|owner| Record::of(owner, &record.node));
        let Some(completed) = migrated.or_else(|| record.after_move(volume.as_ref()?)) else {
            return Ok((record, volume));
        };
        let (records, saved) = (self.records(), completed.clone());
        run_with_timeout(&LOCKS, &record.path, move || records.save(&saved)).await?;
        RECORDS_CHANGED.notify_one();
        Ok((completed, volume))
    }

    /// Deletes a volume if its PV's state and reclaim policy require that. Returns whether the directory is orphaned.
    async fn reclaim_volume(&self, name: &str) -> Result<bool> {
        let _lock = LOCKS.lock(name).await;
        let (mut record, volume) = self.fetch_record_and_pv(name).await?;
        let (decision, path) = (decide(&record, volume.as_ref()), record.path.clone());
        if decision == Decision::Keep || layout::paths_in_use(&self.settings.pods_dir()).contains(&path) {
            return Ok(false);
        }
        // This also keeps a deletion from starting on a file system that hangs.
        let exists = run_with_timeout(&LOCKS, &record.path, move || Ok(path.exists())).await?;
        let Some(object) = volume.as_ref().filter(|_| decision != Decision::Orphaned).map(reference) else {
            return Ok(exists);
        };
        let _receiver = ReceiverGuard::preempt(name).await;
        let (records, place) =
            (self.records(), format!("{} on node {}", record.path.display(), self.settings.node_name));
        let retention =
            if decision == Decision::Delete && !record.is_partial() { self.retention() } else { Duration::ZERO };
        // The record has the capacity from before any expansion.
        record.capacity = volume.as_ref().and_then(|it| Record::of(it, "")).map_or(record.capacity, |it| it.capacity);
        let reclaim = move || match decision == Decision::Delete && records.delete(&record, retention)? {
            true => Ok(true),
            false => records.clear_pv_uid(record).map(|()| false),
        };
        let (kind, reason, message) = match blocking::spawn(reclaim).await.map_err(|e| e.to_string())? {
            Ok(true) if retention.is_zero() => (Type::Normal, "VolumeDeleted", format!("Deleted {place}")),
            Ok(true) => {
                let time = SignedDuration::try_from(retention).unwrap_or(SignedDuration::MAX);
                let note = format!("`volumes adopt` can bring it back for {time:#}, unless its disk needs the room");
                (Type::Normal, "VolumeDeleted", format!("Deleted {place}; {note}"))
            }
            Ok(false) => {
                let why = if exists { "it was moved, or last used through another PV or PVC" } else { "it is missing" };
                (Type::Warning, "VolumeOrphaned", format!("Did not delete {place}, because {why}"))
            }
            Err(error) => (Type::Warning, "VolumeFailedDelete", error),
        };
        self.events.record_for_object(&object, kind, reason, &message);
        RECORDS_CHANGED.notify_one();
        Ok(false)
    }

    /// Returns for how long this node keeps a volume that it deletes now.
    fn retention(&self) -> Duration {
        let node = self.node.get();
        let given = node.as_ref().and_then(|node| node.metadata.annotations.as_ref()?.get(RETENTION_ANNOTATION));
        given.map_or(Ok(DEFAULT_RETENTION), |text| gosyntax::duration::parse(text)).unwrap_or_else(|error| {
            let message =
                format!("{RETENTION_ANNOTATION} must be a duration such as 72h or 0, so 24h applies: {error}");
            self.events.record_for_node(&self.settings.node_name, Type::Warning, "InvalidAnnotation", &message);
            DEFAULT_RETENTION
        })
    }

    fn report_orphan(&self, record: &Record) {
        let of = if record.claim.is_empty() { String::new() } else { format!(" of PVC {}", record.claim) };
        // The log is rate-limited by the first word, so each volume gets its own line.
        let message = format!(
            "{}{of} no longer exists as a PersistentVolume; its data is kept in {}. Run `kubeadm volumes list`, or \
             `coxswain volumes list` in a local cluster.",
            record.name(),
            record.path.display()
        );
        self.events.record_for_node(&self.settings.node_name, Type::Warning, "VolumeOrphaned", &message);
    }
}
