//! Releases the resources of a pod that has stopped, and completes its deletion.

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use kubelet_common::spans;
use kubelet_devices::cpu_manager;
use kubelet_volumes::volume_manager;
use podsync::{PodRuntime, pod as spec};

use super::lifecycle::Cleanup;
use super::{FINISH_RETRY, MAX_BACKOFF, NextSync, Worker};
use crate::entry::DesiredPod;
use crate::housekeeping::remove_runtime_state;
use crate::{clock, pod_state, status_manager};

impl Worker {
    /// Releases the resources of a pod whose containers have all stopped. Removes the pod itself only if it is being
    /// deleted.
    pub(super) async fn clean_up_pod(&mut self, pod: &Pod, runtime: &PodRuntime, status: &PodStatus) -> NextSync {
        self.observer.invalidate();
        let desired = self.entry.desired();
        if desired.removed {
            self.pods.start_successor(&self.deps, &self.entry);
        }
        // An evicted pod's containers and logs may be what fills the disk, so they are removed without waiting for
        // drivers.
        let is_evicted = status.reason.as_deref() == Some(podsync::victim::EVICTED);
        let is_cleared = !is_evicted
            || remove_runtime_state(self.deps.settings(), self.deps.cri(), self.deps.cgroups(), pod, runtime).await;
        // The Pod object is kept until all drivers have released it, so that its volumes stay attached and its devices
        // reserved.
        if !self.cleanup.is_released() {
            self.release_resources(pod, status).await;
        }
        self.publish(&self.status_to_publish(status));
        if let Cleanup::Pending { backoff } = self.cleanup {
            self.cleanup = Cleanup::Pending { backoff: (backoff * 2).min(MAX_BACKOFF) };
            return NextSync::At(Some(clock::now() + backoff));
        }
        let deleted = pod.metadata.deletion_timestamp.is_some() || desired.removed;
        let again = NextSync::At(Some(clock::now() + FINISH_RETRY));
        if !deleted {
            return if is_cleared { NextSync::At(None) } else { again };
        }
        // Skip the API call if a new version of this static pod waits to start, because it may be the API server
        // itself. The new version then takes over the mirror pod.
        if self.cleanup == Cleanup::Released && !self.pods.blocks_successor(&self.entry) {
            if let Err(error) = self.delete_from_api(&desired, status).await {
                tracing::warn!(%error, pod = self.entry.uid, "failed to complete pod deletion in the API server");
                return again;
            }
            self.cleanup = Cleanup::Deleted;
        }
        if !remove_runtime_state(self.deps.settings(), self.deps.cri(), self.deps.cgroups(), pod, runtime).await {
            return again;
        }
        pod_state::remove_checkpoints(self.deps.settings(), &self.entry.uid);
        self.pods.forget(&self.deps, &self.entry.uid);
        NextSync::Gone
    }

    async fn release_resources(&mut self, pod: &Pod, status: &PodStatus) {
        self.volumes.refresher.stop().await;
        self.entry.checkpoints.flush();
        // Later retries would recreate the directory that is removed here.
        self.entry.checkpoints.clear();
        match spans::in_pod_span(
            "syncTerminatedPod",
            pod,
            Box::pin(volume_manager::remove(&*self.deps, spec::uid(pod))),
        )
        .await
        {
            Ok(()) => self.cleanup = Cleanup::Released,
            Err(error) => tracing::warn!(%error, pod = self.entry.uid, "failed to remove pod volumes; retrying"),
        }
        pod_state::save_outcome(self.deps.settings(), &self.entry, status);
        self.deps.tokens().forget(&self.entry.uid);
        self.deps.cgroups().remove_pod(&self.entry.uid).await;
        cpu_manager::reconcile(&*self.deps).await;
        *self.entry.volumes.lock() = None;
    }

    async fn delete_from_api(&mut self, desired: &DesiredPod, status: &PodStatus) -> kube::Result<()> {
        let object = if spec::is_static(&desired.pod) { desired.mirror.clone() } else { Some(desired.pod.clone()) };
        let Some(object) = object.filter(|_| !desired.removed || spec::is_static(&desired.pod)) else {
            return Ok(());
        };
        status_manager::write(self.deps.api(), &self.entry, status).await?;
        status_manager::delete(self.deps.api(), &object).await
    }
}
