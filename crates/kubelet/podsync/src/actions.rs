//! The actions that [`crate::plan`] asks a pod worker to carry out.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::reason::Reason;
use crate::resize::Resize;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    pub name: String,
    pub restart_count: u32,
    /// When the instance before ended: what its back-off is counted from.
    pub crashed_at: Option<Timestamp>,
    /// For [`crate::Container::round`].
    pub round: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job {
    /// The attempt number of a sandbox to make first.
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

/// A sidecar's preStop hook runs when those of all others do, and its signal comes when they have ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Whole,
    Hook,
    Signal,
}

#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    pub kills: Vec<Kill>,
    /// Those of them that are to start again, for [`crate::Memory::restarting`].
    pub restarting: Vec<String>,
    /// All that runs is to stop, within one grace period.
    pub tears_down: bool,
    /// Containers that run on with other resources.
    pub resizes: Vec<Resize>,
    /// The pod's own cgroup is not as it should be.
    pub regroup: bool,
    pub stop_sandboxes: Vec<String>,
    /// The newest sandbox when it cannot be used any more and another is to take its place.
    pub lost_sandbox: Option<String>,
    /// What runs in lost sandboxes, for [`crate::Memory::displaced`].
    pub displaced: BTreeMap<String, Option<Timestamp>>,
    pub job: Option<Job>,
    pub remove_containers: Vec<String>,
    pub remove_sandboxes: Vec<String>,
    /// Containers that wait, beyond what [`crate::Memory::failures`] tells.
    pub waiting: BTreeMap<String, Reason>,
    /// Back-offs that hold something up right now, for events: container and reason.
    pub held_back: Vec<(String, Reason)>,
    pub wake_at: Option<Timestamp>,
    /// Nothing runs and nothing ever will again: its volumes may go.
    pub finished: bool,
}

impl Plan {
    pub(crate) fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }
}
