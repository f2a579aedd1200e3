//! Keeps the contents of a running pod's volumes up to date.

use std::sync::Arc;
use std::time::Duration;

use client::recorder::Type;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::interrupt;
use kubelet_volumes::{volume, volume_manager};
use podsync::PodRuntime;

use super::{MAX_BACKOFF, TaskResult, Worker};
use crate::clock;
use crate::container::config;
use crate::volume_refresh::VolumeRefresher;

/// The first delay before a failed refresh is retried. It doubles with each failure.
const REFRESH_RETRY: Duration = Duration::from_secs(5);

pub(super) struct VolumeSync {
    pub refresher: VolumeRefresher,
    pub is_refreshing: bool,
    /// When to retry a failed refresh.
    retry_at: Option<Timestamp>,
    backoff: Duration,
}

impl VolumeSync {
    pub fn new() -> Self {
        Self { refresher: VolumeRefresher::default(), is_refreshing: false, retry_at: None, backoff: REFRESH_RETRY }
    }
}

impl Worker {
    pub(super) fn apply_volumes(&mut self, volumes: volume::Volumes) {
        self.volumes.retry_at = None;
        if volumes.failures.is_empty() {
            self.volumes.backoff = REFRESH_RETRY;
        } else {
            self.retry_volumes(&volumes.failures);
        }
        *self.entry.volumes.lock() = Some(volumes);
    }

    /// Reports failures, and schedules a retry with back-off. A change of a watched object triggers a refresh sooner.
    pub(super) fn retry_volumes(&mut self, failures: &[String]) {
        let pod = self.entry.desired().pod;
        for message in failures {
            self.deps.events().pod(&pod, Type::Warning, "FailedMount", message);
        }
        self.volumes.retry_at = Some(clock::now() + self.volumes.backoff);
        self.volumes.backoff = (self.volumes.backoff * 2).min(MAX_BACKOFF);
    }

    /// Starts a refresh if a referenced object changed, one is due, or the volumes are unknown after a kubelet restart.
    pub(super) fn refresh_volumes(&mut self, pod: &Arc<Pod>, runtime: &PodRuntime, requested: bool, now: Timestamp) {
        // A job that has just started sets up the volumes itself.
        if self.volumes.is_refreshing || self.sync_state.is_job_running {
            return;
        }
        let due = self.refresh_at().is_some_and(|at| at <= now);
        let stale = match *self.entry.volumes.lock() {
            Some(_) => requested || due,
            None => runtime.any_running() && (due || self.volumes.retry_at.is_none()),
        };
        if !stale {
            return;
        }
        self.volumes.is_refreshing = true;
        self.volumes.retry_at = None;
        let (deps, pod, earlier) = (self.deps.clone(), pod.clone(), self.entry.volumes.lock().clone());
        let ips = pod.status.as_ref().and_then(|s| s.pod_ips.clone()).unwrap_or_default();
        let ips: Vec<String> = ips.into_iter().map(|ip| ip.ip).collect();
        self.tasks.running.spawn(interrupt::scope(self.termination.finished.clone(), async move {
            let downward = config::downward_values(&*deps, &ips);
            TaskResult::Refreshed(
                volume_manager::setup(&*deps, &pod, &downward, earlier.as_ref()).await.map_err(|error| error.message),
            )
        }));
    }

    /// Returns when the next refresh is due. `None` during a job or refresh, whose end wakes the worker anyway.
    pub(super) fn refresh_at(&self) -> Option<Timestamp> {
        let next = self.volumes.retry_at.or_else(|| self.entry.volumes.lock().as_ref().and_then(|v| v.refresh_at));
        next.filter(|_| !self.volumes.is_refreshing && !self.sync_state.is_job_running)
    }
}
