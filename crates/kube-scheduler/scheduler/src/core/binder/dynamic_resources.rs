//! DynamicResources: a pod is bound once its ResourceClaims are allocated, reserved for it and prepared.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kube::api::{Patch, PatchParams};
use scheduling::PodInfo;
use scheduling::devices::ClaimStep;
use scheduling::plugins::dynamic_resources::NAME;
use serde_json::json;

use super::{Binder, BinderFuture};
use crate::core::{Binding, Core, Effect};
use crate::devices::{self, ClaimWrites};
use crate::writer::{Writer, error_message};

#[derive(Debug)]
pub struct DynamicResources;

impl Binder for DynamicResources {
    fn name(&self) -> &'static str {
        NAME
    }

    fn reserve(
        &self,
        core: &mut Core,
        pod: &Arc<PodInfo>,
        node: &Arc<str>,
        now: Instant,
    ) -> Result<Option<Effect>, String> {
        let steps = devices::pending_steps(&core.profiles, &core.snapshot, pod, node, core.algorithm.next_seed())?;
        if steps.is_empty() {
            return Ok(None);
        }
        let waiting = core.waiting_pods.add(&mut core.snapshot, pod, node, now);
        waiting.wait_for_drivers(devices::drivers_with_binding_conditions(&steps));
        devices::begin_writes(&mut core.snapshot.devices, &steps);
        let awaited_node = steps.iter().all(|step| matches!(step, ClaimStep::Await(_))).then(|| Box::from(&**node));
        if awaited_node.is_some() {
            // The timeout starts when the allocation is written, shortly after the node was reserved.
            let timeout = core.profiles.device_timeout(pod);
            let left = timeout.checked_sub(core.waiting_pods.waited(&pod.uid, now)).unwrap_or(timeout);
            core.queue.wait_for_plugin(&pod.uid, NAME, left + Duration::from_secs(1), now);
        }
        Ok(Some(Effect::WriteClaims(ClaimWrites { pod: pod.clone(), steps, awaited_node })))
    }

    /// The kubelet learns from the pod's status which claim serves its extended resources.
    fn pre_bind<'a>(&self, writer: &'a Writer, Binding { pod, extended, .. }: &'a Binding) -> BinderFuture<'a> {
        let status = json!({"extendedResourceClaimStatus": extended.as_ref()?});
        let patch = Patch::Merge(json!({"metadata": {"uid": &*pod.uid}, "status": status}));
        Some(Box::pin(async move {
            writer.throttle().await;
            let patched = writer.pods(pod).patch_status(&pod.name, &PatchParams::default(), &patch).await;
            patched.map(drop).map_err(|error| error_message(&error))
        }))
    }
}
