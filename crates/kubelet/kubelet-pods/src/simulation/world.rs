//! The state outside the kubelet: API objects, sandboxes and containers.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use client::Change;
use cri::events::Event;
use cri::v1::{ContainerState, ContainerStatus, LinuxContainerResources, PodSandbox, PodSandboxState};
use futures::channel::mpsc::UnboundedSender;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use podsync::labels;

use super::faults::Fault;
use super::network::Network;
use crate::clock;

pub const NODE_MILLI_CPU: i64 = 1500;
pub const GRACE_SECONDS: i64 = 5;
pub const INIT: &str = "init";
pub const SIDECAR: &str = "sidecar";
pub const POST_START: &str = "postStart";
pub const PRE_STOP: &str = "preStop";
const START: Timestamp = Timestamp::constant(1_800_000_000, 0);

pub type SharedWorld = Arc<Mutex<World>>;

/// One container in the runtime. It stays listed here after its removal, for the invariants.
#[derive(Clone, Default)]
pub struct Instance {
    pub uid: String,
    pub name: String,
    pub sandbox: String,
    pub status: ContainerStatus,
    pub resources: LinuxContainerResources,
    /// When the process exits with code 0.
    pub exits_at: Option<Timestamp>,
    pub is_unhealthy: bool,
    pub was_signalled: bool,
    pub is_removed: bool,
    /// When the first stop request would kill the process.
    pub deadline: Option<Timestamp>,
    /// The hooks whose success the kubelet has seen.
    pub hooks: Vec<&'static str>,
    pub failed_hooks: Vec<&'static str>,
}

impl Instance {
    pub fn is_running(&self) -> bool {
        self.status.state() == ContainerState::ContainerRunning
    }

    pub fn has_succeeded(&self) -> bool {
        self.status.state() == ContainerState::ContainerExited && self.status.exit_code == 0
    }
}

#[derive(Default)]
pub struct World {
    seed: u64,
    serial: u64,
    /// The pods in the API by UID, which is also each pod's name.
    pub pods: BTreeMap<String, Arc<Pod>>,
    /// Pods whose resources have been changed.
    pub resized: BTreeSet<String>,
    pub watch: Option<UnboundedSender<Change<Pod>>>,
    pub sandboxes: BTreeMap<String, PodSandbox>,
    pub network: Network,
    /// All containers, in order of creation.
    pub instances: Vec<Instance>,
    pub events: Option<UnboundedSender<Event>>,
    /// Names of the CRI calls in progress.
    pub in_flight: Vec<&'static str>,
    pub cri_flaky_until: Timestamp,
    pub api_down_until: Timestamp,
    /// Whether starting, stopping or resizing a container is a violation.
    pub expects_idle: bool,
    /// Whether the kubelet may stop and fail any pod.
    pub is_evicting: bool,
    /// Whether a pod may start from the beginning after its removal.
    pub reuses_uids: bool,
    /// Whether containers ignore stop signals. With `None`, the seed decides for each signal.
    pub ignores_signals: Option<bool>,
    pub fails_post_start: bool,
    /// Static pods.
    pub manifests: Vec<Pod>,
    /// The times of the entries in the history.
    pub steps: BTreeSet<Timestamp>,
    pub faults: BTreeSet<Fault>,
    pub history: Vec<String>,
    /// The first broken invariant.
    pub violation: Option<String>,
}

pub fn now_nanos() -> i64 {
    i64::try_from(clock::now().as_nanosecond()).expect("before the year 2262")
}

impl World {
    pub fn new(seed: u64) -> SharedWorld {
        clock::simulated::stop_at(START);
        clock::simulated::ERROR.take();
        Arc::new(Mutex::new(World { seed, ..World::default() }))
    }

    /// Returns a number below `limit`. It depends on the time, but not on the order of tasks within one instant.
    pub fn random_below(&self, purpose: &str, limit: u64) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.seed, now_nanos(), purpose).hash(&mut hasher);
        hasher.finish() % limit
    }

    pub fn latency(&self, purpose: &str, max_millis: u64) -> Duration {
        Duration::from_millis(1 + self.random_below(purpose, max_millis))
    }

    pub fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub fn log(&mut self, line: &str) {
        self.steps.insert(clock::simulated::true_time());
        self.history.push(format!("{:8.3} {line}", clock::simulated::true_time().duration_since(START).as_secs_f64()));
    }

    pub fn record(&mut self, fault: Fault, subject: &str) {
        self.faults.insert(fault);
        self.log(&format!("* {fault:?} {subject}"));
    }

    pub fn record_violation(&mut self, subject: &str, outcome: anyhow::Result<()>) {
        if let Err(error) = outcome {
            self.log(&format!("VIOLATION {subject}: {error}"));
            self.violation.get_or_insert_with(|| format!("{subject}: {error}"));
        }
    }

    pub fn running<'a>(&'a self, uid: &'a str) -> impl Iterator<Item = &'a Instance> {
        self.instances.iter().filter(move |instance| instance.uid == uid && instance.is_running())
    }

    pub fn ready_sandbox(&self, uid: &str) -> Option<&String> {
        let mut ready = self.sandboxes.values().filter(|sandbox| sandbox.state() == PodSandboxState::SandboxReady);
        ready.find(|sandbox| sandbox.labels[labels::POD_UID] == uid).map(|sandbox| &sandbox.id)
    }

    /// Ends the process of a container, if it runs.
    pub fn exit(&mut self, index: usize, code: i32) {
        if self.instances[index].is_running() {
            let status = &mut self.instances[index].status;
            status.set_state(ContainerState::ContainerExited);
            (status.exit_code, status.finished_at) = (code, now_nanos());
            let id = status.id.clone();
            self.log(&format!("{id} exits with {code}"));
            self.send_exit_event(id);
        }
    }

    /// Ends the processes whose time has come.
    pub fn tick(&mut self) {
        let now = clock::simulated::true_time();
        for index in 0..self.instances.len() {
            if self.instances[index].exits_at.take_if(|at| *at <= now).is_some() {
                self.exit(index, 0);
            }
        }
    }

    pub fn stop_sandbox(&mut self, id: &str) {
        if let Some(sandbox) = self.sandboxes.get_mut(id).filter(|it| it.state() == PodSandboxState::SandboxReady) {
            sandbox.set_state(PodSandboxState::SandboxNotready);
            self.send_exit_event(id.to_owned());
        }
    }

    fn send_exit_event(&mut self, id: String) {
        if clock::simulated::true_time() < self.cri_flaky_until && self.random_below("event", 2) == 0 {
            self.record(Fault::LostEvent, &id);
        } else {
            self.events.take_if(|events| events.unbounded_send(Event::Exited { id }).is_err());
        }
    }

    pub fn store_pod(&mut self, mut pod: Pod) {
        pod.metadata.resource_version = Some(self.next_serial().to_string());
        let new = Arc::new(pod);
        match self.pods.insert(podsync::pod::uid(&new).to_owned(), new.clone()) {
            Some(old) => self.notify(Change::Updated { old, new }),
            None => self.notify(Change::Added(new)),
        }
    }

    pub fn remove_pod(&mut self, uid: &str) {
        if let Some(pod) = self.pods.remove(uid) {
            self.notify(Change::Deleted(pod));
        }
    }

    pub fn notify(&mut self, change: Change<Pod>) {
        self.watch.take_if(|watch| watch.unbounded_send(change).is_err());
    }
}
