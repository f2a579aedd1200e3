//! One run of backups: the copy of a cluster backup on another node, and the backups of all volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use backup_storage::series::BackupSeries;
use client::leader::{self, Election};
use daemon::CancellationToken;
use host_setup::rest::Api;
use host_setup::system::{self, RUNTIME, in_parallel};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolume;
use local_volumes::backups::{NO_ROOM, NOT_INSTALLED, STATUS_ANNOTATION, Status};
use serde_json::json;

use super::catalog::{self, Catalog, Config, MUST_BE_UPGRADED};
use super::group::{self, GroupBackup, NO_OTHER_NODE, Saved};
use super::selection::{self, Protected};
use super::store::S3_NAME;
use crate::inventory::PV_API_PATH;
use crate::objects::{self, print_progress};

const LEASE: &str = "kubeadm-volume-backups";
const LEASE_DURATION: Duration = Duration::from_secs(60);
const RENEW_DEADLINE: Duration = Duration::from_secs(40);
/// How many nodes back up at a time. Each takes its volumes in turn.
const CONCURRENT_NODES: usize = 4;
/// The timers of control-plane nodes fire up to a minute apart.
const SAME_SCHEDULE: SignedDuration = SignedDuration::from_mins(2);

/// Whether an error means that data has one copy because of how the cluster is set up, and not that something broke.
pub fn is_limitation(error: &str) -> bool {
    [NO_OTHER_NODE, NO_ROOM, NOT_INSTALLED, MUST_BE_UPGRADED, "Linux 5.10"].iter().any(|part| error.contains(part))
}

/// Returns the volumes that should have backups, with the outcome of their last one.
pub fn protected_volumes(api: &Api) -> anyhow::Result<Vec<Protected>> {
    protected_among(api, &objects::list(api, PV_API_PATH)?)
}

fn protected_among(api: &Api, volumes: &[PersistentVolume]) -> anyhow::Result<Vec<Protected>> {
    if !volumes.iter().any(local_volumes::is_provisioned) {
        return Ok(Vec::new());
    }
    let claims = objects::list(api, "/api/v1/persistentvolumeclaims")?;
    Ok(selection::protected(volumes, &claims, &objects::list(api, "/api/v1/namespaces")?))
}

/// The backups that one control-plane node takes.
pub struct Job<'a> {
    pub api: &'a Api,
    pub config: &'a Config,
    /// The name of this node.
    pub node: &'a str,
    /// How many backups of each kind are kept.
    pub retention: usize,
    /// When the run began.
    pub began: Timestamp,
}

impl Job<'_> {
    /// Encrypts a cluster backup, stores it on another node, and prunes the older ones there. Returns `node NAME`.
    /// `last` is the previous result.
    pub fn copy_cluster_backup(&self, file: &Path, series: &BackupSeries, last: &str) -> anyhow::Result<String> {
        let catalog = Catalog::read(self.api, self.config)?;
        let (stores, name) = (catalog.stores_for(self.node)?, series.name(self.began));
        let store = group::choose(&stores, file.metadata()?.len(), last, |it| it.store.name() == last)?;
        let (store, copy) = (
            store.store.subdirectory(catalog::CLUSTER_DIR),
            bytes::Bytes::from(self.config.key.encrypt(&mut File::open(file)?)?),
        );
        store.put(&name, copy.clone())?;
        ensure!(
            store.get(&name, 0..copy.len() as u64)? == copy,
            "{name} in {} differs from the original",
            store.describe()
        );
        println!("[backup] copied {name} to {}", store.describe());
        let expired = series.names_to_prune(store.list()?.files.into_keys().collect(), &name, self.retention);
        expired.iter().try_for_each(|name| store.delete(name)).map(|()| store.name())
    }

    /// Backs up all protected volumes. With `skips_recent`, those are left out that another node has just backed up.
    /// Returns whether a limitation has stopped the backups of a volume that used to get them.
    ///
    /// # Errors
    /// Fails, after trying all volumes, if one has a problem that is not a [limitation](is_limitation).
    pub fn back_up_volumes(&self, skips_recent: bool) -> anyhow::Result<bool> {
        if protected_volumes(self.api)?.is_empty() {
            return Ok(false);
        }
        let _failpoints = fail::FailScenario::setup();
        let problems = self.with_lease(|lost| {
            let (catalog, all) = (Catalog::read(self.api, self.config)?, objects::list(self.api, PV_API_PATH)?);
            let interrupted = catalog.kubelets.interrupted.clone();
            RUNTIME.spawn(async move {
                lost.cancelled().await;
                interrupted.cancel();
            });
            self.back_up_nodes(&catalog, protected_among(self.api, &all)?, skips_recent)
        })?;
        let (limitations, failures): (Vec<_>, Vec<_>) = problems.into_iter().partition(|it| is_limitation(it));
        limitations.iter().for_each(|problem| print_progress(&format!("warning: {problem}")));
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        let is_late = |volume: &Protected| volume.status.time.is_some() && volume.status.problem.is_some();
        Ok(!limitations.is_empty() && protected_volumes(self.api)?.iter().any(is_late))
    }

    /// Runs `work` while no other node does, because pruning would delete what a concurrent backup relies on. Its
    /// argument is cancelled if the Lease is lost.
    fn with_lease<T>(&self, work: impl FnOnce(CancellationToken) -> anyhow::Result<T>) -> anyhow::Result<T> {
        // Only one run at a time passes the lock on this host, so one that follows a crash need not wait for the Lease.
        let election = Election::new(LEASE, self.node.to_owned());
        let election = Election { lease_duration: LEASE_DURATION, renew_deadline: RENEW_DEADLINE, ..election };
        let ((sender, acquired), done) = (mpsc::channel(), CancellationToken::new());
        let (client, finished) = (self.api.with_timeout(RENEW_DEADLINE).into_client(), done.clone());
        let lead = move |lost| async move {
            if sender.send(lost).is_ok() {
                finished.cancelled().await;
            }
        };
        let held =
            RUNTIME.spawn(Box::pin(leader::run(client, election, Duration::ZERO, CancellationToken::new(), lead)));
        let lost = acquired.recv_timeout(Duration::from_secs(5)).or_else(|_| {
            print_progress(&format!(
                "Waiting for another node to finish its volume backups (Lease kube-system/{LEASE})"
            ));
            acquired.recv()
        });
        let result = work(lost.context("cannot acquire the Lease")?);
        done.cancel();
        RUNTIME.block_on(held)?;
        result
    }

    fn is_recent(&self, Status { time, location, taken_by, problem }: &Status) -> bool {
        let is_as_good = self.config.s3.is_none() || location == S3_NAME;
        // A time in the future comes from a wrong clock.
        let is_new =
            time.is_some_and(|time| (self.began - SAME_SCHEDULE..Timestamp::now() + SAME_SCHEDULE).contains(&time));
        is_new && is_as_good && taken_by != self.node && problem.is_none()
    }

    /// Returns the problems of the volumes.
    fn back_up_nodes(
        &self,
        catalog: &Catalog,
        volumes: Vec<Protected>,
        skips_recent: bool,
    ) -> anyhow::Result<Vec<String>> {
        let (mut pods, run) = (Vec::new(), uuid::Uuid::new_v4().to_string());
        for pod in self.api.list_paged("/api/v1/pods") {
            pods.extend(Some(Vec::from_iter(objects::claims(&pod?))).filter(|claims| claims.len() > 1));
        }
        let in_use = BTreeSet::from_iter(volumes.iter().map(|it| it.record.name().to_owned()));
        let mut by_node = BTreeMap::<String, Vec<Protected>>::new();
        volumes.into_iter().for_each(|volume| by_node.entry(volume.record.node.clone()).or_default().push(volume));
        let (queue, has_restic) = (Mutex::new(by_node.into_iter()), system::run("restic", &["version"]).is_ok());
        let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
        let work = |_| {
            let mut problems = Vec::new();
            while let Some((node, volumes)) = next() {
                let backup = GroupBackup { api: self.api, catalog, run: &run, retention: self.retention, node: &node };
                for group in selection::group_by_pods(volumes, |it| &it.record.claim, &pods) {
                    if skips_recent && group.iter().all(|volume| self.is_recent(&volume.status)) {
                        continue;
                    }
                    let missing = |_| {
                        Err(anyhow::anyhow!("node {}: restic {NOT_INSTALLED}; install the package restic", self.node))
                    };
                    let results = if has_restic { backup.run(&group) } else { group.iter().map(missing).collect() };
                    for (volume, result) in group.iter().zip(results) {
                        let problem = self.conclude(catalog, volume, result, &in_use);
                        problems.extend(problem.map(|problem| format!("PVC {}: {problem}", volume.record.claim)));
                    }
                }
            }
            problems
        };
        Ok(in_parallel(0..CONCURRENT_NODES, work).concat())
    }

    /// Whether the volume's PVC has been deleted or moved since the run began.
    fn has_ended(&self, Protected { record, .. }: &Protected) -> bool {
        let is_current =
            |claim: &serde_json::Value| api::meta::uid(claim) == record.claim_uid && !api::meta::is_deleting(claim);
        self.api.find(&objects::claim_path(&record.claim)).is_ok_and(|claim| !claim.as_ref().is_some_and(is_current))
    }

    /// Notes the result in the PV, deletes the backups that it has made obsolete, and returns its problem.
    fn conclude(
        &self,
        catalog: &Catalog,
        volume: &Protected,
        result: anyhow::Result<Option<Saved>>,
        in_use: &BTreeSet<String>,
    ) -> Option<String> {
        let (name, mut status) = (volume.record.name(), volume.status.clone());
        status.problem = match result {
            Ok(None) => return None,
            Err(_) if self.has_ended(volume) => return None,
            Err(error) => Some(catalog::explain(&error)),
            Ok(Some(Saved { record, .. })) if !record.is_consistent() => record
                .inconsistency
                .as_ref()
                .map(|why| format!("its backup {} is not consistent: {why}", record.name())),
            Ok(Some(Saved { record, repository, pruned })) => {
                let location = repository.data.name();
                status = Status { time: Some(record.time), location, taken_by: self.node.to_owned(), problem: None };
                // These are its backups on other nodes, and those from before it was moved or recovered.
                let is_own = |other: &str| {
                    other == name || (volume.record.replaces.iter().any(|it| it == other) && !in_use.contains(other))
                };
                let mut obsolete = catalog.repositories(is_own);
                obsolete.retain(|it| it.volume != name || it.data.name() != status.location);
                obsolete.retain(|it| it.data.node().is_some() || repository.data.node().is_none());
                match pruned.and_then(|is_full| obsolete.iter().filter(|_| is_full).try_for_each(|it| it.delete())) {
                    Err(error) if backup_storage::s3::is_denied_by_policy(&error) => {
                        print_progress(&format!("{}: the bucket keeps its older backups: {error:#}", record.claim));
                        None
                    }
                    result => result.err().map(|error| format!("cannot prune its backups: {error:#}")),
                }
            }
        };
        let patch = json!({"metadata": {"uid": volume.record.uid, "annotations": {STATUS_ANNOTATION: json!(status).to_string()}}});
        if let Err(error) = self.api.merge(&objects::volume_path(name), &patch) {
            print_progress(&format!("warning: cannot note the backup in PersistentVolume {name}: {error:#}"));
        }
        status.problem
    }
}
