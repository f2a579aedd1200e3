//! Checkpoints the hooks, container stops and probe results of a pod, so that a restarted kubelet resumes them.
//!
//! Only unfinished postStart hooks are recorded. A container that an older kubelet started therefore has none.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use jiff::Timestamp;
use kubelet_common::checkpoint::{self, Checkpoint};
use parking_lot::Mutex;
use podsync::ProbeResults;
use serde::{Deserialize, Serialize};

use crate::checkpoint_writer::CheckpointWriter;
use crate::clock;

const CHECKPOINT_NAME: &str = "pod";

#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct LifecycleCheckpoint {
    saved_at: Timestamp,
    /// The ID of the instance whose postStart hook has not succeeded, by container name.
    pub post_starts: BTreeMap<String, String>,
    /// The stops in progress, by container ID.
    pub stops: BTreeMap<String, ContainerStop>,
    /// The probe results, by container ID.
    pub probes: BTreeMap<String, ProbeResults>,
    /// See [`podsync::SyncState::restarting`].
    pub restarting: BTreeSet<String>,
    /// See [`podsync::SyncState::displaced`].
    pub displaced: BTreeMap<String, Option<Timestamp>>,
    /// The start and length in seconds of the whole pod's grace period, which its sidecars use.
    pub grace_period: Option<(Timestamp, i64)>,
}

impl Checkpoint for LifecycleCheckpoint {
    const FOLDER: &str = "lifecycle";
}

impl LifecycleCheckpoint {
    pub fn awaits_post_start(&self, id: &str) -> bool {
        self.post_starts.values().any(|pending| pending == id)
    }
}

/// The steps of a container stop, in order.
#[derive(Clone, Copy, PartialEq, Deserialize, Serialize)]
pub(crate) enum StopStep {
    /// The preStop hook has not finished.
    PreStop,
    /// The stop signal may not have reached the container.
    Signal,
    /// The container has had its signal and is killed when the grace period ends.
    Wait,
}

#[derive(Clone, PartialEq, Deserialize, Serialize)]
pub(crate) struct ContainerStop {
    pub step: StopStep,
    /// Set for a sidecar that runs its hook but gets no signal before the other containers have exited.
    pub is_deferred: bool,
    pub began_at: Timestamp,
    /// The seconds of grace that were left at `counted_at`.
    pub seconds: i64,
    pub counted_at: Timestamp,
}

impl ContainerStop {
    /// A kubelet outage before the stop signal does not count against the grace period, because the container could not
    /// shut down during it.
    pub fn grace_seconds_left(&self, now: Timestamp) -> i64 {
        let used = if self.step == StopStep::Wait { now.duration_since(self.counted_at).as_secs().max(0) } else { 0 };
        self.seconds.saturating_sub(used).max(0)
    }
}

/// A pod's [`LifecycleCheckpoint`], shared by its worker and the worker's tasks.
pub(crate) struct LifecycleStore {
    state: Mutex<LifecycleCheckpoint>,
    pod_dir: PathBuf,
    writer: Arc<CheckpointWriter>,
}

impl LifecycleStore {
    pub fn open(pod_dir: PathBuf, writer: Arc<CheckpointWriter>) -> Self {
        let mut state: LifecycleCheckpoint = checkpoint::read(&pod_dir, CHECKPOINT_NAME).unwrap_or_default();
        // Kubelet downtime does not count against the grace period of sidecars that await their stop signal.
        if let Some((since, _)) = &mut state.grace_period {
            *since = since.checked_add(clock::now().duration_since(state.saved_at)).unwrap_or(*since);
        }
        Self { state: Mutex::new(state), pod_dir, writer }
    }

    pub fn get(&self) -> LifecycleCheckpoint {
        self.state.lock().clone()
    }

    /// Applies `change`, and writes the checkpoint if that made a difference.
    pub fn update<T>(&self, change: impl FnOnce(&mut LifecycleCheckpoint) -> T) -> T {
        let mut state = self.state.lock();
        let before = state.clone();
        let output = change(&mut state);
        if *state != before {
            let (dir, record) = (self.pod_dir.clone(), LifecycleCheckpoint { saved_at: clock::now(), ..state.clone() });
            // Hooks and stops do not outlive a power loss, so the write is not synced.
            self.writer
                .write(LifecycleCheckpoint::FOLDER, move || checkpoint::write_unsynced(&dir, CHECKPOINT_NAME, &record));
        }
        output
    }

    pub fn update_stop(&self, id: &str, change: impl FnOnce(&mut ContainerStop)) {
        self.update(|state| state.stops.get_mut(id).map(change));
    }
}
