//! The actions that [`crate::plan`] asks a pod worker to carry out.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::reason::Reason;
use crate::resize::Resize;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    pub name: String,
    pub restart_count: u32,
    /// When the previous instance exited. The crash back-off is counted from this time.
    pub crashed_at: Option<Timestamp>,
    /// The value for [`crate::Container::round`].
    pub round: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// The attempt number of the sandbox to create first, if a new one is needed.
    pub create_sandbox: Option<u32>,
    pub start: Vec<Start>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kill {
    pub id: String,
    pub name: String,
    pub message: String,
    pub grace_seconds: i64,
    pub part: Part,
}

/// The steps of a stop to carry out. A sidecar's preStop hook runs together with those of the other containers, but it
/// gets its signal only after they have exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Whole,
    Hook,
    Signal,
}

#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub kills: Vec<Kill>,
    /// The IDs of the killed containers that will be restarted, for [`crate::SyncState::restarting`].
    pub restarting: Vec<String>,
    /// Whether all containers are being stopped, within one grace period.
    pub tears_down: bool,
    /// The containers to resize in place.
    pub resizes: Vec<Resize>,
    /// Whether the pod's cgroup needs new limits.
    pub resizes_pod_cgroup: bool,
    pub stop_sandboxes: Vec<String>,
    /// The ID of the newest sandbox, if it is unusable and will be replaced.
    pub lost_sandbox: Option<String>,
    /// The containers that still run in lost sandboxes, for [`crate::SyncState::displaced`].
    pub displaced: BTreeMap<String, Option<Timestamp>>,
    pub job: Option<Job>,
    pub remove_containers: Vec<String>,
    pub remove_sandboxes: Vec<String>,
    /// The waiting reasons of containers, by name. They take precedence over [`crate::SyncState::failures`].
    pub waiting: BTreeMap<String, Reason>,
    /// The name and reason of each container whose start is delayed by a back-off. The worker reports them as events.
    pub backed_off: Vec<(String, Reason)>,
    pub wake_at: Option<Timestamp>,
    /// Whether no container runs or will run again, so that the pod's volumes can be removed.
    pub finished: bool,
}

impl Plan {
    pub(crate) fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }
}
