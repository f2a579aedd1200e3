//! VolumeBinding: a pod is bound once its PVCs are.

use std::sync::Arc;
use std::time::Instant;

use api::volumes::volume_name;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::Api;
use scheduling::PodInfo;
use scheduling::plugins::volume_binding::NAME;
use scheduling::storage::PvcBindingState;

use super::{Binder, BinderFuture};
use crate::core::{Binding, Core, Effect};
use crate::volumes;
use crate::writer::{Writer, error_message};

#[derive(Debug)]
pub struct VolumeBinding;

impl Binder for VolumeBinding {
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
        let PvcBindingState::Unbound(unbound) = volumes::pvc_status(&core.profiles, &core.snapshot.storage, pod) else {
            return Ok(None);
        };
        // A change to one of the PVCs requeues the pod before the timeout.
        let timeout = core.profiles.get(pod).map(|profile| profile.bind_timeout).unwrap_or_default();
        core.queue.wait_for_plugin(
            &pod.uid,
            NAME,
            timeout.saturating_sub(core.waiting_pods.waited(&pod.uid, now)),
            now,
        );
        let found = volumes::find_matching_pvs(&core.snapshot, pod, node);
        core.waiting_pods.add(&mut core.snapshot, pod, node, now);
        let selection = core.assumed_pvcs.assume(&mut core.snapshot.storage, pod.clone(), node.clone(), unbound, found);
        Ok(Some(Effect::BindVolumes(selection)))
    }

    fn pre_bind<'a>(&self, writer: &'a Writer, binding: &'a Binding) -> BinderFuture<'a> {
        if binding.volumes.is_empty() { None } else { Some(Box::pin(verify_pvcs(writer, binding))) }
    }
}

/// Verifies the PVCs against the API server. One may have been recreated while the informer lags, and nothing would
/// select a volume for it once the pod is bound.
async fn verify_pvcs(writer: &Writer, Binding { pod, volumes, .. }: &Binding) -> Result<(), String> {
    let claims = Api::<PersistentVolumeClaim>::namespaced(writer.client.clone(), &pod.namespace);
    for (name, volume) in volumes {
        writer.throttle().await;
        let live = claims.get(name).await.map_err(|error| error_message(&error))?;
        if volume_name(&live) != volume || live.metadata.deletion_timestamp.is_some() {
            return Err(format!("persistentvolumeclaim {name:?} was rebound or deleted during scheduling"));
        }
    }
    Ok(())
}
