//! One queue for claims and for volumes, which have no namespace: each of them wakes the other.

use std::sync::Arc;

use api::volumes;
use client::{Change, Key};
use controllers::meta::Meta as _;
use controllers::volume::{claim, release};
use controllers::{Failure, Plan};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use super::{Built, Setup, built};
use crate::informers::Cache;
use crate::work::{Controller, Work};

struct Shell {
    claims: Cache<PersistentVolumeClaim>,
    volumes: Cache<PersistentVolume>,
    classes: Cache<StorageClass>,
    nodes: Cache<Node>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work("claims");
    let (claims, volumes) = (setup.caches.claims.clone(), setup.caches.volumes.clone());
    work.on_self(&mut setup.informers.claims);
    let waker = work.clone();
    setup.informers.claims.on_change(move |change| {
        let claim = change.object();
        let named = volumes::volume_name(claim);
        if !named.is_empty() {
            waker.add(Key::new("", named));
        }
        let is_named_now = matches!(change, Change::Updated { old, .. } if volumes::volume_name(old) != named);
        if is_named_now || matches!(change, Change::Deleted(_)) {
            wake_volumes_of(claim, &volumes, &waker);
        }
    });
    work.on_self(&mut setup.informers.volumes);
    let waker = work.clone();
    setup.informers.volumes.on_change(move |change| match volumes::claim_ref(change.object()) {
        Some(of) => {
            let text = |field: &Option<String>| field.clone().unwrap_or_default();
            waker.add(Key { namespace: text(&of.namespace), name: text(&of.name) });
        }
        None => wake_unbound(&claims, &waker),
    });
    let (claims, waker) = (setup.caches.claims.clone(), work.clone());
    setup.informers.storage_classes.on_change(move |_| wake_unbound(&claims, &waker));
    let caches = &setup.caches;
    let (claims, volumes) = (caches.claims.clone(), caches.volumes.clone());
    let (classes, nodes) = (caches.storage_classes.clone(), caches.nodes.clone());
    built(work, 1, Shell { claims, volumes, classes, nodes })
}

/// A claim that went, or took another volume, while only its volume knew of the two.
fn wake_volumes_of(claim: &PersistentVolumeClaim, volumes: &Cache<PersistentVolume>, work: &Work) {
    let own = |volume: &&Arc<PersistentVolume>| {
        volumes::claim_ref(volume).is_some_and(|of| of.uid.as_deref() == Some(claim.uid()))
    };
    volumes.list().iter().filter(own).for_each(|volume| work.add(Key::of(volume.as_ref())));
}

fn wake_unbound(claims: &Cache<PersistentVolumeClaim>, work: &Work) {
    let unbound = |claim: &&Arc<PersistentVolumeClaim>| !volumes::is_bound(claim);
    claims.list().iter().filter(unbound).for_each(|claim| work.add(Key::of(claim.as_ref())));
}

impl Controller for Shell {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, _now: Timestamp) -> Plan {
        if key.namespace.is_empty() {
            return self.volumes.get(key).map(|volume| self.plan_volume(&volume)).unwrap_or_default();
        }
        let Some(found) = self.claims.get(key).filter(|claim| !claim.deleting()) else { return Plan::default() };
        let class = self.classes.get(&Key::new("", volumes::class_of(&found)));
        let node = volumes::selected_node(&found).and_then(|name| self.nodes.get(&Key::new("", name)));
        let volumes = self.volumes.list();
        let (class, classes, node) = (class.as_deref(), &self.classes.list(), node.as_deref());
        claim::plan(&found, &claim::Observed { volumes: &volumes, class, classes, node })
    }
}

impl Shell {
    fn plan_volume(&self, volume: &PersistentVolume) -> Plan {
        let of = volumes::claim_ref(volume).cloned().unwrap_or_default();
        let key = Key { namespace: of.namespace.unwrap_or_default(), name: of.name.unwrap_or_default() };
        release::plan(volume, self.claims.get(&key).as_deref())
    }
}
