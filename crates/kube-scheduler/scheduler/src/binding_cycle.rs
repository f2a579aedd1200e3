//! The binding cycle: runs `preBind`, `bind` and `postBind` for an assumed pod.
//!
//! These methods are not in `writer` because they call binders, which depend on that module.

use std::time::Duration;

use client::recorder::Type;

use crate::core::Binding;
use crate::report::Report;
use crate::writer::{BindResult, Writer};

/// The target of this module's log lines, by which `RUST_LOG` and log queries select them.
const LOG_TARGET: &str = "scheduler::writer";
/// The back-off for reading a pod after its binding has failed. Retries stop when the delay reaches the maximum.
const FIRST_READ_DELAY: Duration = Duration::from_millis(250);
const MAX_READ_DELAY: Duration = Duration::from_secs(10);

impl Writer {
    /// Runs `preBind` and `bind`, and reports a failure on the pod.
    pub async fn bind(&self, binding: &Binding) -> BindResult {
        match self.try_bind(binding).await {
            Ok(bound) => bound,
            Err(error) => Box::pin(self.binding_failed(binding, &error)).await,
        }
    }

    async fn try_bind(&self, binding: &Binding) -> Result<BindResult, String> {
        for binder in &binding.binders.pre_bind {
            if let Some(requests) = binder.pre_bind(self, binding) {
                requests.await.map_err(|error| format!("running PreBind plugin {:?}: {error}", binder.name()))?;
            }
        }
        if let Some(outcome) = self.extenders.bind_pod(&binding.pod, &binding.node).await {
            return outcome.map(|()| BindResult::Bound);
        }
        let first = binding.binders.bind.iter().find_map(|binder| Some((binder.name(), binder.bind(self, binding)?)));
        let (name, requests) = first.ok_or("no Bind plugin handled the pod")?;
        requests.await.map_err(|error| format!("running Bind plugin {name:?}: {error}"))
    }

    /// Records the Scheduled event and runs `postBind`.
    pub async fn post_bind(&self, binding: &Binding) {
        let pod = &binding.pod;
        let note = format!("Successfully assigned {} to {}", pod.key(), binding.node);
        self.event(pod, pod, Type::Normal, "Scheduled", note);
        tracing::debug!(target: LOG_TARGET, pod = pod.key(), node = %binding.node, "bound pod to node");
        for binder in &binding.binders.post_bind {
            if let Some(requests) = binder.post_bind(self, binding)
                && let Err(error) = requests.await
            {
                tracing::warn!(
                    target: LOG_TARGET, pod = pod.key(), plugin = binder.name(), error,
                    "PostBind plugin failed"
                );
            }
        }
    }

    /// Reads the pod to learn whether a failed binding request took effect. Returns `None` if the pod has no node.
    async fn read_binding_result(&self, binding: &Binding) -> kube::Result<Option<BindResult>> {
        let pod = &binding.pod;
        let Some(live) = self.pods(pod).get_opt(&pod.name).await? else { return Ok(Some(BindResult::Gone)) };
        let node = live.spec.and_then(|spec| spec.node_name).unwrap_or_default();
        Ok(match () {
            () if live.metadata.uid.as_deref() != Some(&*pod.uid) => Some(BindResult::Gone),
            () if node.is_empty() => None,
            () if node == *binding.node => Some(BindResult::Bound),
            () => Some(BindResult::Gone),
        })
    }

    async fn binding_failed(&self, binding: &Binding, error: &str) -> BindResult {
        let pod = &binding.pod;
        tracing::warn!(target: LOG_TARGET, pod = pod.key(), node = %binding.node, error, "failed to bind pod to node");
        // The API server may have stored the binding, so the pod stays assumed while the server is unreachable.
        let (mut outcome, mut delay) = (self.read_binding_result(binding).await, FIRST_READ_DELAY);
        while outcome.is_err() && delay < MAX_READ_DELAY {
            tokio::time::sleep(delay).await;
            (outcome, delay) = (self.read_binding_result(binding).await, delay * 2);
        }
        match outcome {
            Ok(None) => {}
            Ok(Some(outcome)) => return outcome,
            // The pod's state is unknown, so its status is left unchanged.
            Err(_) => return BindResult::Failed,
        }
        self.report_failure(&Report::clearing_nomination(pod.clone(), "SchedulerError", error.to_owned())).await;
        BindResult::Failed
    }
}
