//! Stops one container: preStop hook, stop signal, and the kill when its grace period is over.

use std::time::Duration;

use client::recorder::Type;
use cri::v1::{ContainerState, ContainerStatusRequest};
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::dependencies;
use kubelet_common::deps::HasSettings;
use kubelet_config::settings::Settings;
use kubelet_runtime::disk_reserve;
use podsync::Kill;
use podsync::plan::Part;
use tokio::time::Instant;

use crate::hooks::{self, HookDeps};

dependencies! {
    /// Dependencies of container termination.
    pub trait KillerDeps: HookDeps + HasSettings {}
}

/// Every container gets this long between its stop signal and the kill, whatever a hook used up.
const MINIMUM_GRACE_SECONDS: i64 = 2;
/// A runtime whose disk is full says that it has stopped a container, but cannot note that: it would be asked again at once.
const UNNOTED_PAUSE: Duration = Duration::from_secs(5);

pub async fn run(deps: &dyn KillerDeps, pod: &Pod, kill: &Kill, pod_ip: Option<&str>) -> cri::Result<()> {
    if kill.part != Part::Hook {
        deps.events().container(pod, &kill.name, Type::Normal, "Killing", &kill.message);
    }
    let began = Instant::now();
    if kill.grace_seconds > 0 && kill.part != Part::Signal {
        pre_stop(deps, pod, kill, pod_ip).await;
    }
    if kill.part == Part::Hook {
        return Ok(());
    }
    let used = i64::try_from(began.elapsed().as_secs()).unwrap_or(i64::MAX);
    let left = kill.grace_seconds.saturating_sub(used).max(MINIMUM_GRACE_SECONDS);
    match stop(deps.settings(), deps.cri(), &kill.id, left).await {
        Err(error) if error.is_not_found() => Ok(()),
        Ok(()) if seems_to_run(deps.cri(), &kill.id).await => {
            tracing::warn!(
                container = kill.id,
                "container runtime reports a stopped container as running; its disk may be full"
            );
            disk_reserve::release_if_full(&deps.settings().root_dir);
            tokio::time::sleep(UNNOTED_PAUSE).await;
            Ok(())
        }
        other => other,
    }
}

/// A runtime whose disk is full may also wait for its own note, long after the kill.
async fn stop(settings: &Settings, cri: &cri::Client, id: &str, grace_seconds: i64) -> cri::Result<()> {
    let mut stopping = std::pin::pin!(cri.stop_container(id, grace_seconds));
    let overdue = Duration::from_secs(grace_seconds.unsigned_abs().saturating_add(1));
    let in_time = tokio::time::timeout(overdue, &mut stopping).await;
    if !matches!(in_time, Ok(Ok(()))) {
        disk_reserve::release_if_full(&settings.root_dir);
    }
    match in_time {
        Ok(answer) => answer,
        Err(_) => stopping.await,
    }
}

async fn seems_to_run(cri: &cri::Client, id: &str) -> bool {
    let asked = cri.container_status(ContainerStatusRequest { container_id: id.to_owned(), verbose: false }).await;
    asked.ok().and_then(|answer| answer.status).is_some_and(|status| status.state() == ContainerState::ContainerRunning)
}

async fn pre_stop(deps: &dyn KillerDeps, pod: &Pod, kill: &Kill, pod_ip: Option<&str>) {
    let Some(container) = podsync::pod::container(pod, &kill.name) else { return };
    let Some(handler) = container.lifecycle.as_ref().and_then(|l| l.pre_stop.as_ref()) else { return };
    let limit = Duration::from_secs(kill.grace_seconds.unsigned_abs());
    let hook = hooks::run(deps, pod, &container, &kill.id, pod_ip, handler, limit);
    let failure = match tokio::time::timeout(limit, hook).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error,
        Err(_) => "context deadline exceeded".into(),
    };
    tracing::error!(pod = podsync::pod::full_name(pod), container = kill.name, failure, "PreStopHook failed");
    // Who may read events need not know what a hook says: there may be secrets in it.
    deps.events().container(pod, &kill.name, Type::Warning, "FailedPreStopHook", "PreStopHook failed");
}
