//! The disk usage of a pod's volumes.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, Volume};
use kubelet_pods::entry::PodEntry;
use kubelet_volumes::disk::Disk;
use kubelet_volumes::usage_cache::{directory_usage, on_detached_thread};
use kubelet_volumes::{csi, projection, volume};
use podsync::pod as spec;
use serde::Serialize;

use super::StatsDeps;

/// `VolumeStats` of the summary API.
#[derive(Debug, Serialize)]
pub(crate) struct VolumeStats {
    name: String,
    #[serde(flatten)]
    pub disk: Disk,
    #[serde(rename = "pvcRef", skip_serializing_if = "Option::is_none")]
    pub claim: Option<ClaimReference>,
    /// Whether it counts toward the pod's ephemeral storage.
    #[serde(skip)]
    pub is_ephemeral_storage: bool,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct ClaimReference {
    pub name: String,
    pub namespace: String,
}

/// Measures the volumes that are set up and `wanted`, except hostPath and image volumes.
pub(crate) async fn of(deps: &Arc<dyn StatsDeps>, entry: &PodEntry, wanted: fn(&Volume) -> bool) -> Vec<VolumeStats> {
    let pod = entry.desired().pod;
    let measured = |volume: &&Volume| wanted(volume) && volume.host_path.is_none() && volume.image.is_none();
    let all = volume::list(&pod).iter().filter(measured).map(|volume| measure_volume(deps, entry, &pod, volume));
    futures::future::join_all(all).await.into_iter().flatten().collect()
}

async fn measure_volume(
    deps: &Arc<dyn StatsDeps>,
    entry: &PodEntry,
    pod: &Pod,
    volume: &Volume,
) -> Option<VolumeStats> {
    let path = entry.volumes.lock().as_ref()?.path(&volume.name)?.to_owned();
    let is_directory = volume.empty_dir.is_some() || projection::projection_of(volume).is_some();
    let has_driver = !is_directory && csi::published_path(volume, &deps.settings().pod_dir(&entry.uid)).is_some();
    let (deps, uid, name) = (deps.clone(), entry.uid.clone(), volume.name.clone());
    let measure = async move {
        if has_driver {
            return Disk::from_csi_usage(&csi::usage(deps.settings(), deps.plugins(), &uid, &name).await?);
        }
        // A `hostPath` or `local` PV reports the usage of its whole file system.
        if is_directory { directory_usage(path).await } else { on_detached_thread(move || Disk::at(&path)).await }
    };
    let namespace = spec::namespace(pod).to_owned();
    let on_disk = volume.empty_dir.as_ref().is_some_and(|dir| dir.medium.as_deref().unwrap_or_default().is_empty());
    Some(VolumeStats {
        name: volume.name.clone(),
        disk: entry.usage_cache.get(format!("volumes/{}", volume.name), measure).await?,
        claim: api::volumes::claim_of(pod, volume).map(|name| ClaimReference { name, namespace }),
        is_ephemeral_storage: on_disk || volume.config_map.is_some(),
    })
}
