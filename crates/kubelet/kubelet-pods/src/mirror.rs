//! Creates and deletes mirror pods, which represent static pods in the API server.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::Resource as _;
use kube::api::{Api, PostParams};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasApi, HasNode};
use podsync::{labels, pod as spec};

use crate::entry::PodEntry;
use crate::status_manager;

dependencies! {
    /// Dependencies of mirror pod management.
    pub trait MirrorDeps: HasApi + HasNode {}
}

const RETRY: Duration = Duration::from_secs(5);

pub fn config_hash(pod: &Pod) -> Option<&String> {
    pod.metadata.annotations.as_ref()?.get(labels::CONFIG_HASH)
}

fn mirrored_hash(pod: &Pod) -> Option<&String> {
    pod.metadata.annotations.as_ref()?.get(labels::CONFIG_MIRROR)
}

fn mirror_of(pod: &Pod, node: Option<&k8s_openapi::api::core::v1::Node>) -> Pod {
    let mut mirror = pod.clone();
    mirror.metadata.uid = None;
    mirror.status = None;
    let hash = config_hash(pod).cloned().unwrap_or_default();
    mirror.metadata.annotations.get_or_insert_default().insert(labels::CONFIG_MIRROR.into(), hash);
    let owner = node.and_then(|node| node.owner_ref(&()));
    mirror.metadata.owner_references = owner.map(|owner| vec![OwnerReference { controller: Some(true), ..owner }]);
    mirror
}

/// In the background, creates the mirror pod if it is missing, or replaces it if its hash is outdated.
pub fn ensure(deps: Arc<dyn MirrorDeps>, entry: &Arc<PodEntry>) {
    let Some(client) = deps.api().cloned() else { return };
    let entry = entry.clone();
    tokio::spawn(async move {
        let mut has_warned = false;
        loop {
            let desired = entry.desired();
            if desired.removed {
                return;
            }
            let knows_node = deps.node().get().is_some();
            let outcome = match &desired.mirror {
                Some(mirror)
                    if mirrored_hash(mirror) == config_hash(&desired.pod)
                        && mirror.metadata.deletion_timestamp.is_none() =>
                {
                    return;
                }
                // The new mirror pod is created when the watch reports this deletion.
                Some(old) => status_manager::delete(deps.api(), old).await,
                // Creation fails if the watch has not shown an existing mirror pod yet, or the namespace is missing.
                None => {
                    let mirror = mirror_of(&desired.pod, deps.node().get().as_deref());
                    let api = Api::namespaced(client.clone(), spec::namespace(&mirror));
                    let created = api.create(&PostParams::default(), &mirror).await;
                    created.map(|mirror| entry.update(|desired| desired.mirror = Some(Arc::new(mirror))))
                }
            };
            let Err(error) = outcome else { return };
            let is_refused = matches!(&error, kube::Error::Api(status) if matches!(status.code, 400 | 403 | 404 | 422));
            // Until the Node is known, the mirror pod has no owner reference, so a refusal is expected.
            if is_refused && knows_node && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%error, pod = spec::name(&desired.pod), "failed to create mirror pod for static pod");
            } else {
                tracing::debug!(%error, pod = entry.uid, "mirror pod not created yet");
            }
            tokio::time::sleep(RETRY).await;
        }
    });
}

/// Deletes, in the background, a mirror pod whose static pod is gone.
pub fn remove(deps: Arc<dyn MirrorDeps>, pod: &Arc<Pod>) {
    let pod = pod.clone();
    tokio::spawn(async move {
        while let Err(error) = status_manager::delete(deps.api(), &pod).await {
            tracing::warn!(%error, pod = spec::name(&pod), "failed to delete mirror pod; retrying");
            tokio::time::sleep(RETRY).await;
        }
    });
}
