//! The pod lifecycle event generator (PLEG). It wakes pod workers on runtime events, and relists periodically to catch
//! missed ones. Without an event stream it relists more often.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cri::events::{Event, EventSource};
use cri::v1::{
    ContainerState, ContainerStatusRequest, ListContainersRequest, ListPodSandboxRequest, PodSandboxState,
    PodSandboxStatusRequest,
};
use daemon::clock::SteadyClock;
use daemon::health::Health;
use futures::StreamExt;
use kubelet_common::dependencies;
use kubelet_common::deps::HasMetrics;
use kubelet_common::metrics::Metrics;
use kubelet_devices::cpu_manager;
use kubelet_volumes::{csi, pvc};
use podsync::{PodRuntime, State};
use tokio::sync::watch;

use crate::clock;
use crate::housekeeping::{self, HousekeepingDeps};
use crate::log_rotation;
use crate::manager::Pods;

dependencies! {
    /// Dependencies of the pod lifecycle event generator and its periodic tasks.
    pub trait PlegDeps: HousekeepingDeps + HasMetrics {}
}

const RELIST_INTERVAL: Duration = Duration::from_secs(30);
const RELIST_INTERVAL_WITHOUT_EVENTS: Duration = Duration::from_secs(1);
/// The time without a relist after which the health check fails. A hung runtime delays one relist for less than that.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_millis(500);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// The first delay when polling an exited container. containerd's event arrives before CRI shows the exit.
const EXIT_POLL_FIRST_DELAY: Duration = Duration::from_millis(2);
const EXIT_POLL_ATTEMPTS: u32 = 10;

pub async fn run(deps: Arc<dyn PlegDeps>, pods: Arc<Pods>, health: Health) {
    let (relisted, last_relist) = watch::channel(Instant::now());
    register_health_check(&health, last_relist);
    let streams = watch::Sender::new(0);
    clock::select! {
        () = subscribe_to_events(&deps, &pods, EventSource::Cri, &streams) => {}
        () = subscribe_to_events(&deps, &pods, EventSource::Containerd, &streams) => {}
        () = relist_without_events(deps.cri(), deps.metrics(), &pods, streams.subscribe()) => {}
        () = relist(&deps, &pods, &relisted) => {}
        () = Box::pin(pvc::reclaim(&*deps)) => {}
        () = housekeeping_loop(&*deps, &pods) => {}
        () = unstage_volumes_loop(&*deps) => {}
        () = log_rotation::run(deps.settings(), deps.cri(), &pods) => {}
        () = refresh_after_clock_steps(&pods) => {}
    }
}

/// A step of the clock invalidates ServiceAccount tokens, and the times at which the workers planned to wake.
async fn refresh_after_clock_steps(pods: &Pods) {
    loop {
        SteadyClock::starting_at(clock::now()).stepped(clock::now).await;
        tracing::warn!("the clock was set; refreshing all pods");
        pods.refresh_all();
    }
}

/// Registers the liveness check of the relist loop, under upstream's name `syncloop`.
fn register_health_check(health: &Health, last: watch::Receiver<Instant>) {
    health.add_liveness_check("syncloop", move || {
        let since = last.borrow().elapsed();
        if since < STALL_TIMEOUT {
            Ok(())
        } else {
            Err(format!("sync loop is stalled: pods were last checked {} s ago", since.as_secs()))
        }
    });
}

/// Keeps one event stream subscribed. `streams` counts the open ones. A runtime responds only with its first event but
/// refuses immediately, so a subscription counts as open if it has not failed within [`SUBSCRIBE_TIMEOUT`].
async fn subscribe_to_events(
    deps: &Arc<dyn PlegDeps>,
    pods: &Arc<Pods>,
    source: EventSource,
    streams: &watch::Sender<u8>,
) {
    loop {
        let mut listening = std::pin::pin!(handle_events(deps, pods, source));
        let pause = match tokio::time::timeout(SUBSCRIBE_TIMEOUT, &mut listening).await {
            Ok(pause) => pause,
            Err(_) => {
                streams.send_modify(|open| *open += 1);
                // Workers resync to catch events from before the subscription.
                pods.wake_all();
                let pause = listening.await;
                streams.send_modify(|open| *open -= 1);
                tracing::warn!(?source, "container runtime event stream closed");
                deps.cgroups().invalidate_driver().await;
                pause
            }
        };
        tokio::time::sleep(pause).await;
        if pause == RELIST_INTERVAL {
            // The runtime does not support this stream, and logs an error on every attempt. Retry only after its other
            // stream has closed, because only then can the runtime have been replaced.
            streams.subscribe().wait_for(|open| *open == 0).await.map(drop).unwrap_or_default();
        }
    }
}

/// Handles events until the stream ends. Returns the delay before the next subscription.
async fn handle_events(deps: &Arc<dyn PlegDeps>, pods: &Arc<Pods>, source: EventSource) -> Duration {
    let mut stream = match cri::subscription::subscribe(deps.cri(), source).await {
        Ok(stream) => stream,
        Err(error) => {
            tracing::debug!(%error, ?source, "failed to subscribe to container runtime events");
            return if error.code() == tonic::Code::Unimplemented { RELIST_INTERVAL } else { RECONNECT_DELAY };
        }
    };
    tracing::info!(?source, "subscribed to container runtime events");
    // A runtime with events disabled closes the CRI stream without sending any.
    let mut has_sent_event = source == EventSource::Containerd;
    while let Some(event) = stream.next().await {
        has_sent_event = true;
        tokio::spawn(wake_after_exit(deps.clone(), pods.clone(), event));
    }
    if has_sent_event { RECONNECT_DELAY } else { RELIST_INTERVAL }
}

async fn relist_without_events(cri: &cri::Client, metrics: &Metrics, pods: &Pods, mut streams: watch::Receiver<u8>) {
    while streams.wait_for(|open| *open == 0).await.is_ok() {
        tokio::time::sleep(RELIST_INTERVAL_WITHOUT_EVENTS).await;
        if *streams.borrow() == 0 {
            wake_changed_pods(cri, metrics, pods).await.unwrap_or_default();
        }
    }
}

/// Waits until CRI agrees that the container has ended, then wakes its pod.
async fn wake_after_exit(deps: Arc<dyn PlegDeps>, pods: Arc<Pods>, event: Event) {
    let (Event::Exited { id } | Event::OutOfMemory { id }) = &event;
    if matches!(event, Event::OutOfMemory { .. }) {
        log_oom_kill(&*deps, &pods, id);
    }
    let mut pause = EXIT_POLL_FIRST_DELAY;
    for _ in 0..EXIT_POLL_ATTEMPTS {
        match exit_state(deps.cri(), id).await {
            Some((uid, true)) => return pods.wake(&uid),
            Some((uid, false)) if matches!(event, Event::OutOfMemory { .. }) => return pods.wake(&uid),
            Some(_) => tokio::time::sleep(pause).await,
            // The container was removed.
            None => {
                return pods
                    .all()
                    .iter()
                    .filter(|entry| entry.view().runtime.contains_id(id))
                    .for_each(|entry| entry.wake());
            }
        }
        pause *= 2;
    }
    pods.wake_all();
}

/// Logs an OOM kill from its event, because no status shows one that the container's main process survives.
fn log_oom_kill(deps: &dyn PlegDeps, pods: &Pods, id: &str) {
    for entry in pods.all() {
        if let Some(container) = entry.view().runtime.containers.iter().find(|container| container.id == id) {
            let pod = entry.desired().pod;
            deps.events().log_failure(&pod, &container.name, "OOMKilled", "Container ran out of memory");
        }
    }
}

/// Returns the pod's UID, and whether CRI reports the container or sandbox as exited. A short-lived container can exit
/// while CRI still reports it as created.
async fn exit_state(cri: &cri::Client, id: &str) -> Option<(String, bool)> {
    let request = ContainerStatusRequest { container_id: id.to_owned(), verbose: false };
    if let Ok(answer) = cri.container_status(request).await {
        let status = answer.status?;
        return Some((
            uid_of(&status.labels)?,
            !matches!(status.state(), ContainerState::ContainerRunning | ContainerState::ContainerCreated),
        ));
    }
    let request = PodSandboxStatusRequest { pod_sandbox_id: id.to_owned(), verbose: false };
    let status = cri.pod_sandbox_status(request).await.ok()?.status?;
    Some((uid_of(&status.labels)?, status.state() != PodSandboxState::SandboxReady))
}

/// Wakes the pod workers whose cached sandbox and container states differ from the runtime's.
async fn wake_changed_pods(cri: &cri::Client, metrics: &Metrics, pods: &Pods) -> cri::Result<()> {
    let began = Instant::now();
    let now = snapshot(cri).await;
    metrics.record_relist(began);
    let mut now = now?;
    for entry in pods.all() {
        if now.remove(&entry.uid).unwrap_or_default() != listed_states(&entry.view().runtime) {
            entry.wake();
        }
    }
    Ok(())
}

/// Returns a pod's part of a [`Snapshot`].
fn listed_states(runtime: &PodRuntime) -> Vec<(String, i32)> {
    let sandboxes = runtime.sandboxes.iter().map(|sandbox| {
        let state = if sandbox.ready { PodSandboxState::SandboxReady } else { PodSandboxState::SandboxNotready };
        (sandbox.id.clone(), state.into())
    });
    let containers = runtime.containers.iter().map(|container| {
        let state = match container.state {
            State::Created => ContainerState::ContainerCreated,
            State::Running { .. } => ContainerState::ContainerRunning,
            State::Exited(_) => ContainerState::ContainerExited,
            State::Unknown => ContainerState::ContainerUnknown,
        };
        (container.id.clone(), state.into())
    });
    let mut all = Vec::from_iter(sandboxes.chain(containers));
    all.sort();
    all
}

async fn relist(deps: &Arc<dyn PlegDeps>, pods: &Arc<Pods>, relisted: &watch::Sender<Instant>) {
    loop {
        tokio::time::sleep(RELIST_INTERVAL).await;
        relisted.send_replace(Instant::now());
        if wake_changed_pods(deps.cri(), deps.metrics(), pods).await.is_err() {
            continue;
        }
        cpu_manager::reconcile(&**deps).await;
        deps.cgroups().set_burstable_shares(&pods.admitted_specs());
        if let Err(error) = deps.cgroups().sync_qos_cgroups().await {
            tracing::warn!(error = format!("{error:#}"), "failed to set up pod cgroups");
        }
    }
}

/// Unstaging has its own loop, so that a CSI driver that hangs delays no other cleanup.
async fn unstage_volumes_loop(deps: &dyn PlegDeps) {
    let mut drivers = deps.plugins().changes();
    loop {
        let _ = tokio::time::timeout(RELIST_INTERVAL, drivers.changed()).await;
        Box::pin(csi::retry_unstaging(deps)).await;
    }
}

/// Housekeeping is separate from the relist loop, because it waits for volume and device drivers.
async fn housekeeping_loop(deps: &dyn PlegDeps, pods: &Pods) {
    pods.wait_for_sources().await;
    loop {
        if let Ok(running) = snapshot(deps.cri()).await {
            housekeeping::remove_orphans(deps, pods, running.keys()).await;
        }
        daemon::heap::trim();
        tokio::time::sleep(RELIST_INTERVAL).await;
    }
}

/// The IDs and states of the sandboxes and containers of each pod, by UID.
type Snapshot = BTreeMap<String, Vec<(String, i32)>>;

async fn snapshot(cri: &cri::Client) -> cri::Result<Snapshot> {
    let mut all = Snapshot::new();
    for sandbox in cri.list_pod_sandbox(ListPodSandboxRequest::default()).await?.items {
        if let Some(uid) = uid_of(&sandbox.labels) {
            all.entry(uid).or_default().push((sandbox.id, sandbox.state));
        }
    }
    for container in cri.list_containers(ListContainersRequest::default()).await?.containers {
        if let Some(uid) = uid_of(&container.labels) {
            all.entry(uid).or_default().push((container.id, container.state));
        }
    }
    all.values_mut().for_each(|list| list.sort());
    Ok(all)
}

/// Returns the pod UID in the labels of a sandbox or container.
fn uid_of(labels: &std::collections::HashMap<String, String>) -> Option<String> {
    labels.get(podsync::labels::POD_UID).cloned()
}
