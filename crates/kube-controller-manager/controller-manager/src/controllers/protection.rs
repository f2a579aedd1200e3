//! The protection controllers for PVCs, PVs, VolumeAttributesClasses and PodGroups. Each watches its own kind and the
//! objects that use it.

use std::collections::HashMap;
use std::sync::Arc;

use client::kube::{Api, Client};
use client::{Change, Key};
use controllers::meta::Meta as _;
use controllers::volume::unused;
use controllers::{Failure, Plan, protection};
use features::Gate;
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::VolumeAttributesClass;
use parking_lot::Mutex;

use super::{Built, Setup, built, from_plan_fn};
use crate::index::Index;
use crate::informers::{Cache, Object, Source};
use crate::work::{Controller, WorkQueue, is_unused};

struct PvcProtectionController {
    claims: Cache<PersistentVolumeClaim>,
    pods: Index<Pod>,
    /// The UIDs of PVCs that were terminating when a live list of pods began, and that no listed pod uses. This lets
    /// one list serve many PVCs.
    confirmed_unused: Arc<Mutex<HashMap<Key, String>>>,
    sets_unused_condition: bool,
}

pub fn build_for_pvcs(setup: &mut Setup) -> Built {
    let work = setup.work_queue("pvcprotection");
    work.enqueue_on_change(&mut setup.informers.claims);
    let sets_unused_condition = setup.flags.features().is_on(Gate::PersistentVolumeClaimUnusedSinceTime);
    let (claims, queue) = (setup.caches.claims.clone(), work.clone());
    setup.informers.pods.on_change(move |change| {
        let pod = change.object();
        // A relist reports a pod that was recreated with other volumes as an update.
        let replaced = match change {
            Change::Updated { old, new } if old.uid() != new.uid() => Some(old),
            _ => None,
        };
        for name in replaced.into_iter().chain([pod]).flat_map(|pod| protection::pvc_names(pod)) {
            let key = Key { namespace: pod.namespace().to_owned(), name };
            if claims.get(&key).is_some_and(|claim| sets_unused_condition || claim.deleting()) {
                queue.add(key);
            }
        }
    });
    built(
        work,
        2,
        PvcProtectionController {
            claims: setup.caches.claims.clone(),
            pods: setup.indexes.pods_by_claim.clone(),
            confirmed_unused: Arc::default(),
            sets_unused_condition,
        },
    )
}

impl Controller for PvcProtectionController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        let Some(claim) = self.claims.get(key) else {
            self.confirmed_unused.lock().remove(key);
            return Plan::default();
        };
        let pods = self.pods.get(&key.to_string());
        let plan = protection::plan_pvc(&claim, &pods, now);
        match (plan.is_empty(), self.sets_unused_condition) {
            (false, _) => plan,
            (true, true) => unused::plan(&claim, &pods, now),
            (true, false) => unused::remove_condition(&claim),
        }
    }

    fn confirm_plan(&self, key: &Key, plan: &Plan, client: &Client) -> Option<BoxFuture<'static, bool>> {
        let claim = self.claims.get(key).filter(|_| plan.removes_finalizer())?;
        if self.confirmed_unused.lock().get(key).is_some_and(|uid| uid == claim.uid()) {
            return None;
        }
        let terminating = self.claims.list_in(&key.namespace).into_iter().filter(|claim| claim.deleting());
        let mut free: HashMap<Key, Arc<PersistentVolumeClaim>> =
            terminating.map(|claim| (Key::of(&*claim), claim)).collect();
        let (pods, key, confirmed_unused) =
            (Api::namespaced(client.clone(), &key.namespace), key.clone(), self.confirmed_unused.clone());
        Some(Box::pin(async move {
            let holds = |pod: &Pod| {
                for named in protection::pvc_names(pod).map(|name| Key::new(&key.namespace, &name)) {
                    if free.get(&named).is_some_and(|claim| protection::uses_pvc(pod, claim)) {
                        free.remove(&named);
                    }
                }
                !free.contains_key(&key)
            };
            let is_free = is_unused(pods, holds).await;
            confirmed_unused
                .lock()
                .extend(free.into_iter().filter(|_| is_free).map(|(key, claim)| (key, claim.uid().to_owned())));
            is_free
        }))
    }
}

pub fn build_for_pod_groups(setup: &mut Setup) -> Built {
    let work = setup.work_queue("podgroupprotection");
    work.enqueue_on_change(&mut setup.informers.pod_groups);
    let (groups, queue) = (setup.caches.pod_groups.clone(), work.clone());
    setup.informers.pods.on_change(move |change| {
        let key = protection::group_of(change.object()).map(|name| Key::new(change.object().namespace(), name));
        key.filter(|key| groups.get(key).is_some_and(|group| group.deleting()))
            .into_iter()
            .for_each(|key| queue.add(key));
    });
    let (groups, pods) = (setup.caches.pod_groups.clone(), setup.caches.pods.clone());
    from_plan_fn(work, 2, move |key, now| {
        let group = groups.get(key)?;
        let pods = if group.deleting() { pods.list_in(&key.namespace) } else { Vec::new() };
        Some(protection::plan_pod_group(&group, &pods, now))
    })
}

pub fn build_for_pvs(setup: &mut Setup) -> Built {
    let work = setup.work_queue("pvprotection");
    work.enqueue_on_change(&mut setup.informers.volumes);
    let volumes = setup.caches.volumes.clone();
    from_plan_fn(work, 1, move |key, now| Some(protection::plan_pv(&*volumes.get(key)?, now)))
}

pub fn build_for_attributes_classes(setup: &mut Setup) -> Built {
    let work = setup.work_queue("vacprotection");
    work.enqueue_on_change(&mut setup.informers.attributes_classes);
    let classes = setup.caches.attributes_classes.clone();
    enqueue_terminating(&mut setup.informers.volumes, &classes, &work);
    enqueue_terminating(&mut setup.informers.claims, &classes, &work);
    let (volumes, claims) = (setup.caches.volumes.clone(), setup.caches.claims.clone());
    from_plan_fn(work, 1, move |key, now| {
        Some(protection::plan_attributes_class(&*classes.get(key)?, &volumes.list(), &claims.list(), now))
    })
}

/// Queues all terminating classes on every change. There are few of them.
fn enqueue_terminating<K: Object>(source: &mut Source<K>, classes: &Cache<VolumeAttributesClass>, work: &WorkQueue) {
    let (classes, queue) = (classes.clone(), work.clone());
    source.on_change(move |_| {
        classes.list().iter().filter(|class| class.deleting()).for_each(|class| queue.add(Key::of(class.as_ref())));
    });
}
