//! Watches pods with ResourceClaims, ResourceClaims and their templates. Pods and ResourceClaims share one queue.

use api::devices::{claims_of, consumers, entries};
use client::{Change, Key};
use controllers::meta::Meta;
use controllers::resource_claim::{self, ClaimContext, PodContext, is_done};
use controllers::{Plan, pods};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;

use super::{Built, Setup, from_plan_fn};
use crate::index::Index;
use crate::informers::Caches;
use crate::work::owner_key;

/// The name prefix in a pod's key. A ResourceClaim's name cannot contain a colon.
const POD_KEY_PREFIX: &str = "pod:";

fn pod_key(namespace: &str, name: &str) -> Key {
    Key::new(namespace, &format!("{POD_KEY_PREFIX}{name}"))
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("resource_claim");
    let owned = Index::new(&mut setup.informers.device_claims, |claim| Some(claim.controller()?.uid.clone()));
    let users = Index::new(&mut setup.informers.pods, |pod| entries(pod).next().map(|_| pod.namespace().to_owned()));
    let (queue, by_owner) = (work.clone(), owned.clone());
    setup.informers.pods.on_change(move |change| {
        let pod = change.object();
        if entries(pod).next().is_some() {
            queue.add(pod_key(pod.namespace(), pod.name()));
            claims_of(pod).for_each(|claim| queue.add(Key::new(pod.namespace(), claim)));
        }
        by_owner.get(pod.uid()).iter().for_each(|claim| queue.add(Key::of(claim.as_ref())));
    });
    work.enqueue_on_change(&mut setup.informers.device_claims);
    let (queue, waiting) = (work.clone(), users.clone());
    setup.informers.device_claims.on_change(move |change| {
        let claim = change.object();
        match owner_key::<Pod, ResourceClaim>(claim) {
            Some(owner) => queue.add(pod_key(&owner.namespace, &owner.name)),
            None if matches!(change, Change::Deleted(_)) => {}
            None => {
                let is_new = |pod: &Pod| consumers(claim).iter().all(|consumer| consumer.uid != pod.uid());
                let mut pods = waiting.get(claim.namespace());
                pods.retain(|pod| {
                    !pods::node_name(pod).is_empty() && claims_of(pod).any(|name| name == claim.name()) && is_new(pod)
                });
                pods.iter().for_each(|pod| queue.add(pod_key(pod.namespace(), pod.name())));
            }
        }
    });
    let (queue, waiting) = (work.clone(), users.clone());
    setup.informers.claim_templates.on_change(move |change| {
        waiting.get(change.object().namespace()).iter().for_each(|pod| queue.add(pod_key(pod.namespace(), pod.name())));
    });
    let caches = setup.caches.clone();
    from_plan_fn(work, setup.flags.concurrent_resourceclaim_syncs.into(), move |key, _now| {
        plan(&caches, &owned, &users, key)
    })
}

/// `owned` indexes ResourceClaims by the UID of their pod, and `users` the pods that have claims by namespace.
fn plan(caches: &Caches, owned: &Index<ResourceClaim>, users: &Index<Pod>, key: &Key) -> Option<Plan> {
    let in_namespace = |name: &str| Key::new(&key.namespace, name);
    let pod = |name: &str| caches.pods.get(&in_namespace(name));
    let claim = |name: &str| caches.device_claims.get(&in_namespace(name));
    if let Some(name) = key.name.strip_prefix(POD_KEY_PREFIX) {
        let pod = pod(name)?;
        let template = |name: &str| caches.claim_templates.get(&in_namespace(name));
        let observed = PodContext { owned: &owned.get(pod.uid()), claim: &claim, template: &template };
        return Some(resource_claim::plan_pod(&pod, &observed));
    }
    let waits =
        |pod: &Pod| pods::node_name(pod).is_empty() && !is_done(pod) && claims_of(pod).any(|name| name == key.name);
    let is_awaited = || users.get(&key.namespace).iter().any(|pod| waits(pod));
    Some(resource_claim::plan_claim(&*claim(&key.name)?, &ClaimContext { pod: &pod, is_awaited: &is_awaited }))
}
