//! Queues a PVC for expansion when it changes.

use api::volumes;
use client::Key;
use controllers::volume::expand;
use controllers::{Failure, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};

use super::{Built, Setup, built};
use crate::informers::Cache;
use crate::work::Controller;

struct VolumeExpansionController {
    claims: Cache<PersistentVolumeClaim>,
    volumes: Cache<PersistentVolume>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work("volume_expand");
    work.on_self(&mut setup.informers.claims);
    built(
        work,
        2,
        VolumeExpansionController { claims: setup.caches.claims.clone(), volumes: setup.caches.volumes.clone() },
    )
}

impl Controller for VolumeExpansionController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, _now: Timestamp) -> Plan {
        let Some(claim) = self.claims.get(key).filter(|claim| volumes::is_bound(claim)) else {
            return Plan::default();
        };
        let volume = self.volumes.get(&Key::new("", volumes::volume_name(&claim)));
        volume.map(|volume| expand::plan(&claim, &volume)).unwrap_or_default()
    }
}
