//! Tracks whether the API knows a pod's sandbox, on nodes whose CNI plugin may keep its allocations there.
//!
//! The rules are in [`podsync::restore`]. Under node-local IPAM nothing is tracked.

use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_runtime::ipam::Ipam;
use parking_lot::Mutex;
use podsync::{Sandbox, pod as spec, restore};
use serde::{Deserialize, Serialize};

use crate::checkpoint_writer::CheckpointWriter;
use crate::clock;

const CHECKPOINT_NAME: &str = "pod";

#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
enum ReportState {
    /// The API server has not yet confirmed a pod status that describes the sandbox.
    Unreported,
    /// The API server has confirmed a pod status that describes the sandbox.
    Reported,
    /// The API no longer knows the sandbox, as after a store restore, so it must be replaced. This state is final.
    Stale,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct SandboxCheckpoint {
    id: String,
    ipam: Ipam,
    state: ReportState,
}

impl Checkpoint for SandboxCheckpoint {
    const FOLDER: &str = "sandbox";
}

/// A ready sandbox and its state at one moment.
#[derive(Clone, Debug)]
pub(crate) struct TrackedSandbox {
    sandbox: Sandbox,
    saved: SandboxCheckpoint,
    pod_dir: PathBuf,
}

impl TrackedSandbox {
    /// Whether the API has lost the sandbox. `stored` is the pod or its mirror, read after `self` was taken.
    pub fn is_unknown_to_api(&self, pod: &Pod, stored: Option<&Pod>) -> bool {
        let (is_reported, sandbox) = (self.saved.state == ReportState::Reported, &self.sandbox);
        // Mirror pods are replaced in normal operation, and then lack Calico's annotation.
        if spec::is_static(pod) {
            return is_reported && stored.is_none_or(|mirror| restore::api_lost_sandbox(mirror, sandbox));
        }
        match stored.filter(|stored| spec::uid(stored) == spec::uid(pod)) {
            None => true,
            Some(stored) if is_reported => restore::api_lost_sandbox(stored, sandbox),
            Some(stored) => {
                self.saved.ipam == Ipam::Calico && restore::has_lost_calico_record(stored, sandbox, clock::now())
            }
        }
    }
}

/// The tracked sandbox of one pod, if it has one.
pub(crate) struct SandboxTracker {
    current: Mutex<Option<TrackedSandbox>>,
    writer: Arc<CheckpointWriter>,
}

impl SandboxTracker {
    pub fn new(writer: Arc<CheckpointWriter>) -> Self {
        Self { current: Mutex::default(), writer }
    }

    pub fn get(&self) -> Option<TrackedSandbox> {
        self.current.lock().clone()
    }

    /// Tracks `sandbox`, from where an earlier kubelet left off if there is a checkpoint. `ipam` is that of the node's
    /// CNI configuration. Returns false if neither tells which kind of IPAM the sandbox has.
    pub fn track(&self, sandbox: &Sandbox, ipam: Option<Ipam>, pod_dir: PathBuf) -> bool {
        let mut current = self.current.lock();
        let saved =
            checkpoint::read::<SandboxCheckpoint>(&pod_dir, CHECKPOINT_NAME).filter(|saved| saved.id == sandbox.id);
        let saved = saved.or_else(|| {
            Some(SandboxCheckpoint { id: sandbox.id.clone(), ipam: ipam?, state: ReportState::Unreported })
        });
        let is_classified = saved.is_some();
        let saved = saved.filter(|saved| saved.ipam != Ipam::Local);
        *current = saved.map(|saved| TrackedSandbox { sandbox: sandbox.clone(), saved, pod_dir });
        is_classified
    }

    /// Stops tracking, because the pod has no ready sandbox.
    pub fn clear(&self) {
        *self.current.lock() = None;
    }

    pub fn is_stale(&self) -> bool {
        self.current.lock().as_ref().is_some_and(|it| it.saved.state == ReportState::Stale)
    }

    /// Has no effect if the sandbox of `seen` was replaced meanwhile.
    pub fn set_stale(&self, seen: &TrackedSandbox) {
        self.update(|it| (it.sandbox.id == seen.sandbox.id).then_some(ReportState::Stale));
    }

    /// Records the API server's response to a status write.
    pub fn confirm_reported(&self, stored: &Pod) {
        let is_leaving_mirror = spec::is_mirror(stored) && stored.metadata.deletion_timestamp.is_some();
        let status = stored.status.as_ref().filter(|_| !is_leaving_mirror);
        let is_described =
            |it: &TrackedSandbox| status.is_some_and(|status| restore::describes_sandbox(status, &it.sandbox));
        self.update(|it| Some(if is_described(it) { ReportState::Reported } else { ReportState::Unreported }));
    }

    /// Records that the reported status is about to be deleted with its mirror pod.
    pub fn set_unreported(&self) {
        self.update(|_| Some(ReportState::Unreported));
    }

    fn update(&self, next: impl FnOnce(&TrackedSandbox) -> Option<ReportState>) {
        let mut current = self.current.lock();
        let Some(tracked) = current.as_mut().filter(|it| it.saved.state != ReportState::Stale) else { return };
        let Some(state) = next(tracked).filter(|state| *state != tracked.saved.state) else { return };
        tracked.saved.state = state;
        let (dir, saved) = (tracked.pod_dir.clone(), tracked.saved.clone());
        // Sandboxes do not outlive a power loss, so the write is not synced.
        self.writer.write(SandboxCheckpoint::FOLDER, move || checkpoint::write_unsynced(&dir, CHECKPOINT_NAME, &saved));
    }
}
