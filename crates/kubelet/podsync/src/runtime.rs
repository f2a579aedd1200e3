//! The state of one pod in the container runtime.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{LinuxContainerUser, ResourceRequirements};
use serde::{Deserialize, Serialize};

/// A pod's sandboxes and the instances of its containers. Of each, a newer one comes before an older one.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PodRuntime {
    pub sandboxes: Vec<Sandbox>,
    pub containers: Vec<Container>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Sandbox {
    pub id: String,
    pub attempt: u32,
    pub ready: bool,
    pub created_at: Timestamp,
    /// The primary address first; empty for a pod on the host's network.
    pub ips: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Container {
    pub id: String,
    pub sandbox_id: String,
    pub name: String,
    /// The number of instances of this container before this one.
    pub restart_count: u32,
    /// The hash of the spec that it was created from; see [`crate::pod::container_hash`].
    pub hash: String,
    /// The resources that were last applied. `None` if another kubelet implementation created the container.
    pub resources: Option<ResourceRequirements>,
    /// Whether a resize began and is not known to have finished, so the cgroup may have the old or the new values.
    pub is_being_resized: bool,
    pub created_at: Timestamp,
    /// The time of the last `RestartAllContainers` action that was known when this instance was planned; see
    /// [`crate::restart::last_restart_all_time`].
    pub round: Option<Timestamp>,
    /// The image reference from the pod's spec. `image_id` is what it resolved to.
    pub image: String,
    pub image_id: String,
    /// The user of its first process, if the runtime reports it.
    pub user: Option<LinuxContainerUser>,
    pub state: State,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum State {
    Created,
    Running { started_at: Timestamp },
    Exited(Exit),
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Exit {
    pub code: i32,
    pub reason: String,
    pub message: String,
    pub started_at: Option<Timestamp>,
    pub finished_at: Option<Timestamp>,
}

impl Exit {
    /// Returns the message with variables in the program's name left unexpanded, so that it is safe to report or store.
    pub(crate) fn redacted_message(&self, spec: &k8s_openapi::api::core::v1::Container) -> String {
        if self.reason == "StartError" {
            crate::expand::redact_exec_error(spec, &self.message)
        } else {
            self.message.clone()
        }
    }
}

impl Container {
    pub fn is_running(&self) -> bool {
        matches!(self.state, State::Running { .. })
    }

    /// Returns whether the instance may still have a process.
    pub fn may_run(&self) -> bool {
        matches!(self.state, State::Running { .. } | State::Unknown)
    }

    pub fn exit(&self) -> Option<&Exit> {
        if let State::Exited(exit) = &self.state { Some(exit) } else { None }
    }

    pub fn started_at(&self) -> Option<Timestamp> {
        match &self.state {
            State::Running { started_at } => Some(*started_at),
            State::Exited(exit) => exit.started_at,
            _ => None,
        }
    }
}

impl PodRuntime {
    /// The newest instance of a container, in whatever sandbox.
    pub fn latest(&self, name: &str) -> Option<&Container> {
        self.containers.iter().find(|c| c.name == name)
    }

    pub(crate) fn latest_in<'a>(&'a self, sandbox: &str, name: &str) -> Option<&'a Container> {
        self.containers.iter().find(|c| c.name == name && c.sandbox_id == sandbox)
    }

    /// The sandbox new containers go into, if the pod has a usable one.
    pub fn current_sandbox(&self, host_network: bool) -> Option<&Sandbox> {
        let mut ready = self.sandboxes.iter().filter(|s| s.ready);
        let newest = self.sandboxes.first()?;
        let only = ready.next().is_some() && ready.next().is_none();
        (only && newest.ready && (host_network || !newest.ips.is_empty())).then_some(newest)
    }

    /// Returns whether a container or sandbox has this ID.
    pub fn contains_id(&self, id: &str) -> bool {
        self.containers.iter().any(|c| c.id == id) || self.sandboxes.iter().any(|s| s.id == id)
    }

    pub fn is_empty(&self) -> bool {
        self.sandboxes.is_empty() && self.containers.is_empty()
    }

    pub fn any_running(&self) -> bool {
        self.containers.iter().any(Container::may_run)
    }
}
