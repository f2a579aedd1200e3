//! A model of a pod's worker and its runtime. Slow operations complete when the seed decides.

use std::collections::{BTreeMap, VecDeque};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use podsync::KillSteps;
use podsync::{
    Container, ContainerKill, ContainerStart, Exit, Plan, PlanInput, PodCgroup, PodLifecycle, PodRuntime, ProbeResults,
    Reason, Sandbox, StartJob, State, SyncState, pod as spec,
};
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::invariants;

/// A step of a job.
enum Step {
    Sandbox(u32),
    Create(ContainerStart),
    Start(String),
    Started(String),
    Done,
}

pub struct Node {
    /// The pod with the kubelet's latest status.
    pub pod: Pod,
    /// The status in the API server, which lags behind during an outage.
    pub published: Option<PodStatus>,
    pub is_cut_off: bool,
    /// The reason with which the creation of the next container fails.
    pub obstacle: Option<&'static str>,
    pub runtime: PodRuntime,
    pub probes: BTreeMap<String, ProbeResults>,
    pub now: Timestamp,
    /// Every instance that was ever started, in its last known state.
    pub started: Vec<Container>,
    /// The runtime has lost an instance that neither the disk nor the API server knows.
    pub has_forgotten: bool,
    pub is_finished: bool,
    pub story: Vec<String>,
    sync_state: SyncState,
    /// The instances that the kubelet has checkpointed.
    pub kept: BTreeMap<String, Container>,
    ending: Option<Option<Reason>>,
    job: VecDeque<Step>,
    /// The pod as it was when the current job started.
    wanted: Pod,
    kills: Vec<ContainerKill>,
    stops: Vec<String>,
}

impl Node {
    pub fn new(pod: Pod) -> Node {
        Node {
            story: vec![serde_json::json!(pod.spec).to_string()],
            wanted: pod.clone(),
            pod,
            published: None,
            is_cut_off: false,
            obstacle: None,
            runtime: PodRuntime::default(),
            probes: BTreeMap::new(),
            now: Timestamp::UNIX_EPOCH,
            started: Vec::new(),
            has_forgotten: false,
            is_finished: false,
            sync_state: SyncState::default(),
            kept: BTreeMap::new(),
            ending: None,
            job: VecDeque::new(),
            kills: Vec::new(),
            stops: Vec::new(),
        }
    }

    pub fn tell(&mut self, line: String) {
        self.story.push(format!("{:6} {line}", self.now.as_millisecond()));
    }

    /// Advances the clock by a fraction of a second. The API server stores only whole seconds.
    pub fn tick(&mut self) {
        self.now += SignedDuration::from_millis(301);
    }

    pub fn is_busy(&self) -> bool {
        !(self.job.is_empty() && self.kills.is_empty() && self.stops.is_empty())
    }

    pub fn is_plain_init(&self, name: &str) -> bool {
        spec::init_containers(&self.pod).iter().any(|init| init.name == name && !spec::is_sidecar(init))
    }

    pub fn running_init(&self) -> Option<String> {
        let mut all = self.runtime.containers.iter();
        all.find(|one| one.is_running() && self.is_plain_init(&one.name)).map(|one| one.id.clone())
    }

    /// Makes a container exit, if it is running.
    pub fn exit(&mut self, id: &str, code: i32) {
        let Some(one) = self.runtime.containers.iter_mut().find(|one| one.id == id && one.is_running()) else { return };
        let reason = if code == 255 { "Unknown" } else { "" }.to_owned();
        let (started_at, finished_at) = (one.started_at(), Some(self.now));
        one.state = State::Exited(Exit { code, reason, message: String::new(), started_at, finished_at });
        self.started.iter_mut().filter(|seen| seen.id == id).for_each(|seen| seen.state = one.state.clone());
        self.tell(format!("{id} ends with {code}"));
    }

    pub fn end(&mut self, why: Option<Reason>) {
        self.tell(format!("the pod is to end: {why:?}"));
        self.ending.get_or_insert(why);
    }

    pub fn delete(&mut self) {
        self.pod.metadata.deletion_timestamp.get_or_insert(Time(self.now));
        self.end(None);
    }

    pub fn restart_kubelet(&mut self) {
        self.tell("the kubelet starts anew".to_owned());
        // The kubelet knows no pod until the API server is back.
        self.published = serde_json::from_value(serde_json::json!(self.published)).expect("a status");
        (self.pod.status, self.is_cut_off) = (self.published.clone(), false);
        self.sync_state = SyncState { last_instances: self.kept.clone(), ..SyncState::default() };
        self.ending = self.pod.metadata.deletion_timestamp.as_ref().map(|_| None);
        (self.job, self.kills, self.stops, self.probes) = Default::default();
    }

    /// Runs one sync of the worker, and returns when the next is due.
    pub fn sync(&mut self) -> Result<Option<Timestamp>, String> {
        if invariants::has_ended(&self.pod.status.clone().unwrap_or_default()) {
            self.ending.get_or_insert(None);
        }
        let stage = self
            .ending
            .clone()
            .map_or(PodLifecycle::Run, |failed| PodLifecycle::Terminate { grace_seconds: 30, failed });
        let news = self.sync_state.record_instances(&self.pod, &self.runtime, self.now);
        self.kept.extend(news.into_iter().map(|one| (one.name.clone(), one)));
        self.sync_state.record_specs(&self.pod);
        let Node { pod, runtime, sync_state, probes, now, .. } = &*self;
        let input = PlanInput { pod, stage: &stage, runtime, sync_state, probes, now: *now };
        let plan = podsync::plan_pod_actions(&input);
        let status = podsync::status(&input, &plan, &["192.168.0.1".to_owned()], "containerd");
        self.is_finished = plan.finished;
        self.report(status)?;
        let wake_at = plan.wake_at;
        self.act(plan);
        Ok(wake_at)
    }

    fn report(&mut self, status: PodStatus) -> Result<(), String> {
        let words = invariants::words(&status);
        if self.pod.status.as_ref().map(invariants::words).as_ref() != Some(&words) {
            self.tell(format!("    {words}"));
        }
        invariants::of_a_report(self, &status)?;
        // The watch event of this status write triggers the worker's next sync.
        if invariants::has_ended(&status) {
            self.ending.get_or_insert(None);
        }
        if !self.is_cut_off {
            match invariants::of_a_write(self, &status) {
                Ok(()) => self.published = Some(status.clone()),
                // After missed status writes, the API server may reject updates until a rerun init container has
                // exited.
                Err(_) if self.published != self.pod.status => {}
                refused => return refused,
            }
        }
        self.pod.status = Some(status);
        Ok(())
    }

    fn act(&mut self, plan: Plan) {
        self.sync_state.record_kills(&plan, &self.runtime, self.now);
        self.sync_state.record_displaced(plan.displaced, &self.runtime);
        self.kills.extend(plan.kills.into_iter().filter(|kill| self.sync_state.killing.insert(kill.id.clone())));
        self.sync_state.pod_cgroup = Some(PodCgroup::of(&self.pod));
        if self.stops.is_empty() {
            self.stops = plan.stop_sandboxes;
        }
        self.runtime.containers.retain(|one| !plan.remove_containers.contains(&one.id));
        self.runtime.sandboxes.retain(|one| !plan.remove_sandboxes.contains(&one.id));
        if let Some(StartJob { create_sandbox, start }) = plan.job {
            let steps = create_sandbox.map(Step::Sandbox).into_iter().chain(start.into_iter().map(Step::Create));
            self.job = steps.chain([Step::Done]).collect();
            (self.sync_state.is_job_running, self.wanted) = (true, self.pod.clone());
        }
    }

    /// Advances one of the operations in progress.
    pub fn progress(&mut self, rng: &mut StdRng) -> Result<(), String> {
        if !self.kills.is_empty() && rng.random_bool(0.7) {
            let ContainerKill { id, steps, .. } = self.kills.swap_remove(rng.random_range(0..self.kills.len()));
            self.sync_state.killing.remove(&id);
            if steps == KillSteps::Hook {
                self.sync_state.finished_pre_stop.insert(id);
            } else {
                self.tell(format!("{id} is killed"));
                self.exit(&id, if rng.random() { 0 } else { 137 });
            }
        } else if let Some(id) = self.stops.pop() {
            self.runtime.sandboxes.iter_mut().filter(|one| one.id == id).for_each(|one| one.ready = false);
            self.sync_state.stopped.insert(id);
        } else if let Some(step) = self.job.pop_front() {
            return self.take(step);
        }
        Ok(())
    }

    fn take(&mut self, step: Step) -> Result<(), String> {
        match step {
            Step::Sandbox(_) | Step::Create(_) if self.ending.is_some() => {}
            Step::Sandbox(attempt) => {
                let (id, ips) = (format!("sandbox@{}", self.now.as_millisecond()), vec!["10.0.0.2".to_owned()]);
                self.tell(format!("{id} is made"));
                self.runtime.sandboxes.insert(0, Sandbox { id, attempt, ready: true, created_at: self.now, ips });
            }
            Step::Create(start) => self.create(&start),
            Step::Start(name) => return self.start(name),
            Step::Started(name) => self.sync_state.record_started(&name),
            Step::Done => (self.sync_state.is_job_running, self.sync_state.starting) = Default::default(),
        }
        Ok(())
    }

    fn create(&mut self, start: &ContainerStart) {
        self.sync_state.record_start(start, self.now);
        let obstacle = self.obstacle.take();
        let Some(sandbox) = self.runtime.current_sandbox(false).filter(|_| obstacle.is_none()) else {
            let why = Reason::new(obstacle.unwrap_or("CreateContainerError"), "");
            return self.sync_state.record_failure(&start.name, why, self.now);
        };
        let wanted = spec::container(&self.wanted, &start.name).expect("one of the pod's");
        let made = Container {
            id: format!("{}@{}", start.name, self.now.as_millisecond()),
            sandbox_id: sandbox.id.clone(),
            name: start.name.clone(),
            restart_count: start.restart_count,
            hash: spec::container_hash(&wanted),
            resources: None,
            is_being_resized: false,
            created_at: self.now,
            round: start.round,
            image: wanted.image.unwrap_or_default(),
            image_id: String::new(),
            user: None,
            state: State::Created,
        };
        self.tell(format!("{} is made", made.id));
        self.runtime.containers.insert(0, made);
        self.job.push_front(Step::Start(start.name.clone()));
    }

    fn start(&mut self, name: String) -> Result<(), String> {
        let has_sandbox = self.runtime.current_sandbox(false).is_some();
        let is_meant = |one: &&mut Container| has_sandbox && one.name == name && one.state == State::Created;
        let Some(made) = self.runtime.containers.iter_mut().find(is_meant) else {
            self.sync_state.record_failure(&name, Reason::new("RunContainerError", ""), self.now);
            return Ok(());
        };
        made.state = State::Running { started_at: self.now };
        let made = made.clone();
        self.tell(format!("{} starts", made.id));
        invariants::of_a_start(self, &made)?;
        self.started.push(made);
        self.job.push_front(Step::Started(name));
        Ok(())
    }
}
