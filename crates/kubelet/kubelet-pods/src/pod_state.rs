//! Checkpoints a pod's container exits and outcome, which neither the runtime nor an outdated API status can provide.
//!
//! A failed write delays nothing. The pod's worker retries it.

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_config::settings::Settings;
use podsync::pod::RestartPolicy;
use podsync::{Container, Reason, pod as spec, restart};
use serde::{Deserialize, Serialize};

use crate::entry::PodEntry;

/// The newest instance of a container, by its name.
#[derive(Deserialize, Serialize)]
struct LastInstance(Container);

impl Checkpoint for LastInstance {
    const FOLDER: &str = "instances";
}

/// The checkpoint of a pod's progress.
#[derive(Deserialize, Serialize)]
enum PodState {
    /// A copy of [`Termination::Evicted`] in the place where older kubelets keep it.
    Evicted(Reason, i64),
    /// The final status. For a static pod, which has no API status, earlier statuses are recorded too.
    Reached(Box<PodStatus>),
}

impl Checkpoint for PodState {
    const FOLDER: &str = "end";
}

/// The kubelet's decision to terminate a pod, by UID. It is synced, and kept outside the pod's directory because the
/// termination removes that directory.
#[derive(Deserialize, Serialize)]
enum Termination {
    /// The reason for the eviction, and its grace period in seconds.
    Evicted(Reason, i64),
    /// A static pod, as JSON. The next kubelet finishes its removal before it starts the manifest again.
    Removed(String),
}

impl Checkpoint for Termination {
    const FOLDER: &str = "pods";
}

const CHECKPOINT_NAME: &str = "pod";

fn terminations(settings: &Settings) -> PathBuf {
    settings.root_dir.join("terminating")
}

fn save<R: Checkpoint + Send + 'static>(settings: &Settings, entry: &PodEntry, name: &str, record: R) {
    let (dir, name) = (settings.pod_dir(&entry.uid), name.to_owned());
    entry.checkpoints.write(&format!("{}/{name}", R::FOLDER), move || checkpoint::write_unsynced(&dir, &name, &record));
}

fn save_termination(settings: &Settings, entry: &PodEntry, record: Termination) {
    let (dir, uid) = (terminations(settings), entry.uid.clone());
    entry.checkpoints.write(Termination::FOLDER, move || {
        // The directory is private, because the record holds a static pod's spec, which can contain credentials.
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        created.map_err(|error| format!("failed to create {}: {error}", dir.display()))?;
        checkpoint::write(&dir, &uid, &record)
    });
}

/// Reads the checkpointed instances for [`podsync::SyncState::last_instances`].
pub fn read_last_instances(settings: &Settings, uid: &str) -> BTreeMap<String, Container> {
    checkpoint::read_all(&settings.pod_dir(uid))
        .into_iter()
        .map(|(name, LastInstance(instance))| (name, instance))
        .collect()
}

pub fn save_instances(settings: &Settings, entry: &PodEntry, changed: Vec<Container>) {
    changed.into_iter().for_each(|instance| save(settings, entry, &instance.name.clone(), LastInstance(instance)));
}

/// Records an eviction before the first signal. The next kubelet starts an evicted static pod again.
pub fn save_eviction(settings: &Settings, entry: &PodEntry, why: &Reason, grace_seconds: i64) {
    let pod = entry.desired().pod;
    if !spec::is_static(&pod) {
        save(settings, entry, CHECKPOINT_NAME, PodState::Evicted(why.clone(), grace_seconds));
        save_termination(settings, entry, Termination::Evicted(why.clone(), grace_seconds));
    } else if spec::containers(&pod).iter().any(|main| restart::policy(&pod, main) != RestartPolicy::Always) {
        // Without this record, the next kubelet would treat the stopped containers as finished and not restart them.
        save_removal(settings, entry);
    }
}

/// Records that a static pod is being removed.
pub fn save_removal(settings: &Settings, entry: &PodEntry) {
    let pod = codec::to_value(&*entry.desired().pod).unwrap_or_default().to_string();
    save_termination(settings, entry, Termination::Removed(pod));
}

/// Returns the static pods whose removal an earlier kubelet did not finish.
pub fn unfinished_removals(settings: &Settings) -> Vec<Pod> {
    let pod = |(_, record): (String, Termination)| match record {
        Termination::Removed(pod) => pod_manifest::decode(&pod).ok(),
        Termination::Evicted(..) => None,
    };
    checkpoint::read_all(&terminations(settings)).into_iter().filter_map(pod).collect()
}

/// Records the status of a running static pod, which has no API status to fall back on.
pub fn save_progress(settings: &Settings, entry: &PodEntry, status: &PodStatus) {
    if spec::is_static(&entry.desired().pod) && !spec::has_terminal_phase(status) {
        save(settings, entry, CHECKPOINT_NAME, PodState::Reached(Box::new(status.clone())));
    }
}

/// Records the final status after the pod's directory was emptied, except for a rejected or evicted static pod.
pub fn save_outcome(settings: &Settings, entry: &PodEntry, status: &PodStatus) {
    let desired = entry.desired();
    let was_allowed_to_run = *entry.is_admitted.lock() != Some(false) && entry.eviction().is_none();
    if !desired.removed && (was_allowed_to_run || !spec::is_static(&desired.pod)) {
        save(settings, entry, CHECKPOINT_NAME, PodState::Reached(Box::new(status.clone())));
    }
}

/// Applies the checkpoints to `entry` before its worker starts.
pub fn restore_entry(settings: &Settings, entry: &PodEntry) {
    match checkpoint::read(&settings.pod_dir(&entry.uid), CHECKPOINT_NAME) {
        Some(PodState::Evicted(why, grace_seconds)) => entry.evict(why, grace_seconds),
        Some(PodState::Reached(status)) => entry.restore_status(*status),
        None => {
            if let Some(Termination::Evicted(why, seconds)) = checkpoint::read(&terminations(settings), &entry.uid) {
                entry.evict(why, seconds);
            }
        }
    }
}

/// Removes the checkpoints of a deleted pod. Housekeeping removes any that remain.
pub fn remove_checkpoints(settings: &Settings, uid: &str) {
    if let Err(error) = checkpoint::remove_all::<PodState>(&settings.pod_dir(uid)) {
        tracing::debug!(%error, pod = uid, "failed to remove pod checkpoint");
    }
    discard_termination(settings, uid);
}

pub fn remove_stale_terminations(settings: &Settings, is_gone: impl Fn(&str) -> bool) {
    let records = checkpoint::read_all::<Termination>(&terminations(settings));
    records.iter().filter(|(uid, _)| is_gone(uid)).for_each(|(uid, _)| discard_termination(settings, uid));
}

fn discard_termination(settings: &Settings, uid: &str) {
    if let Err(error) = checkpoint::remove::<Termination>(&terminations(settings), uid) {
        tracing::warn!(error, pod = uid, "failed to remove pod checkpoint");
    }
}
