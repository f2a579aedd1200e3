//! Queues a pod with ephemeral volumes when it changes, or when one of its PVCs is deleted.

use client::{Change, Key};
use controllers::{Failure, Plan, ephemeral_volume};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use super::{Built, Setup, built};
use crate::informers::Cache;
use crate::work::{Controller, owner_key};

struct EphemeralVolumeController {
    pods: Cache<Pod>,
    claims: Cache<PersistentVolumeClaim>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work("ephemeral_volume");
    let waker = work.clone();
    setup.informers.pods.on_change(move |change| {
        let pod = change.object();
        let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        if volumes.any(|volume| volume.ephemeral.is_some()) {
            waker.add(Key::of(pod.as_ref()));
        }
    });
    let waker = work.clone();
    setup.informers.claims.on_change(move |change| {
        if let Change::Deleted(claim) = change {
            owner_key::<Pod, PersistentVolumeClaim>(claim).into_iter().for_each(|pod| waker.add(pod));
        }
    });
    let (pods, claims) = (setup.caches.pods.clone(), setup.caches.claims.clone());
    built(work, setup.flags.concurrent_ephemeralvolume_syncs, EphemeralVolumeController { pods, claims })
}

impl Controller for EphemeralVolumeController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, _now: Timestamp) -> Plan {
        let Some(pod) = self.pods.get(key) else { return Plan::default() };
        ephemeral_volume::plan(&pod, |name| self.claims.get(&Key::new(&key.namespace, name)))
    }
}
