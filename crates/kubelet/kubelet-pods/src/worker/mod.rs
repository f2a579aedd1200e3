//! The pod worker: one task per pod that observes, plans, reports, acts and waits.
//!
//! It acts on state only. The cause of a wake-up just decides whether the runtime is queried again. It never waits for
//! anything slow: jobs and kills run as separate tasks, which wake it when they finish.

mod lifecycle;
mod recovery;
mod reporting;
mod stale_sandbox;
mod supervisor;
mod teardown;
mod termination;
mod volumes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cri::v1::StopPodSandboxRequest;
use daemon::CancellationToken;
use futures::FutureExt as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kubelet_common::deps::HasMetrics;
use kubelet_common::{dependencies, spans};
use kubelet_devices::device_manager;
use kubelet_volumes::volume;
use kubelet_volumes::volume_manager::CleanupDeps;
use podsync::{
    ContainerKill, KillSteps, Plan, PlanInput, PodCgroup, PodLifecycle, PodRuntime, Resize, StartJob, SyncState,
    pod as spec,
};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinError, JoinSet};

use self::lifecycle::{Cleanup, Lifecycle};
use self::reporting::LastReported;
use self::termination::Termination;
use self::volumes::VolumeSync;
use crate::admission::{self, AdmissionDeps};
use crate::entry::{PodEntry, SyncResult};
use crate::housekeeping::collect_garbage;
use crate::lifecycle_checkpoint::LifecycleStore;
use crate::manager::Pods;
use crate::mirror::MirrorDeps;
use crate::probes::{self, ProbeDeps};
use crate::resizer::{self, ResizerDeps};
use crate::runtime_status::{ObserverDeps, PodRuntimeObserver};
use crate::starter::{PodStarter, Progress, StarterDeps, is_rejection};
use crate::{clock, pod_state, status_manager};

dependencies! {
    /// Dependencies of a pod worker: those of the steps that it runs.
    pub trait WorkerDeps: AdmissionDeps + CleanupDeps + MirrorDeps + ObserverDeps + ProbeDeps + ResizerDeps
        + StarterDeps + HasMetrics {}
}

/// The capacity of the channel for a job's progress reports.
const PROGRESS_CAPACITY: usize = 32;
/// The retry delay after a failed call to the runtime.
const RUNTIME_RETRY: Duration = Duration::from_secs(1);
/// The longest delay between attempts to refresh or release volumes.
const MAX_BACKOFF: Duration = Duration::from_secs(120);
/// The retry delay after a failed deletion in the API server, or a failed cleanup.
const FINISH_RETRY: Duration = Duration::from_secs(1);
/// The pause before a failed checkpoint write is retried.
const CHECKPOINT_RETRY: Duration = Duration::from_secs(5);

enum TaskResult {
    Job,
    Killed(ContainerKill),
    /// The IDs of the sandboxes that were stopped.
    Stopped(Vec<String>),
    Refreshed(volume::Result<volume::Volumes>),
    /// The result of [`resizer::run`].
    Resized(Vec<Resize>, Option<PodCgroup>, Option<String>),
    /// The pause after a failed resize is over.
    ResizeBackoffOver,
}

struct RunningJob {
    task: AbortHandle,
    /// The pod as it was when the job started.
    pod: Arc<Pod>,
    obsolete: CancellationToken,
}

/// The background tasks of a worker. The end of each wakes it.
struct Tasks {
    running: JoinSet<TaskResult>,
    /// The task that starts the sandbox and containers. There is at most one.
    job: Option<RunningJob>,
    progress_sender: mpsc::Sender<Progress>,
    progress: mpsc::Receiver<Progress>,
    is_stopping_sandboxes: bool,
    /// Set during a resize, and during the pause after a failed one.
    is_resizing: bool,
}

pub struct Worker {
    deps: Arc<dyn WorkerDeps>,
    pods: Arc<Pods>,
    entry: Arc<PodEntry>,
    lifecycle: Lifecycle,
    cleanup: Cleanup,
    /// The pods that were preempted for this one and still run. Nothing is started until they have stopped.
    preempted: Vec<Arc<PodEntry>>,
    sync_state: SyncState,
    checkpoint: Arc<LifecycleStore>,
    observer: PodRuntimeObserver,
    /// The ID of the sandbox whose kind of IPAM is known.
    classified_sandbox: Option<String>,
    probes: probes::ProbeManager,
    tasks: Tasks,
    termination: Termination,
    volumes: VolumeSync,
    reported: LastReported,
}

impl Worker {
    pub fn new(deps: Arc<dyn WorkerDeps>, pods: Arc<Pods>, entry: Arc<PodEntry>) -> Worker {
        let (states, receiver) = watch::channel(None);
        tokio::spawn(status_manager::run(deps.clone(), entry.clone(), receiver));
        let (progress_sender, progress) = mpsc::channel(PROGRESS_CAPACITY);
        let crash_backoff = podsync::backoff::Backoff::with_max_delay(
            deps.settings().config.crash_loop_back_off.max_container_restart_period,
        );
        Worker {
            probes: probes::ProbeManager::new(deps.clone(), entry.clone()),
            sync_state: SyncState {
                crash_backoff,
                last_instances: pod_state::read_last_instances(deps.settings(), &entry.uid),
                ..SyncState::default()
            },
            checkpoint: Arc::new(LifecycleStore::open(deps.settings().pod_dir(&entry.uid), entry.checkpoints.clone())),
            deps,
            pods,
            entry,
            lifecycle: Lifecycle::New,
            cleanup: Cleanup::Pending { backoff: FINISH_RETRY },
            preempted: Vec::new(),
            observer: PodRuntimeObserver::default(),
            classified_sandbox: None,
            tasks: Tasks {
                running: JoinSet::new(),
                job: None,
                progress_sender,
                progress,
                is_stopping_sandboxes: false,
                is_resizing: false,
            },
            termination: Termination::default(),
            volumes: VolumeSync::new(),
            reported: LastReported::new(states),
        }
        .restore_checkpoint()
    }

    pub async fn run(mut self) {
        let (deps, phase) = (self.deps.clone(), |status: &Option<PodStatus>| status.as_ref()?.phase.clone());
        let is_new = phase(&self.entry.desired().pod.status).is_none_or(|phase| phase == "Pending");
        let mut seen = is_new.then(std::time::Instant::now);
        loop {
            let next = deps.metrics().time_pod_worker("sync", Box::pin(self.sync())).await;
            if let Some(seen) =
                seen.take_if(|_| phase(&self.reported.status.borrow()).is_some_and(|phase| phase == "Running"))
            {
                deps.metrics().pod_start_durations.observe(seen.elapsed().as_secs_f64());
            }
            let wake_at = match next {
                NextSync::Gone => return,
                NextSync::At(wake_at) => wake_at,
            };
            let retry_at = (!self.entry.checkpoints.flush()).then(|| clock::now() + CHECKPOINT_RETRY);
            self.wait(wake_at.into_iter().chain(retry_at).min()).await;
        }
    }

    async fn wait(&mut self, wake_at: Option<Timestamp>) {
        let pause = wake_at.map(|at| at.duration_since(clock::now()));
        let timer = async {
            match pause {
                Some(pause) if pause.is_positive() => tokio::time::sleep(pause.unsigned_abs()).await,
                Some(_) => {}
                None => std::future::pending().await,
            }
        };
        clock::select! {
            () = self.entry.wait_for_update() => return,
            () = self.entry.wait_for_wake() => {}
            () = timer => {}
            Some(update) = self.tasks.progress.recv() => {
                self.apply_progress(update);
                // A job's last reports and its end come together, and need only one query of the runtime.
                while let Ok(update) = self.tasks.progress.try_recv() {
                    self.apply_progress(update);
                }
                let Some(done) = self.tasks.running.try_join_next() else { return };
                self.apply_result(done);
            }
            Some(done) = self.tasks.running.join_next(), if !self.tasks.running.is_empty() => self.apply_result(done),
        }
        self.observer.invalidate();
    }

    fn apply_progress(&mut self, update: Progress) {
        let now = clock::now();
        if !matches!(update, Progress::Launching(_)) {
            self.observer.invalidate();
        }
        match update {
            Progress::Volumes(volumes) => self.apply_volumes(volumes),
            Progress::Launching(start) => {
                self.reported.back_offs.remove(&start.name);
                self.sync_state.record_start(&start, now);
            }
            // The wake-up makes the container visible to clients now, as its postStart hook may take long.
            Progress::Running => {}
            Progress::Started(name) => self.sync_state.record_started(&name),
            Progress::Failed(name, reason) => self.sync_state.record_failure(&name, reason, now),
            // While a force-deleted pod is stopping, the job is retried instead, because that pod may release the
            // missing resources.
            Progress::Blocked(Some(why))
                if is_rejection(&why.reason) && !self.pods.all().iter().any(|other| other.desired().removed) =>
            {
                self.lifecycle.reject(why)
            }
            Progress::Blocked(object) => self.sync_state.record_job_failure(object, now),
        }
    }

    fn apply_result(&mut self, done: Result<TaskResult, JoinError>) {
        let done = match done {
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            done => done.ok(),
        };
        match done {
            Some(TaskResult::Killed(ContainerKill { id, steps, .. })) => {
                self.sync_state.finished_pre_stop.extend((steps == KillSteps::Hook).then(|| id.clone()));
                self.sync_state.killing.remove(&id);
                self.termination.kills.remove(&id);
            }
            Some(TaskResult::Stopped(ids)) => {
                self.tasks.is_stopping_sandboxes = false;
                self.sync_state.stopped.extend(ids);
            }
            Some(TaskResult::Refreshed(result)) => {
                self.volumes.is_refreshing = false;
                match result {
                    Ok(volumes) => self.apply_volumes(volumes),
                    Err(_) if self.termination.finished.is_cancelled() => {}
                    Err(message) => self.retry_volumes(&[message]),
                }
            }
            Some(TaskResult::Resized(resizes, pod_cgroup, failure)) => {
                self.tasks.is_resizing = failure.is_some();
                if self.tasks.is_resizing {
                    let pause =
                        tokio::time::timeout(resizer::RETRY, self.termination.finished.clone().cancelled_owned());
                    self.tasks.running.spawn(pause.map(|_| TaskResult::ResizeBackoffOver));
                }
                self.sync_state.resize_failure = failure;
                // Downward API files may contain the container's resources.
                if !resizes.is_empty() {
                    self.pods.request_refresh(&self.entry);
                }
                self.sync_state.pod_cgroup = pod_cgroup.or(self.sync_state.pod_cgroup.take());
            }
            Some(TaskResult::ResizeBackoffOver) => self.tasks.is_resizing = false,
            Some(TaskResult::Job) | None => {}
        }
        if self.tasks.job.as_ref().is_some_and(|job| job.task.is_finished()) {
            while let Ok(update) = self.tasks.progress.try_recv() {
                self.apply_progress(update);
            }
            self.tasks.job = None;
            self.sync_state.is_job_running = false;
            self.sync_state.starting.clear();
        }
    }

    async fn sync(&mut self) -> NextSync {
        let runtime = match self.observe().await {
            Ok(runtime) => runtime,
            Err(error) => {
                tracing::warn!(%error, pod = self.entry.uid, "failed to get pod status from the container runtime");
                return NextSync::At(Some(clock::now() + RUNTIME_RETRY));
            }
        };
        self.admit(&runtime).await;
        let now = clock::now();
        let pod = Arc::new(self.pod_for_planning());
        let changed = self.sync_state.record_instances(&pod, &runtime, now);
        if !self.cleanup.is_released() {
            pod_state::save_instances(self.deps.settings(), &self.entry, changed);
        }
        // A job or refresh in progress may have read the old objects, so the refresh request stays until it has
        // finished.
        let needs_refresh = !self.volumes.is_refreshing
            && !self.sync_state.is_job_running
            && self.pods.take_refresh_request(&self.entry.uid);
        if needs_refresh {
            // The object that the last job was missing may exist now.
            self.sync_state.retry_at = None;
        }
        let stage = self.advance_lifecycle(&pod, &runtime, now);
        let pod =
            admission::apply_resize(&*self.deps, &self.pods, &self.entry, pod, &mut self.sync_state.pending_resize);
        self.sync_state.record_specs(&pod);
        self.mark_pending_post_starts(&runtime);
        let probes = self.entry.probes.lock().clone();
        let input = PlanInput {
            pod: &pod,
            stage: &stage,
            runtime: &runtime,
            sync_state: &self.sync_state,
            probes: &probes,
            now,
        };
        let mut plan = podsync::plan_pod_actions(&input);
        let mut status = match self.lifecycle.rejection() {
            Some(why) => podsync::admit::rejected_status(&pod, why, now),
            None => podsync::status(&input, &plan, &self.deps.host_ips(), self.observer.runtime_name()),
        };
        device_manager::add_device_health(self.deps.settings(), self.deps.plugins(), &pod, &mut status);
        podsync::resize::hide_inherited_limits(&self.entry.desired().pod, &mut status);
        self.observer.resolve_recursive_mounts(&mut status);
        self.report_transitions(&pod, &runtime, &status, &plan);
        self.entry.set_sync_result(SyncResult { runtime: runtime.clone(), status: Some(status.clone()) });
        self.publish(&self.status_to_publish(&status));
        self.probes.sync(&pod, &runtime, &self.sync_state.starting, !plan.stops_pod);
        self.execute_plan(&pod, &stage, &runtime, &mut plan).await;
        if plan.finished && self.tasks.running.is_empty() {
            return self.clean_up_pod(&pod, &runtime, &status).await;
        }
        // Volumes are still refreshed during a grace period, which can outlast a token. A removed pod gets no new
        // tokens.
        if !matches!(stage, PodLifecycle::Run) && (!runtime.any_running() || self.entry.desired().removed) {
            return NextSync::At(plan.wake_at);
        }
        self.volumes.refresher.start(self.deps.clone(), &self.entry, needs_refresh);
        self.refresh_volumes(&pod, &runtime, needs_refresh, now);
        NextSync::At([plan.wake_at, self.refresh_at()].into_iter().flatten().min())
    }

    async fn admit(&mut self, runtime: &PodRuntime) {
        if matches!(self.lifecycle, Lifecycle::New) {
            match admission::admit_pod(&*self.deps, &self.pods, &self.entry.allocated_pod(), runtime).await {
                Ok(preempted) => (self.lifecycle, self.preempted) = (Lifecycle::Admitted, preempted),
                Err(why) => self.lifecycle.reject(why),
            }
        }
        self.preempted.retain(|other| other.blocks_preemptor(&self.entry));
    }

    async fn execute_plan(&mut self, pod: &Arc<Pod>, stage: &PodLifecycle, runtime: &PodRuntime, plan: &mut Plan) {
        match stage {
            PodLifecycle::Terminate { .. } => self.termination.started.cancel(),
            PodLifecycle::Run => self.termination.grace_seconds = plan.stops_pod.then(|| spec::grace_period(pod)),
        }
        self.cancel_obsolete_work(pod, runtime, plan);
        for (name, reason) in plan.backed_off.drain(..) {
            self.report_back_off(pod, &name, &reason);
        }
        self.sync_state.record_kills(plan, runtime, clock::now());
        self.sync_state.record_displaced(std::mem::take(&mut plan.displaced), runtime);
        self.save_checkpoint(pod, runtime, plan);
        if let Some(id) = plan.lost_sandbox.take() {
            self.report_lost_sandbox(pod, id);
        }
        let ip = pod.status.as_ref().and_then(|s| s.pod_ip.clone());
        for kill in self.unfinished_kills(runtime).into_iter().chain(plan.kills.drain(..)) {
            self.kill(pod, kill, ip.clone());
        }
        if !plan.resizes_pod_cgroup && plan.resizes.is_empty() {
            self.sync_state.resize_failure = None;
        } else if !self.tasks.is_resizing {
            self.tasks.is_resizing = true;
            self.update_qos_cgroups(pod);
            let (deps, pod, resizes) = (self.deps.clone(), pod.clone(), std::mem::take(&mut plan.resizes));
            self.tasks.running.spawn(async move {
                let (resizes, pod_cgroup, failure) = resizer::run(&*deps, &pod, resizes).await;
                TaskResult::Resized(resizes, pod_cgroup, failure)
            });
        }
        if !plan.stop_sandboxes.is_empty() && !self.tasks.is_stopping_sandboxes {
            self.stop_sandboxes(std::mem::take(&mut plan.stop_sandboxes));
        }
        if !plan.remove_containers.is_empty() || !plan.remove_sandboxes.is_empty() {
            self.observer.invalidate();
            collect_garbage(self.deps.settings(), self.deps.cri(), pod, runtime, plan).await;
        }
        if !plan.stops_pod && !self.sync_state.is_job_running {
            self.resume_post_start(pod, runtime);
        }
        if let Some(job) = plan.job.take().filter(|_| self.preempted.is_empty() && !self.sync_state.is_job_running) {
            self.start(pod, runtime, job);
        }
    }

    fn new_starter(&self, pod: &Arc<Pod>, runtime: &PodRuntime, job: StartJob) -> PodStarter {
        let current = runtime.current_sandbox(spec::host_network(pod));
        let ips = |s: &podsync::Sandbox| if spec::host_network(pod) { self.deps.host_ips() } else { s.ips.clone() };
        let sandbox = current.map(|s| (s.id.clone(), ips(s), s.attempt));
        let mut instances = BTreeMap::new();
        for container in &runtime.containers {
            instances.entry(container.name.clone()).or_insert_with(|| container.id.clone());
        }
        let (deps, progress) = (self.deps.clone(), self.tasks.progress_sender.clone());
        let (volumes, cancel) = (self.entry.volumes.lock().clone(), self.termination.started.clone());
        PodStarter { deps, pod: pod.clone(), job, sandbox, volumes, instances, progress, cancel }
    }

    fn start(&mut self, pod: &Arc<Pod>, runtime: &PodRuntime, job: StartJob) {
        if job.create_sandbox.is_some() {
            self.sync_state.pod_cgroup = Some(PodCgroup::of(pod));
            self.update_qos_cgroups(pod);
        }
        let (deps, starter) = (self.deps.clone(), self.new_starter(pod, runtime, job));
        self.sync_state.is_job_running = true;
        let obsolete = self.termination.started.child_token();
        let work = Box::pin(starter.run(obsolete.clone(), self.checkpoint.clone(), self.pods.clone()));
        let traced = pod.clone();
        let task = self.tasks.running.spawn(async move {
            deps.metrics().time_pod_worker("create", spans::in_pod_span("syncPod", &traced, work)).await;
            TaskResult::Job
        });
        self.tasks.job = Some(RunningJob { task, pod: pod.clone(), obsolete });
    }

    fn update_qos_cgroups(&self, pod: &Pod) {
        if podsync::qos::class(pod) == podsync::qos::Qos::Burstable || self.deps.cgroups().memory_qos().is_some() {
            self.deps.cgroups().set_burstable_shares(&self.pods.admitted_specs());
        }
    }

    fn stop_sandboxes(&mut self, ids: Vec<String>) {
        self.tasks.is_stopping_sandboxes = true;
        let deps = self.deps.clone();
        self.tasks.running.spawn(async move {
            let mut stopped = Vec::new();
            for id in ids {
                let result = deps.cri().stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id: id.clone() }).await;
                match result {
                    Err(error) if !error.is_not_found() => {
                        tracing::warn!(%error, sandbox = id, "failed to stop pod sandbox");
                        tokio::time::sleep(RUNTIME_RETRY).await;
                    }
                    _ => stopped.push(id),
                }
            }
            TaskResult::Stopped(stopped)
        });
    }
}

enum NextSync {
    At(Option<Timestamp>),
    Gone,
}
