//! The binding cycle: runs `preBind`, `bind` and `postBind` for an assumed pod.
//!
//! These methods are not in `writer` because they call binders, which depend on that module.

use std::time::Duration;

use client::recorder::Type;

use crate::core::Binding;
use crate::report::Report;
use crate::writer::{Bound, Writer};

/// `RUST_LOG` filters and log queries select these lines by this name.
const LOG_TARGET: &str = "scheduler::writer";
/// The back-off for reading a pod after its binding has failed. Retries stop when the delay reaches the maximum.
const FIRST_READ_DELAY: Duration = Duration::from_millis(250);
const MAX_READ_DELAY: Duration = Duration::from_secs(10);

impl Writer {
    /// Runs `preBind` and `bind`, and reports a failure on the pod.
    pub async fn bind(&self, binding: &Binding) -> Bound {
        match self.try_bind(binding).await {
            Ok(bound) => bound,
            Err(why) => Box::pin(self.binding_failed(binding, &why)).await,
        }
    }

    async fn try_bind(&self, binding: &Binding) -> Result<Bound, String> {
        for binder in &binding.binders.pre_bind {
            if let Some(requests) = binder.pre_bind(self, binding) {
                requests.await.map_err(|why| format!("running PreBind plugin {:?}: {why}", binder.name()))?;
            }
        }
        if let Some(outcome) = self.extenders.bind_pod(&binding.pod, &binding.node).await {
            return outcome.map(|()| Bound::Yes);
        }
        let first = binding.binders.bind.iter().find_map(|binder| Some((binder.name(), binder.bind(self, binding)?)));
        let (name, requests) = first.ok_or("no Bind plugin handled the pod")?;
        requests.await.map_err(|why| format!("running Bind plugin {name:?}: {why}"))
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
    async fn outcome(&self, binding: &Binding) -> kube::Result<Option<Bound>> {
        let pod = &binding.pod;
        let Some(live) = self.pods(pod).get_opt(&pod.name).await? else { return Ok(Some(Bound::Gone)) };
        let node = live.spec.and_then(|spec| spec.node_name).unwrap_or_default();
        Ok(match () {
            () if live.metadata.uid.as_deref() != Some(&*pod.uid) => Some(Bound::Gone),
            () if node.is_empty() => None,
            () if node == *binding.node => Some(Bound::Yes),
            () => Some(Bound::Gone),
        })
    }

    async fn binding_failed(&self, binding: &Binding, error: &str) -> Bound {
        let pod = &binding.pod;
        tracing::warn!(target: LOG_TARGET, pod = pod.key(), node = %binding.node, error, "failed to bind pod to node");
        // The API server may have stored the binding, so the pod stays assumed while the server is unreachable.
        let (mut outcome, mut pause) = (self.outcome(binding).await, FIRST_READ_DELAY);
        while outcome.is_err() && pause < MAX_READ_DELAY {
            tokio::time::sleep(pause).await;
            (outcome, pause) = (self.outcome(binding).await, pause * 2);
        }
        match outcome {
            Ok(None) => {}
            Ok(Some(outcome)) => return outcome,
            // The pod's state is unknown, so its status is left unchanged.
            Err(_) => return Bound::No,
        }
        self.report(&Report::clearing_nomination(pod.clone(), "SchedulerError", error.to_owned())).await;
        Bound::No
    }
}
