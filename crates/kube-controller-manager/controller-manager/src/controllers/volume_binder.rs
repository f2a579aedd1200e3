//! PVCs and PVs share one queue, in which a PV's key has no namespace. A change of either also queues the other.
//!
//! Unlike upstream, there is no periodic resync, so a pending PVC gets events only when something changes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use api::volumes;
use client::kube::{Api, Client};
use client::{Change, Key};
use controllers::meta::Meta as _;
use controllers::volume::metrics;
use controllers::volume::{claim, host_path, limited, local_reclaim, moves};
use controllers::{Failure, Plan, protection};
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};

use super::{Built, Setup, built};
use crate::index::Index;
use crate::informers::Caches;
use crate::work::Controller;

/// How long after a pod's creation its PVCs are synced, to emit their WaitForPodScheduled Events.
const EVENT_DELAY: Duration = Duration::from_secs(15);

struct PersistentVolumeController {
    caches: Caches,
    /// PVs by the key in their `claimRef`, which is empty for unclaimed ones.
    volumes: Index<PersistentVolume>,
    pods_by_claim: Index<Pod>,
    provisions_host_paths: bool,
}

pub fn claim_key(volume: &PersistentVolume) -> Option<Key> {
    let of = volumes::claim_ref(volume)?;
    Some(Key { namespace: of.namespace.clone().unwrap_or_default(), name: of.name.clone().unwrap_or_default() })
}

pub fn build(setup: &mut Setup) -> Built {
    let (work, sources) = (setup.work_queue("claims"), &mut *setup.informers);
    let volumes = Index::new(&mut sources.volumes, |volume| [claim_key(volume).unwrap_or_default().to_string()]);
    let unbound = Index::new(&mut sources.claims, |claim| (!volumes::is_bound(claim)).then(String::new));
    let by_volume_name = Index::new(&mut sources.claims, |claim| [volumes::volume_name(claim).to_owned()]);
    work.enqueue_on_change(&mut sources.claims);
    work.enqueue_on_change(&mut sources.volumes);
    let (queue, by_claim) = (work.clone(), volumes.clone());
    sources.claims.on_change(move |change| queue.add_each(&by_claim.get(&Key::of(&**change.object()).to_string())));
    let (queue, waiting) = (work.clone(), unbound.clone());
    sources.volumes.on_change(move |change| {
        queue.add_each(&by_volume_name.get(change.object().name()));
        match claim_key(change.object()) {
            Some(key) => queue.add(key),
            None => queue.add_each(&waiting.get("")),
        }
    });
    let by_node = Index::new(&mut sources.volumes, |volume| local_volumes::node_name(volume).map(str::to_owned));
    let queue = work.clone();
    sources.nodes.on_change(move |change| queue.add_each(&by_node.get(change.object().name())));
    let queue = work.clone();
    sources.storage_classes.on_change(move |_| queue.add_each(&unbound.get("")));
    let queue = work.clone();
    sources.pods.on_change(move |change| {
        if let Change::Added(pod) = change {
            protection::pvc_names(pod).for_each(|name| queue.add_after(Key::new(pod.namespace(), &name), EVENT_DELAY));
        }
    });
    setup.samples.time_operation(&mut setup.informers.claims, metrics::provision_sample, |now| {
        now.is_some_and(api::volumes::is_bound)
    });
    setup.samples.time_operation(&mut setup.informers.volumes, metrics::delete_sample, |now| now.is_none());
    built(
        work,
        1,
        PersistentVolumeController {
            caches: setup.caches.clone(),
            volumes,
            pods_by_claim: setup.indexes.pods_by_claim.clone(),
            provisions_host_paths: setup.flags.enable_hostpath_provisioner,
        },
    )
}

impl Controller for PersistentVolumeController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        let Caches { claims, volumes, storage_classes, nodes, .. } = &self.caches;
        if key.namespace.is_empty() {
            let Some(volume) = volumes.get(key) else { return Plan::default() };
            let claim = claim_key(&volume).and_then(|key| claims.get(&key));
            let node = local_volumes::node_name(&volume).and_then(|name| nodes.get(&Key::new("", name)));
            let (claim, node) = (claim.as_deref(), node.as_deref());
            let reclaim =
                host_path::reclaim(&volume, claim).unwrap_or_else(|| local_reclaim::plan(&volume, claim, node));
            let observed = moves::ObservedState {
                claim,
                node,
                volume: &|name| volumes.get(&Key::new("", name)),
                users: &|| claim_key(&volume).map(|key| self.pods_by_claim.get(&key.to_string())).unwrap_or_default(),
            };
            return reclaim.ops.is_empty().then(|| moves::plan(&volume, &observed, now)).flatten().unwrap_or(reclaim);
        }
        let Some(found) = claims.get(key) else { return Plan::default() };
        let class = storage_classes.get(&Key::new("", volumes::class_of(&found)));
        if let Some(class) = class.as_ref().filter(|class| limited::awaits_provisioning(&found, class))
            && let Some(refusal) = limited::reject_if_no_space(&found, class, &nodes.list(), &volumes.list())
        {
            return refusal;
        }
        let node = volumes::selected_node(&found).and_then(|name| nodes.get(&Key::new("", name)));
        let volumes = &match volumes::volume_name(&found) {
            "" => [self.volumes.get(""), self.volumes.get(&key.to_string())].concat(),
            named => Vec::from_iter(volumes.get(&Key::new("", named))),
        };
        let (classes, users) = (&storage_classes.list(), &self.pods_by_claim.get(&key.to_string()));
        claim::plan(
            &found,
            &claim::Observed { volumes, class: class.as_deref(), classes, node: node.as_deref(), users },
            self.provisions_host_paths,
        )
    }

    fn confirm_plan(&self, key: &Key, _plan: &Plan, client: &Client) -> Option<BoxFuture<'static, bool>> {
        let volume = self.caches.volumes.get(key)?;
        host_path::directory_to_delete(&volume, self.caches.claims.get(&claim_key(&volume)?).as_deref())?;
        let client = client.clone();
        Some(Box::pin(async move {
            delete_host_path(client, volume.name()).await.unwrap_or_else(|error| {
                tracing::warn!(%error, volume = volume.name(), "failed to delete a hostPath volume");
                false
            })
        }))
    }
}

/// Deletes the data of a provisioned hostPath PV. Returns false if the API server shows that it is still needed.
async fn delete_host_path(client: Client, name: &str) -> anyhow::Result<bool> {
    let Some(volume) = Api::<PersistentVolume>::all(client.clone()).get_opt(name).await? else { return Ok(true) };
    let Some(key) = claim_key(&volume) else { return Ok(false) };
    let claim = Api::<PersistentVolumeClaim>::namespaced(client, &key.namespace).get_opt(&key.name).await?;
    let Some(path) = host_path::directory_to_delete(&volume, claim.as_ref()).map(PathBuf::from) else {
        return Ok(false);
    };
    // The parent directory is in /tmp, so any local user could make it a symlink to redirect the deletion.
    anyhow::ensure!(!path.parent().is_some_and(Path::is_symlink), "the parent of {} is a symlink", path.display());
    match tokio::task::spawn_blocking(move || std::fs::remove_dir_all(path)).await? {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
        _ => Ok(true),
    }
}
