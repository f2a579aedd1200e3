//! Queues a pod with ephemeral volumes when it changes, or when one of its PVCs is deleted.

use client::{Change, Key};
use controllers::ephemeral_volume;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use super::{Built, Setup, from_plan_fn};
use crate::work::owner_key;

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("ephemeral_volume");
    work.enqueue_if(&mut setup.informers.pods, |pod| {
        controllers::pods::volumes(pod).any(|volume| volume.ephemeral.is_some())
    });
    let queue = work.clone();
    setup.informers.claims.on_change(move |change| {
        if let Change::Deleted(claim) = change {
            owner_key::<Pod, PersistentVolumeClaim>(claim).into_iter().for_each(|pod| queue.add(pod));
        }
    });
    let (pods, claims) = (setup.caches.pods.clone(), setup.caches.claims.clone());
    from_plan_fn(work, setup.flags.concurrent_ephemeralvolume_syncs, move |key, _now| {
        Some(ephemeral_volume::plan(&*pods.get(key)?, |name| claims.get(&Key::new(&key.namespace, name))))
    })
}
