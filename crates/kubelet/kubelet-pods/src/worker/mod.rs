//! One task per pod: observe, plan, report, act, wait.
//!
//! The worker acts on state only; what wakes it tells no more than whether the runtime is to be asked anew.
//! It never waits for anything slow: jobs and kills are tasks of their own, whose end wakes it again.

mod recovery;
mod stale_sandbox;
mod supervisor;
mod teardown;
mod termination;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::recorder::Type;
use cri::v1::StopPodSandboxRequest;
use daemon::CancellationToken;
use futures::FutureExt as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kubelet_common::deps::HasMetrics;
use kubelet_common::{dependencies, interrupt, spans};
use kubelet_devices::{device_manager, dra};
use kubelet_volumes::volume;
use kubelet_volumes::volume_manager::{self, CleanupDeps};
use podsync::plan::Part;
use podsync::{Group, Input, Job, Kill, Memory, Plan, PodRuntime, Reason, Resize, Stage, pod as spec, transitions};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};

use crate::admission::{self, AdmissionDeps};
use crate::container::config;
use crate::entry::{Entry, View};
use crate::housekeeping::collect;
use crate::lifecycle::LifecycleStore;
use crate::manager::Pods;
use crate::mirror::MirrorDeps;
use crate::probes::{self, ProbeDeps};
use crate::resizer::{self, ResizerDeps};
use crate::runtime_status::{Observer, ObserverDeps};
use crate::starter::{Progress, Starter, StarterDeps, is_rejection};
use crate::{clock, killer, pod_state, status_manager, volume_refresh};

dependencies! {
    /// Dependencies of a pod worker: those of the steps that it runs.
    pub trait WorkerDeps: AdmissionDeps + CleanupDeps + MirrorDeps + ObserverDeps + ProbeDeps + ResizerDeps
        + StarterDeps + HasMetrics {}
}

/// Notes of a job waiting for the worker.
const NOTES: usize = 32;
/// After the runtime did not answer.
const RUNTIME_RETRY: Duration = Duration::from_secs(1);
/// After a volume could not be brought up to date: doubled each time.
const REFRESH_RETRY: Duration = Duration::from_secs(5);
const REFRESH_RETRY_MOST: Duration = Duration::from_secs(120);
/// After the API server did not take the deletion, or something would not go away.
const FINISH_RETRY: Duration = Duration::from_secs(1);
/// The pause before a failed checkpoint write is retried.
const CHECKPOINT_RETRY: Duration = Duration::from_secs(5);

enum Done {
    Job,
    Killed(Kill),
    /// The sandboxes that were.
    Stopped(Vec<String>),
    Refreshed(volume::Result<volume::Volumes>),
    /// The containers that run with other resources now, the pod's own group, and what failed.
    Resized(Vec<Resize>, Option<Group>, Option<String>),
    /// The pause after a resize that has failed.
    Rested,
}

struct RunningJob {
    task: AbortHandle,
    /// The pod as it was when the job started.
    pod: Arc<Pod>,
    obsolete: CancellationToken,
}

pub struct Worker {
    deps: Arc<dyn WorkerDeps>,
    pods: Arc<Pods>,
    entry: Arc<Entry>,
    memory: Memory,
    lifecycle: Arc<LifecycleStore>,
    observer: Observer,
    probes: probes::Manager,
    tasks: JoinSet<Done>,
    job: Option<RunningJob>,
    cancel: CancellationToken,
    /// Cancelled once nothing runs or will run again.
    finished: CancellationToken,
    kills: BTreeMap<String, killer::GracePeriod>,
    /// The grace period kills under way were given by a termination.
    kill_grace: Option<i64>,
    stopping: bool,
    resizing: bool,
    notes: (mpsc::Sender<Progress>, mpsc::Receiver<Progress>),
    upkeep: volume_refresh::VolumeRefresher,
    refreshing: bool,
    /// When to try again what could not be brought up to date.
    refresh_again: Option<Timestamp>,
    refresh_pause: Duration,
    states: watch::Sender<Option<PodStatus>>,
    published_to: Option<String>,
    /// Why this node would not take the pod.
    rejected: Option<Reason>,
    admitted: bool,
    /// The pods whose room it gets, for as long as they run.
    preempted: Vec<Arc<Entry>>,
    /// Once it is to end, it is to end.
    ending: Option<Option<Reason>>,
    released: bool,
    release_pause: Duration,
    /// The API server has been told that the pod is gone.
    handed_back: bool,
    /// The back-offs events were sent about.
    told: BTreeMap<String, Reason>,
    /// The sandbox an event was sent about.
    told_lost: Option<String>,
    /// The stale sandbox that an event was sent about.
    told_stale: Option<String>,
    /// The sandbox whose kind of IPAM is known.
    classified: Option<String>,
}

impl Worker {
    pub fn new(deps: Arc<dyn WorkerDeps>, pods: Arc<Pods>, entry: Arc<Entry>) -> Worker {
        let (states, receiver) = watch::channel(None);
        tokio::spawn(status_manager::run(deps.clone(), entry.clone(), receiver));
        let crashes =
            podsync::backoff::Backoff::up_to(deps.settings().config.crash_loop_back_off.max_container_restart_period);
        Worker {
            probes: probes::Manager::new(deps.clone(), entry.clone()),
            memory: Memory { crashes, seen: pod_state::instances(deps.settings(), &entry.uid), ..Memory::default() },
            lifecycle: Arc::new(LifecycleStore::open(deps.settings().pod_dir(&entry.uid), entry.checkpoints.clone())),
            deps,
            pods,
            entry,
            observer: Observer::default(),
            tasks: JoinSet::new(),
            job: None,
            cancel: CancellationToken::new(),
            finished: CancellationToken::new(),
            kills: BTreeMap::new(),
            kill_grace: None,
            stopping: false,
            resizing: false,
            notes: mpsc::channel(NOTES),
            upkeep: volume_refresh::VolumeRefresher::default(),
            refreshing: false,
            refresh_again: None,
            refresh_pause: REFRESH_RETRY,
            states,
            published_to: None,
            rejected: None,
            admitted: false,
            preempted: Vec::new(),
            ending: None,
            released: false,
            release_pause: FINISH_RETRY,
            handed_back: false,
            told: BTreeMap::new(),
            told_lost: None,
            told_stale: None,
            classified: None,
        }
        .restore()
    }

    pub async fn run(mut self) {
        let (deps, phase) = (self.deps.clone(), |status: &Option<PodStatus>| status.as_ref()?.phase.clone());
        let is_new = phase(&self.entry.desired().pod.status).is_none_or(|phase| phase == "Pending");
        let mut seen = is_new.then(std::time::Instant::now);
        loop {
            let next = deps.metrics().step("sync", Box::pin(self.step())).await;
            if let Some(seen) = seen.take_if(|_| phase(&self.states.borrow()).is_some_and(|phase| phase == "Running")) {
                deps.metrics().starts.observe(seen.elapsed().as_secs_f64());
            }
            let wake_at = match next {
                Next::Gone => return,
                Next::At(wake_at) => wake_at,
            };
            let retry_at = (!self.entry.checkpoints.flush()).then(|| clock::now() + CHECKPOINT_RETRY);
            self.wait(wake_at.into_iter().chain(retry_at).min()).await;
        }
    }

    async fn wait(&mut self, wake_at: Option<Timestamp>) {
        let pause = wake_at.map(|at| at.duration_since(clock::now()).unsigned_abs());
        let late = wake_at.is_some_and(|at| at <= clock::now());
        let timer = async {
            match pause {
                Some(pause) if !late => tokio::time::sleep(pause).await,
                Some(_) => {}
                None => std::future::pending().await,
            }
        };
        clock::select! {
            () = self.entry.updated() => return,
            () = self.entry.woken() => {}
            () = timer => {}
            Some(note) = self.notes.1.recv() => return self.take_note(note),
            Some(done) = self.tasks.join_next(), if !self.tasks.is_empty() => match done {
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                done => self.take_done(done.ok()),
            },
        }
        self.observer.forget();
    }

    fn take_note(&mut self, note: Progress) {
        let now = clock::now();
        if !matches!(note, Progress::Launching(_)) {
            self.observer.forget();
        }
        match note {
            Progress::Volumes(volumes) => self.take_volumes(volumes),
            Progress::Launching(start) => {
                self.told.remove(&start.name);
                self.memory.record_start(&start, now);
            }
            // Clients find it from now on, its hook may take long.
            Progress::Running => {}
            Progress::Started(name) => self.memory.record_started(&name),
            Progress::Failed(name, reason) => self.memory.record_failure(&name, reason, now),
            // A pod that was deleted by force may be about to release what is lacking.
            Progress::Blocked(Some(why))
                if is_rejection(&why.reason) && !self.pods.all().iter().any(|other| other.desired().removed) =>
            {
                self.rejected = Some(why)
            }
            Progress::Blocked(shown) => self.memory.record_job_failure(shown, now),
        }
    }

    fn take_done(&mut self, done: Option<Done>) {
        match done {
            Some(Done::Killed(Kill { id, part, .. })) => {
                self.memory.hooked.extend((part == Part::Hook).then(|| id.clone()));
                self.memory.killing.remove(&id);
                self.kills.remove(&id);
            }
            Some(Done::Stopped(ids)) => {
                self.stopping = false;
                self.memory.stopped.extend(ids);
            }
            Some(Done::Refreshed(result)) => {
                self.refreshing = false;
                match result {
                    Ok(volumes) => self.take_volumes(volumes),
                    Err(_) if self.finished.is_cancelled() => {}
                    Err(message) => self.retry_volumes(&[message]),
                }
            }
            Some(Done::Resized(resizes, group, failure)) => {
                self.resizing = failure.is_some();
                if self.resizing {
                    let pause = tokio::time::timeout(resizer::RETRY, self.finished.clone().cancelled_owned());
                    self.tasks.spawn(pause.map(|_| Done::Rested));
                }
                self.memory.resize_failure = failure;
                // Files of the downward API may tell them.
                if !resizes.is_empty() {
                    self.pods.mark(&self.entry);
                }
                self.memory.group = group.or(self.memory.group.take());
            }
            Some(Done::Rested) => self.resizing = false,
            Some(Done::Job) | None => {}
        }
        if self.job.as_ref().is_some_and(|job| job.task.is_finished()) {
            while let Ok(note) = self.notes.1.try_recv() {
                self.take_note(note);
            }
            self.job = None;
            self.memory.busy = false;
            self.memory.launching.clear();
        }
    }

    fn take_volumes(&mut self, volumes: volume::Volumes) {
        self.refresh_again = None;
        if volumes.failures.is_empty() {
            self.refresh_pause = REFRESH_RETRY;
        } else {
            self.retry_volumes(&volumes.failures);
        }
        *self.entry.volumes.lock() = Some(volumes);
    }

    /// Less and less often: what can be watched tells when there is something new.
    fn retry_volumes(&mut self, failures: &[String]) {
        let pod = self.entry.desired().pod;
        for message in failures {
            self.deps.events().pod(&pod, Type::Warning, "FailedMount", message);
        }
        self.refresh_again = Some(clock::now() + self.refresh_pause);
        self.refresh_pause = (self.refresh_pause * 2).min(REFRESH_RETRY_MOST);
    }

    async fn step(&mut self) -> Next {
        let runtime = match self.observe().await {
            Ok(runtime) => runtime,
            Err(error) => {
                tracing::warn!(%error, pod = self.entry.uid, "failed to get pod status from the container runtime");
                return Next::At(Some(clock::now() + RUNTIME_RETRY));
            }
        };
        self.admit(&runtime).await;
        let now = clock::now();
        let pod = Arc::new(self.pod());
        let news = self.memory.record_instances(&pod, &runtime, now);
        pod_state::keep_instances(self.deps.settings(), &self.entry, if self.released { Vec::new() } else { news });
        // Whatever is under way may have read what was before: the mark stays until the end of that.
        let marked = !self.refreshing && !self.memory.busy && self.pods.take_stale(&self.entry.uid);
        if marked {
            // What the last job lacked may be there now.
            self.memory.retry_at = None;
        }
        let stage = self.stage(&pod, &runtime, now);
        let pod = admission::granted(&*self.deps, &self.pods, &self.entry, pod, &mut self.memory.unresized);
        self.memory.record_specs(&pod);
        self.hold_unstarted(&runtime);
        let verdicts = self.entry.probes.lock().clone();
        let input = Input { pod: &pod, stage: &stage, runtime: &runtime, memory: &self.memory, probes: &verdicts, now };
        let mut plan = podsync::plan(&input);
        let mut status = match &self.rejected {
            Some(why) => podsync::admit::rejected(&pod, why, now),
            None => podsync::status::for_runtime(&input, &plan, &self.deps.host_ips(), self.observer.runtime_name()),
        };
        device_manager::tell_health(self.deps.settings(), self.deps.plugins(), &pod, &mut status);
        podsync::resize::hide_inherited_limits(&self.entry.desired().pod, &mut status);
        self.observer.resolve_recursive_mounts(&mut status);
        self.report_transitions(&pod, &runtime, &status, &plan);
        self.entry.set_view(View { runtime: runtime.clone(), status: Some(status.clone()) });
        self.publish(&self.shown(&status));
        self.probes.sync(&pod, &runtime, &self.memory.launching, !plan.tears_down);
        self.act(&pod, &stage, &runtime, &mut plan).await;
        if plan.finished && self.tasks.is_empty() {
            return self.finish(&pod, &runtime, &status).await;
        }
        // A grace period may outlast a token. There are none for a pod whose object has gone.
        if !matches!(stage, Stage::Run) && (!runtime.any_running() || self.entry.desired().removed) {
            return Next::At(plan.wake_at);
        }
        self.upkeep.keep(self.deps.clone(), &self.entry, marked);
        self.refresh_volumes(&pod, &runtime, marked, now);
        Next::At([plan.wake_at, self.refresh_at()].into_iter().flatten().min())
    }

    fn report_transitions(&self, pod: &Pod, runtime: &PodRuntime, new: &PodStatus, plan: &Plan) {
        let Some(old) = &pod.status else { return };
        for (kind, exit) in transitions::terminations(old, new) {
            let reason = exit.reason.as_deref().unwrap_or_default();
            self.deps.metrics().terminated(kind, exit.exit_code, reason);
            let is_failure = reason == "OOMKilled" || (exit.exit_code != 0 && self.ending.is_none());
            let id = exit.container_id.as_deref().unwrap_or_default();
            if let Some(container) = runtime.containers.iter().find(|it| is_failure && id.ends_with(&it.id)) {
                let message = format!("Container exited with code {}", exit.exit_code);
                self.deps.events().log_failure(pod, &container.name, reason, &message);
            }
        }
        if let Some(event) = transitions::resize_event(pod, old, new).filter(|_| !plan.tears_down) {
            self.deps.events().pod(pod, Type::Normal, &event.reason, &event.message);
        }
    }

    async fn admit(&mut self, runtime: &PodRuntime) {
        if !std::mem::replace(&mut self.admitted, true) {
            match admission::take(&*self.deps, &self.pods, &self.entry.sized(), runtime).await {
                Ok(preempted) => self.preempted = preempted,
                Err(why) => self.rejected = Some(why),
            }
        }
        self.preempted.retain(|other| other.holds_up(&self.entry));
    }

    /// That a pod has ended frees its claims for others, so it is not said before their drivers have let go of the devices.
    fn shown(&self, status: &PodStatus) -> PodStatus {
        let has_ended = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
        let is_held = has_ended && dra::are_held(self.deps.settings(), &self.entry.uid);
        let said = is_held.then(|| self.entry.desired().pod.status.as_ref().and_then(|said| said.phase.clone()));
        PodStatus { phase: said.unwrap_or_else(|| status.phase.clone()), ..status.clone() }
    }

    fn publish(&mut self, status: &PodStatus) {
        let target = status_manager::shown(&self.entry).and_then(|pod| pod.metadata.uid.clone());
        let known = self.states.borrow().as_ref() == Some(status) && self.published_to == target;
        if !known || status_manager::was_overwritten(&self.entry, status) {
            if self.ending.is_none() {
                pod_state::keep_progress(self.deps.settings(), &self.entry, status);
            }
            self.published_to = target;
            self.states.send_replace(Some(status.clone()));
        }
    }

    async fn act(&mut self, pod: &Arc<Pod>, stage: &Stage, runtime: &PodRuntime, plan: &mut Plan) {
        match stage {
            Stage::Terminate { .. } => self.cancel.cancel(),
            Stage::Run => self.kill_grace = plan.tears_down.then(|| spec::grace_period(pod)),
        }
        self.cancel_obsolete_work(pod, runtime, plan);
        for (name, reason) in plan.held_back.drain(..) {
            self.tell_back_off(pod, &name, &reason);
        }
        self.memory.record_kills(plan, runtime, clock::now());
        self.memory.record_displaced(std::mem::take(&mut plan.displaced), runtime);
        self.save(pod, runtime, plan);
        if let Some(id) = plan.lost_sandbox.take() {
            self.tell_lost(pod, id);
        }
        let ip = pod.status.as_ref().and_then(|s| s.pod_ip.clone());
        for kill in self.unfinished_kills(runtime).into_iter().chain(plan.kills.drain(..)) {
            self.kill(pod, kill, ip.clone());
        }
        if !plan.regroup && plan.resizes.is_empty() {
            self.memory.resize_failure = None;
        } else if !self.resizing {
            self.resizing = true;
            self.weigh_class(pod);
            let (deps, pod, resizes) = (self.deps.clone(), pod.clone(), std::mem::take(&mut plan.resizes));
            self.tasks.spawn(async move {
                let (resizes, group, failure) = resizer::run(&*deps, &pod, resizes).await;
                Done::Resized(resizes, group, failure)
            });
        }
        if !plan.stop_sandboxes.is_empty() && !self.stopping {
            self.stop_sandboxes(std::mem::take(&mut plan.stop_sandboxes));
        }
        if !plan.remove_containers.is_empty() || !plan.remove_sandboxes.is_empty() {
            self.observer.forget();
            collect(self.deps.settings(), self.deps.cri(), pod, runtime, plan).await;
        }
        if !plan.tears_down && !self.memory.busy {
            self.resume_post_start(pod, runtime);
        }
        if let Some(job) = plan.job.take().filter(|_| self.preempted.is_empty() && !self.memory.busy) {
            self.start(pod, runtime, job);
        }
    }

    fn starter(&self, pod: &Arc<Pod>, runtime: &PodRuntime, job: Job) -> Starter {
        let current = runtime.current_sandbox(spec::host_network(pod));
        let ips = |s: &podsync::Sandbox| if spec::host_network(pod) { self.deps.host_ips() } else { s.ips.clone() };
        let sandbox = current.map(|s| (s.id.clone(), ips(s), s.attempt));
        let mut instances = BTreeMap::new();
        for container in &runtime.containers {
            instances.entry(container.name.clone()).or_insert_with(|| container.id.clone());
        }
        let (deps, notes) = (self.deps.clone(), self.notes.0.clone());
        let (volumes, cancel) = (self.entry.volumes.lock().clone(), self.cancel.clone());
        Starter { deps, pod: pod.clone(), job, sandbox, volumes, instances, notes, cancel }
    }

    fn start(&mut self, pod: &Arc<Pod>, runtime: &PodRuntime, job: Job) {
        if job.create_sandbox.is_some() {
            self.memory.group = Some(Group::of(pod));
            self.weigh_class(pod);
        }
        let (deps, starter) = (self.deps.clone(), self.starter(pod, runtime, job));
        self.memory.busy = true;
        let obsolete = self.cancel.child_token();
        let work = Box::pin(starter.run_until(obsolete.clone(), self.lifecycle.clone(), Some(self.pods.clone())));
        let traced = pod.clone();
        let task = self.tasks.spawn(async move {
            deps.metrics().step("create", spans::pod("syncPod", &traced, work)).await;
            Done::Job
        });
        self.job = Some(RunningJob { task, pod: pod.clone(), obsolete });
    }

    fn weigh_class(&self, pod: &Pod) {
        if podsync::qos::class(pod) == podsync::qos::Qos::Burstable || self.deps.cgroups().memory_qos().is_some() {
            self.deps.cgroups().weigh(&self.pods.active_except(""));
        }
    }

    /// Once per back-off, not once per look at it.
    fn tell_back_off(&mut self, pod: &Pod, name: &str, reason: &Reason) {
        if self.told.insert(name.to_owned(), reason.clone()).as_ref() == Some(reason) {
            return;
        }
        let events = self.deps.events();
        if reason.reason == "CrashLoopBackOff" {
            let text = format!("Back-off restarting failed container {name} in pod {}", spec::full_name(pod));
            events.container(pod, name, Type::Warning, "BackOff", &text);
        } else {
            let image = spec::container(pod, name).and_then(|c| c.image).unwrap_or_default();
            events.container(pod, name, Type::Normal, "BackOff", &format!("Back-off pulling image {image:?}"));
            events.container(pod, name, Type::Warning, "Failed", &format!("Error: {}", reason.reason));
        }
    }

    /// Once per sandbox.
    fn tell_lost(&mut self, pod: &Pod, id: String) {
        if self.told_lost.as_ref() != Some(&id) {
            let text = "Pod sandbox changed, it will be killed and re-created.";
            self.deps.events().pod(pod, Type::Normal, "SandboxChanged", text);
            self.told_lost = Some(id);
        }
    }

    fn stop_sandboxes(&mut self, ids: Vec<String>) {
        self.stopping = true;
        let deps = self.deps.clone();
        self.tasks.spawn(async move {
            let mut stopped = Vec::new();
            for id in ids {
                let asked = deps.cri().stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id: id.clone() }).await;
                match asked {
                    Err(error) if !error.is_not_found() => {
                        tracing::warn!(%error, sandbox = id, "failed to stop pod sandbox");
                        tokio::time::sleep(RUNTIME_RETRY).await;
                    }
                    _ => stopped.push(id),
                }
            }
            Done::Stopped(stopped)
        });
    }

    /// Volumes made of API objects follow those; so they must after a restart of the kubelet.
    fn refresh_volumes(&mut self, pod: &Arc<Pod>, runtime: &PodRuntime, marked: bool, now: Timestamp) {
        // A job that was just begun sets them up by itself.
        if self.refreshing || self.memory.busy {
            return;
        }
        let due = self.refresh_at().is_some_and(|at| at <= now);
        let stale = match *self.entry.volumes.lock() {
            Some(_) => marked || due,
            None => runtime.any_running() && (due || self.refresh_again.is_none()),
        };
        if !stale {
            return;
        }
        self.refreshing = true;
        self.refresh_again = None;
        let (deps, pod, earlier) = (self.deps.clone(), pod.clone(), self.entry.volumes.lock().clone());
        let ips = pod.status.as_ref().and_then(|s| s.pod_ips.clone()).unwrap_or_default();
        let ips: Vec<String> = ips.into_iter().map(|ip| ip.ip).collect();
        self.tasks.spawn(interrupt::scope(self.finished.clone(), async move {
            let facts = config::facts(&*deps, &ips);
            Done::Refreshed(
                volume_manager::setup(&*deps, &pod, &facts, earlier.as_ref()).await.map_err(|lack| lack.message),
            )
        }));
    }

    /// The end of what is under way wakes the worker by itself.
    fn refresh_at(&self) -> Option<Timestamp> {
        let next = self.refresh_again.or_else(|| self.entry.volumes.lock().as_ref().and_then(|v| v.refresh_at));
        next.filter(|_| !self.refreshing && !self.memory.busy)
    }
}

enum Next {
    At(Option<Timestamp>),
    Gone,
}
