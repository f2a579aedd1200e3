//! The actions that [`crate::plan_pod_actions`] returns for a pod worker to execute.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::reason::Reason;
use crate::resize::Resize;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerStart {
    pub name: String,
    pub restart_count: u32,
    /// When the previous instance exited. The crash back-off is counted from this time.
    pub crashed_at: Option<Timestamp>,
    /// The time of the last `RestartAllContainers` action; see [`crate::Container::round`].
    pub round: Option<Timestamp>,
}

/// One background task that creates the sandbox if needed, and then starts containers in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartJob {
    /// The attempt number of the sandbox to create first, if a new one is needed.
    pub create_sandbox: Option<u32>,
    pub start: Vec<ContainerStart>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerKill {
    pub id: String,
    pub name: String,
    pub message: String,
    pub grace_seconds: i64,
    pub steps: KillSteps,
}

/// Which steps of a container stop to run: the preStop hook, the stop signal, or both. A sidecar's hook runs together
/// with those of the other containers, but it gets its signal only after they have exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KillSteps {
    HookAndSignal,
    Hook,
    Signal,
}

#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub kills: Vec<ContainerKill>,
    /// The IDs of the killed containers that will be restarted, for [`crate::SyncState::restarting`].
    pub restarting: Vec<String>,
    /// Whether all containers are being stopped, within one grace period.
    pub stops_pod: bool,
    /// The containers to resize in place.
    pub resizes: Vec<Resize>,
    /// Whether the pod's cgroup needs new limits.
    pub resizes_pod_cgroup: bool,
    pub stop_sandboxes: Vec<String>,
    /// The ID of the newest sandbox, if it is unusable and will be replaced.
    pub lost_sandbox: Option<String>,
    /// The containers that still run in lost sandboxes, for [`crate::SyncState::displaced`].
    pub displaced: BTreeMap<String, Option<Timestamp>>,
    pub job: Option<StartJob>,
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
    pub(crate) fn wake_no_later_than(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }
}
