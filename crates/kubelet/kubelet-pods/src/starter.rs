//! Runs one start job of a pod: volumes, devices, cgroup, sandbox, then its containers one after another.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::recorder::Type;
use cri::v1::{
    ContainerFilter, ContainerState, CreateContainerRequest, ListContainersRequest, PodSandboxConfig,
    RunPodSandboxRequest, StartContainerRequest, StatusRequest,
};
use daemon::CancellationToken;
use futures::FutureExt as _;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::api::node::v1::RuntimeClass;
use kubelet_common::checkpoint::{self, Checkpoint};
use kubelet_common::interrupt::{self, interruptible};
use kubelet_common::{dependencies, metrics};
use kubelet_devices::{allocation, cpu_manager};
use kubelet_runtime::conditions::not_ready_reasons;
use kubelet_runtime::isolation::{Isolation, IsolationDeps};
use kubelet_runtime::{dns, images, log_links, logs, sandbox};
use kubelet_volumes::csi;
use kubelet_volumes::volume::Volumes;
use kubelet_volumes::volume_manager::{self, VolumeDeps};
use podsync::{ContainerStart, Reason, StartJob, labels, pod as spec};
use tokio::sync::mpsc;

use crate::container::config::{self, ContainerDeps};
use crate::killer::{self, GracePeriod, KillerDeps};
use crate::lifecycle_checkpoint::LifecycleStore;
use crate::manager::Pods;
use crate::runtime_status::sandbox_ips;
use crate::{clock, hooks, sandbox_gate};

dependencies! {
    /// Dependencies of [`PodStarter`].
    pub trait StarterDeps: ContainerDeps + IsolationDeps + KillerDeps + VolumeDeps {}
}

/// How long a terminating pod waits for volume setup in progress, which is long enough for a driver call to return.
const MOUNT_DRAIN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(130);

/// How often a pod checks whether its predecessor has stopped.
const PREDECESSOR_CHECK_INTERVAL: std::time::Duration = std::time::Duration::from_millis(500);

/// The reason of a pod that fails because the node cannot attach another volume.
const ATTACHMENT_LIMIT_EXCEEDED: &str = "VolumeAttachmentLimitExceeded";

const CHECKPOINT_NAME: &str = "class";

/// The handler of the pod's RuntimeClass. It is checkpointed so that container restarts need no API server. The pod
/// therefore keeps its handler if the class is deleted.
#[derive(serde::Deserialize, serde::Serialize)]
struct RuntimeHandler(String);

impl Checkpoint for RuntimeHandler {
    const FOLDER: &str = "runtime";
}

/// A progress report from a running job to its worker.
#[derive(Debug)]
pub enum Progress {
    Volumes(Volumes),
    Launching(ContainerStart),
    /// The container is running, and its postStart hook is next.
    Running,
    /// The container is running, and its postStart hook has finished.
    Started(String),
    Failed(String, Reason),
    /// The job failed before it tried any container. Holds the waiting reason to show for them, if any.
    Blocked(Option<Reason>),
}

pub struct PodStarter {
    pub deps: Arc<dyn StarterDeps>,
    pub pod: Arc<Pod>,
    pub job: StartJob,
    /// The ID, IP addresses and attempt number of the current sandbox, unless the job creates one.
    pub sandbox: Option<(String, Vec<String>, u32)>,
    /// The pod's volumes as they were set up last.
    pub volumes: Option<Volumes>,
    /// The newest instance of each container, by name.
    pub instances: BTreeMap<String, String>,
    pub progress: mpsc::Sender<Progress>,
    /// Cancelled when the pod terminates, after which no new step begins. A runtime call in progress is not aborted,
    /// because the runtime would complete it anyway without the kubelet knowing.
    pub cancel: CancellationToken,
}

impl PodStarter {
    /// Runs the job. Abandons image pulls, volume waits and further steps once `obsolete` is cancelled. `obsolete` must
    /// be a child token of `cancel`, which also terminates postStart hooks. No sandbox is created while one of `pods`
    /// has a sandbox that the API has lost.
    pub(crate) async fn run(self, obsolete: CancellationToken, lifecycle: Arc<LifecycleStore>, pods: Arc<Pods>) {
        interrupt::scope(obsolete, self.run_steps(&lifecycle, &pods)).await;
    }

    /// Runs the postStart hook of a running container again, in place of the job.
    pub(crate) async fn resume_post_start(&self, instance: &podsync::Container, lifecycle: &LifecycleStore) {
        let container = spec::container(&self.pod, &instance.name).unwrap_or_default();
        tracing::info!(pod = spec::full_name(&self.pod), container = instance.name, "resuming postStart hook");
        let ip = self.sandbox.as_ref().and_then(|(_, ips, _)| ips.first()).map(String::as_str);
        let began_at = instance.started_at().unwrap_or_else(clock::now);
        match self.post_start(&container, &instance.id, ip, began_at, lifecycle).await {
            Ok(()) => self.report(Progress::Started(instance.name.clone())).await,
            Err(reason) if reason == cancelled() => {}
            Err(reason) => self.report(Progress::Failed(instance.name.clone(), reason)).await,
        }
    }

    /// Runs the container's postStart hook, and stops the container if the hook fails.
    async fn post_start(
        &self,
        container: &Container,
        id: &str,
        ip: Option<&str>,
        began_at: Timestamp,
        lifecycle: &LifecycleStore,
    ) -> Result<(), Reason> {
        let (deps, pod, name) = (&*self.deps, &self.pod, &container.name);
        let handler = container.lifecycle.as_ref().and_then(|hooks| hooks.post_start.as_ref());
        let outcome = match handler.map(|handler| hooks::handler_to_resume(handler, began_at)) {
            None => Ok(()),
            Some(handler) => clock::select! {
                outcome = hooks::run(deps, pod, container, id, ip, &handler, std::time::Duration::ZERO) => outcome,
                () = self.cancel.cancelled() => return Err(cancelled()),
            },
        };
        let Err(error) = outcome else {
            lifecycle.update(|saved| saved.post_starts.retain(|_, pending| pending != id));
            return Ok(());
        };
        let message = format!("PostStartHook failed: {error}");
        deps.events().log_failure(pod, name, "FailedPostStartHook", &message);
        // The Event omits the hook's output, which can contain secrets.
        deps.events().container(pod, name, Type::Warning, "FailedPostStartHook", "PostStartHook failed");
        let kill = podsync::ContainerKill {
            id: id.to_owned(),
            name: name.clone(),
            message: "FailedPostStartHook".into(),
            grace_seconds: spec::grace_period(pod),
            steps: podsync::KillSteps::HookAndSignal,
        };
        // The worker completes a stop that it has begun, or that fails here.
        if !lifecycle.get().stops.contains_key(id) {
            let grace = GracePeriod::start(kill.grace_seconds);
            let _ = Box::pin(killer::run(deps, pod, &kill, ip, &grace, lifecycle)).await;
        }
        Err(Reason::new("PostStartHookError", message))
    }

    /// Waits until no other pod with this name runs, because it would write to the same PVCs. A forced deletion or a
    /// store restore replaces a pod before its containers have stopped.
    async fn await_predecessor(&self) {
        let name = [(labels::POD_NAMESPACE, spec::namespace(&self.pod)), (labels::POD_NAME, spec::name(&self.pod))];
        let label_selector = name.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let request = ListContainersRequest { filter: Some(ContainerFilter { label_selector, ..Default::default() }) };
        let is_predecessor = |found: &cri::v1::Container| {
            matches!(found.state(), ContainerState::ContainerRunning | ContainerState::ContainerUnknown)
                && found.labels.get(labels::POD_UID) != self.pod.metadata.uid.as_ref()
        };
        let mut is_logged = false;
        loop {
            match self.deps.cri().list_containers(request.clone()).await {
                Ok(list) if !list.containers.iter().any(is_predecessor) => return,
                Ok(_) if !std::mem::replace(&mut is_logged, true) => {
                    tracing::info!(
                        pod = spec::full_name(&self.pod),
                        "waiting for an earlier pod with this name to stop"
                    );
                }
                _ => {}
            }
            tokio::time::sleep(PREDECESSOR_CHECK_INTERVAL).await;
        }
    }

    async fn run_steps(&self, lifecycle: &LifecycleStore, pods: &Pods) {
        let must_wait = self.job.create_sandbox.is_some() && is_stateful(&self.pod);
        if must_wait && interruptible(self.await_predecessor()).await.is_err() {
            return;
        }
        let known_ips = self.sandbox.as_ref().map(|(_, ips, _)| ips.clone()).unwrap_or_default();
        let before = config::downward_values(&*self.deps, &known_ips);
        let volumes = clock::select! {
            volumes = volume_manager::setup(&*self.deps, &self.pod, &before, self.volumes.as_ref()) => volumes,
            () = self.cancel.cancelled().then(|()| tokio::time::sleep(MOUNT_DRAIN_TIMEOUT)) => return,
        };
        let (outcome, waiting_reason) = match volumes {
            _ if is_obsolete() => return,
            Ok(volumes) => {
                let outcome = self.start_sandbox_and_containers(volumes, lifecycle, pods).await;
                let host_users = self.pod.spec.as_ref().and_then(|spec| spec.host_users);
                if self.job.create_sandbox.is_some() && host_users == Some(false) {
                    metrics::user_namespaced_pod_started(outcome == Ok(0));
                }
                (outcome, None)
            }
            Err(error) if error.message.ends_with(csi::ATTACHMENT_LIMIT) && self.job.create_sandbox.is_some() => {
                (Err((ATTACHMENT_LIMIT_EXCEEDED, error.message)), None)
            }
            Err(error) => (Err(("FailedMount", error.message)), error.image_pull_failure),
        };
        if let Err((reason, message)) = outcome
            && !is_obsolete()
        {
            self.deps.events().pod(&self.pod, Type::Warning, reason, &message);
            let rejection = is_rejection(reason).then(|| Reason::new(reason, message));
            self.report(Progress::Blocked(rejection.or(waiting_reason))).await;
        }
    }

    async fn report(&self, update: Progress) {
        // The result is ignored, because the worker that receives the update outlives its job.
        let _ = self.progress.send(update).await;
    }

    /// Returns the number of containers that failed to start.
    async fn start_sandbox_and_containers(
        &self,
        mut volumes: Volumes,
        lifecycle: &LifecycleStore,
        pods: &Pods,
    ) -> Result<usize, (&'static str, String)> {
        Box::pin(allocation::prepare(&*self.deps, &self.pod, self.job.create_sandbox.is_some())).await?;
        self.create_cgroup().await.map_err(|e| ("FailedCreatePodContainer", format!("{e:#}")))?;
        let failed = |why: String| ("FailedCreatePodSandBox", format!("Failed to create pod sandbox: {why}"));
        let isolation = self.isolation().await.map_err(failed)?;
        let (id, ips, attempt) = match (&self.sandbox, self.job.create_sandbox) {
            (Some(known), None) => known.clone(),
            (_, _) if is_obsolete() => return Ok(0),
            (_, attempt) => {
                self.check_network().await.map_err(|why| ("NetworkNotReady", why))?;
                sandbox::check_hostname(self.deps.settings(), &self.pod).map_err(failed)?;
                let handler = self.runtime_handler().await.map_err(failed)?;
                if let Some(api) = self.deps.api() {
                    let node = &self.deps.settings().node_name;
                    let checked =
                        interruptible(sandbox_gate::check_sandbox_allowed(api, self.deps.cri(), node, pods, &self.pod))
                            .await;
                    checked.and_then(|outcome| outcome).map_err(failed)?;
                }
                let created = self.create_sandbox(attempt.unwrap_or(0), handler.clone(), &isolation).await;
                let created = created.map_err(|e| failed(e.to_string()))?;
                if !handler.is_empty() {
                    // The handler is recorded only once it has worked, because a RuntimeClass with a wrong one may be
                    // recreated.
                    let dir = self.deps.settings().pod_dir(spec::uid(&self.pod));
                    checkpoint::write_unsynced(&dir, CHECKPOINT_NAME, &RuntimeHandler(handler)).map_err(failed)?;
                }
                // Downward API files that contain the pod's IP address can be written only now.
                let downward = config::downward_values(&*self.deps, &created.1);
                let refreshed = volume_manager::setup(&*self.deps, &self.pod, &downward, Some(&volumes)).await;
                volumes = refreshed.map_err(|error| ("FailedMount", error.message))?;
                created
            }
        };
        self.report(Progress::Volumes(volumes.clone())).await;
        let mut sandbox = sandbox::config(&*self.deps, &self.pod, attempt);
        isolation.apply_to_sandbox(&mut sandbox);
        let mut failures = 0;
        for start in &self.job.start {
            if is_obsolete() {
                break;
            }
            let Some(container) = spec::container(&self.pod, &start.name) else { continue };
            let start = &self.with_restart_count_from_logs(start);
            self.report(Progress::Launching(start.clone())).await;
            let launch = ContainerLaunch {
                starter: self,
                container: &container,
                start,
                volumes: &volumes,
                ips: &ips,
                isolation: &isolation,
                lifecycle,
            };
            match launch.run(&id, &sandbox).await {
                Ok(()) => self.report(Progress::Started(start.name.clone())).await,
                Err(reason) if reason == cancelled() => break,
                Err(reason) => {
                    failures += 1;
                    self.report(Progress::Failed(start.name.clone(), reason)).await;
                }
            }
        }
        Ok(failures)
    }

    /// Raises a static pod's restart count above that of its existing log files, so that they are not appended to. It
    /// has no API status that would record instances which the runtime has lost.
    fn with_restart_count_from_logs(&self, start: &ContainerStart) -> ContainerStart {
        let logs = sandbox::log_dir(self.deps.settings(), &self.pod).join(&start.name);
        let logged = if spec::is_static(&self.pod) { logs::instance_count(&logs) } else { 0 };
        ContainerStart { restart_count: start.restart_count.max(logged), ..start.clone() }
    }

    /// Fails if the runtime's network is not ready. containerd 1.6 would otherwise leave a partial sandbox, which it
    /// cannot stop until there is a network.
    async fn check_network(&self) -> Result<(), String> {
        if spec::host_network(&self.pod) {
            return Ok(());
        }
        let status =
            self.deps.cri().status(StatusRequest { verbose: false }).await.ok().and_then(|answer| answer.status);
        let mut conditions = status.map(|status| status.conditions).unwrap_or_default();
        conditions.retain(|condition| condition.r#type == "NetworkReady");
        let error = not_ready_reasons(&conditions).pop();
        error.map_or(Ok(()), |why| Err(format!("network is not ready: {why}")))
    }

    /// Creates the pod's cgroup. If the sandbox already runs, the cgroup exists, and a failure to apply its limits is
    /// left to the resizer so that it does not block container restarts.
    async fn create_cgroup(&self) -> anyhow::Result<()> {
        self.deps.cgroups().sync_qos_cgroups().await?;
        let created = self.deps.cgroups().create_pod(&self.pod).await;
        if self.sandbox.is_some() && self.job.create_sandbox.is_none() { Ok(()) } else { created }
    }

    async fn isolation(&self) -> Result<Isolation, String> {
        if !Isolation::is_requested(&self.pod) {
            return Ok(Isolation::default());
        }
        Isolation::new(&*self.deps, &self.pod, &self.runtime_handler().await?).await
    }

    /// Returns the handler of the pod's RuntimeClass, or an empty string for the runtime's default.
    async fn runtime_handler(&self) -> Result<String, String> {
        let name = self.pod.spec.as_ref().and_then(|s| s.runtime_class_name.as_deref()).unwrap_or_default();
        if name.is_empty() {
            return Ok(String::new());
        }
        let dir = self.deps.settings().pod_dir(spec::uid(&self.pod));
        if let Some(RuntimeHandler(known)) = checkpoint::read(&dir, CHECKPOINT_NAME) {
            return Ok(known);
        }
        let unknown = |why: &str| format!("failed to get runtime handler for pod: RuntimeClass {name:?}: {why}");
        let client =
            self.deps.api().cloned().ok_or_else(|| unknown("the kubelet runs in standalone mode (no --kubeconfig)"))?;
        let class = kube::Api::<RuntimeClass>::all(client).get(name).await;
        class.map(|class| class.handler).map_err(|error| match error {
            kube::Error::Api(status) => unknown(&status.message),
            error => unknown(&error.to_string()),
        })
    }

    fn report_dns_warnings(&self) {
        for warning in sandbox::dns_config(self.deps.settings(), &self.pod).1 {
            self.deps.events().pod(&self.pod, Type::Warning, "DNSConfigForming", &warning);
        }
        if let Some(text) = dns::missing_cluster_dns_warning(&self.pod, &self.deps.settings().config) {
            self.deps.events().record_for_node(
                &self.deps.settings().node_name,
                Type::Warning,
                "MissingClusterDNS",
                text,
            );
            let text = format!("pod: {:?}. {text}", spec::full_name(&self.pod));
            self.deps.events().pod(&self.pod, Type::Warning, "MissingClusterDNS", &text);
        }
    }

    async fn create_sandbox(
        &self,
        attempt: u32,
        handler: String,
        isolation: &Isolation,
    ) -> cri::Result<(String, Vec<String>, u32)> {
        let dir = sandbox::log_dir(self.deps.settings(), &self.pod);
        if let Err(error) = std::fs::create_dir_all(&dir) {
            tracing::warn!(%error, dir = %dir.display(), "failed to create pod log directory");
        }
        self.report_dns_warnings();
        let mut config = sandbox::config(&*self.deps, &self.pod, attempt);
        isolation.apply_to_sandbox(&mut config);
        let request = RunPodSandboxRequest { config: Some(config), runtime_handler: handler };
        let id = self.deps.cri().run_pod_sandbox(request).await?.pod_sandbox_id;
        let mut ips = sandbox_ips(self.deps.cri(), &id).await?;
        if spec::host_network(&self.pod) {
            ips = self.deps.host_ips();
        }
        Ok((id, ips, attempt))
    }
}

/// Whether a job that is blocked for this reason fails its pod, as a rejection at admission does.
pub(crate) fn is_rejection(reason: &str) -> bool {
    reason == ATTACHMENT_LIMIT_EXCEEDED || allocation::is_rejection(reason)
}

/// Whether the pod has a PVC or belongs to a StatefulSet.
fn is_stateful(pod: &Pod) -> bool {
    kubelet_volumes::volume::list(pod).iter().any(|volume| volume.persistent_volume_claim.is_some())
        || pod.metadata.owner_references.iter().flatten().any(|owner| owner.kind == "StatefulSet")
}

/// The outcome of a container start that was abandoned.
fn cancelled() -> Reason {
    Reason::new("ContainerCreating", "")
}

fn is_obsolete() -> bool {
    interrupt::token().is_cancelled()
}

struct ContainerLaunch<'a> {
    starter: &'a PodStarter,
    container: &'a Container,
    start: &'a ContainerStart,
    volumes: &'a Volumes,
    ips: &'a [String],
    isolation: &'a Isolation,
    lifecycle: &'a LifecycleStore,
}

impl ContainerLaunch<'_> {
    async fn run(&self, sandbox_id: &str, sandbox: &PodSandboxConfig) -> Result<(), Reason> {
        let (deps, pod) = (&*self.starter.deps, &self.starter.pod);
        let request = images::ImageRequest {
            pod,
            container: Some(&self.container.name),
            image: self.container.image.as_deref().unwrap_or_default(),
            policy: self.container.image_pull_policy.as_deref(),
        };
        let image = interruptible(deps.images().ensure(&request, sandbox)).await.map_err(|_| cancelled())??;
        let target_id = self.target_id().map_err(|message| self.fail("CreateContainerConfigError", message))?;
        let request = config::ContainerRequest {
            pod,
            target_id,
            container: self.container,
            restart_count: self.start.restart_count,
            image: &image,
            volumes: self.volumes,
            pod_ips: self.ips,
        };
        let config = config::build(deps, &request).await;
        interrupt::check_cancelled().map_err(|_| cancelled())?;
        let config = config
            .and_then(|mut config| self.isolation.apply_to_container(self.container, &mut config).map(|()| config));
        let mut config = config.map_err(|message| self.fail("CreateContainerConfigError", message))?;
        config.annotations.extend(self.start.round.map(|at| (labels::RESTART_ALL_TIME.into(), at.to_string())));
        let logs = sandbox::log_dir(deps.settings(), pod).join(&self.container.name);
        std::fs::create_dir_all(&logs).map_err(|e| self.fail("CreateContainerError", e.to_string()))?;
        let request = CreateContainerRequest {
            pod_sandbox_id: sandbox_id.to_owned(),
            config: Some(config),
            sandbox_config: Some(sandbox.clone()),
        };
        let created = deps.cri().create_container(request).await;
        let id = created.map_err(|e| self.fail("CreateContainerError", e.message()))?.container_id;
        self.event(Type::Normal, "Created", &format!("Created container: {}", self.container.name));
        let has_hook = self.container.lifecycle.as_ref().is_some_and(|hooks| hooks.post_start.is_some());
        if has_hook {
            self.lifecycle.update(|saved| saved.post_starts.insert(self.container.name.clone(), id.clone()));
        }
        let started = deps.cri().start_container(StartContainerRequest { container_id: id.clone() }).await;
        started.map_err(|e| {
            self.fail("RunContainerError", podsync::expand::redact_exec_error(self.container, &e.message()))
        })?;
        log_links::ensure(deps.settings(), pod, &self.container.name, &id, self.start.restart_count);
        self.event(Type::Normal, "Started", &format!("Started container {}", self.container.name));
        if has_hook {
            self.starter.report(Progress::Running).await;
        }
        // Another pod may have been given exclusive CPUs while this container was being created.
        Box::pin(cpu_manager::reconcile(deps)).await;
        let ip = self.ips.first().map(String::as_str);
        self.starter.post_start(self.container, &id, ip, clock::now(), self.lifecycle).await
    }

    fn target_id(&self) -> Result<Option<&str>, String> {
        let Some(name) = spec::target_container(&self.starter.pod, &self.container.name) else { return Ok(None) };
        let id = self.starter.instances.get(name);
        id.map(|id| Some(id.as_str())).ok_or_else(|| format!("unable to find target container {name}"))
    }

    fn event(&self, kind: Type, reason: &str, message: &str) {
        self.starter.deps.events().container(&self.starter.pod, &self.container.name, kind, reason, message);
    }

    fn fail(&self, reason: &str, message: String) -> Reason {
        self.event(Type::Warning, "Failed", &format!("Error: {message}"));
        Reason::new(reason, message)
    }
}
