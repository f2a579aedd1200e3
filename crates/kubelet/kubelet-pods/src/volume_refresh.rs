//! Periodically republishes and expands a pod's published volumes.
//!
//! It runs in its own task, because a driver can take minutes, which must not delay container restarts or projected
//! files.

use std::sync::Arc;
use std::time::Duration;

use client::recorder::Type;
use daemon::CancellationToken;
use kubelet_volumes::csi::{self, CsiDeps};
use kubelet_volumes::{pvc, volume, volume_manager};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::entry::PodEntry;

const INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct VolumeRefresher {
    task: Option<JoinHandle<()>>,
    trigger: Arc<Notify>,
    cancel: CancellationToken,
}

impl VolumeRefresher {
    /// Starts the task if the pod may have such volumes. `is_urgent` triggers the next round immediately.
    pub fn start(&mut self, deps: Arc<dyn CsiDeps>, entry: &Arc<PodEntry>, is_urgent: bool) {
        let may_have =
            || volume::list(&entry.desired().pod).iter().any(|one| pvc::is_pvc(one) || volume::is_inline_csi(one));
        if self.task.is_none() && may_have() {
            self.task = Some(tokio::spawn(run(deps, entry.clone(), self.trigger.clone(), self.cancel.clone())));
        }
        if is_urgent {
            self.trigger.notify_one();
        }
    }

    /// Stops the task permanently. Waits for a driver call in progress, which could otherwise republish a released
    /// volume.
    pub async fn stop(&mut self) {
        self.cancel.cancel();
        if let Some(task) = self.task.take()
            && let Err(error) = task.await
        {
            tracing::error!(%error, "pod volume refresh task exited unexpectedly");
        }
    }
}

async fn run(deps: Arc<dyn CsiDeps>, entry: Arc<PodEntry>, trigger: Arc<Notify>, cancel: CancellationToken) {
    let dir = deps.settings().pod_dir(&entry.uid);
    while cancel.run_until_cancelled(tokio::time::timeout(INTERVAL, trigger.notified())).await.is_some() {
        let desired = entry.desired();
        for volume in volume::list(&desired.pod) {
            if !desired.removed && !cancel.is_cancelled() {
                Box::pin(pvc::expand_local(&*deps, &desired.pod, volume, &dir)).await;
            }
            // Every published volume is set up again, because its driver may have gained expansion or
            // `requiresRepublish` since.
            if csi::published_path(volume, &dir).is_some()
                && !desired.removed
                && !cancel.is_cancelled()
                && let Err(why) = Box::pin(volume_manager::setup_storage(&*deps, &desired.pod, volume, &dir)).await
            {
                let message = volume_manager::failure_message(volume, &why);
                deps.events().pod(&desired.pod, Type::Warning, "FailedMount", &message);
            }
        }
    }
}
