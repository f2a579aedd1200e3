//! Queues a PVC for expansion when it changes.

use api::volumes;
use client::Key;
use controllers::volume::expand;

use super::{Built, Setup, from_plan_fn};

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("volume_expand");
    work.enqueue_on_change(&mut setup.informers.claims);
    let (pvcs, pvs) = (setup.caches.claims.clone(), setup.caches.volumes.clone());
    from_plan_fn(work, 2, move |key, _now| {
        let claim = pvcs.get(key).filter(|claim| volumes::is_bound(claim))?;
        let volume = pvs.get(&Key::new("", volumes::volume_name(&claim)))?;
        Some(expand::plan(&claim, &volume))
    })
}
