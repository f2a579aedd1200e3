//! Replaces a sandbox whose IP address is missing from the CNI plugin's records after a store restore.

use client::recorder::Type;
use k8s_openapi::api::core::v1::Pod;
use podsync::{PodRuntime, pod as spec, restore};

use super::Worker;

impl Worker {
    /// Observes the pod in the runtime. A stale sandbox is shown without its address, so that the plan replaces it.
    pub(super) async fn observe(&mut self) -> cri::Result<PodRuntime> {
        let mut runtime = self.observer.observe(&*self.deps, &self.entry.uid).await?;
        let (pod, record) = (self.entry.desired().pod, &self.entry.sandbox);
        let Some(sandbox) = runtime.current_sandbox(false).filter(|_| !spec::host_network(&pod)).cloned() else {
            record.clear();
            self.classified_sandbox = None;
            return Ok(runtime);
        };
        if self.classified_sandbox.as_ref() != Some(&sandbox.id) {
            let ipam = self.pods.ipam(self.deps.cri()).await?;
            let is_classified = record.track(&sandbox, ipam, self.deps.settings().pod_dir(&self.entry.uid));
            self.classified_sandbox = is_classified.then(|| sandbox.id.clone());
        }
        if !record.is_stale() {
            return Ok(runtime);
        }
        runtime.sandboxes.iter_mut().for_each(|it| it.ips.clear());
        if !self.lifecycle.is_terminating()
            && self.reported.stale_sandbox.replace(sandbox.id.clone()).as_ref() != Some(&sandbox.id)
        {
            let why = restore::address_lost();
            tracing::warn!(pod = spec::full_name(&pod), ips = ?sandbox.ips, "stopping a sandbox that the API has lost");
            self.deps.events().pod(&pod, Type::Warning, &why.reason, &why.message);
            if restore::cannot_restart(&pod, &runtime) && self.entry.eviction().is_none() {
                self.entry.evict(why, spec::grace_period(&pod));
            }
        }
        Ok(runtime)
    }

    /// Returns the pod to plan with. While its sandbox is stale, its grace period is capped.
    pub(super) fn pod_for_planning(&mut self) -> Pod {
        let mut pod = self.entry.pod();
        if self.entry.sandbox.is_stale() && spec::grace_period(&pod) > restore::MAX_GRACE_SECONDS {
            pod.spec.get_or_insert_default().termination_grace_period_seconds = Some(restore::MAX_GRACE_SECONDS);
            pod.metadata.deletion_grace_period_seconds =
                pod.metadata.deletion_grace_period_seconds.map(|seconds| seconds.min(restore::MAX_GRACE_SECONDS));
            self.shorten_grace_period(restore::MAX_GRACE_SECONDS);
        }
        pod
    }
}
