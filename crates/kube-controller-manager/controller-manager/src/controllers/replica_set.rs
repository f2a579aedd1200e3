//! Queues a ReplicaSet when it or one of its pods changes.

use std::sync::Arc;

use client::Key;
use controllers::meta::Meta;
use controllers::metrics::REPLICA_SET_SKIPS;
use controllers::replica_set::{self, ObservedState};
use controllers::{Failure, Plan};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::Pod;

use super::{Built, Setup, built};
use crate::indexes::Indexes;
use crate::informers::Cache;
use crate::work::Controller;

struct ReplicaSetController {
    sets: Cache<ReplicaSet>,
    indexes: Indexes,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("replicaset");
    work.enqueue_on_change(&mut setup.informers.replica_sets);
    work.enqueue_owner::<ReplicaSet, Pod>(&mut setup.informers.pods);
    let labels = setup.indexes.labels.clone();
    work.enqueue_adopters(&mut setup.informers.pods, move |pod| {
        labels.replica_sets_of(pod).iter().map(|set| Key::of(set.as_ref())).collect()
    });
    let controller = ReplicaSetController { sets: setup.caches.replica_sets.clone(), indexes: setup.indexes.clone() };
    Built { skips: Some(&REPLICA_SET_SKIPS), ..built(work, setup.flags.concurrent_replicaset_syncs, controller) }
}

impl Controller for ReplicaSetController {
    fn plan(&self, key: &Key, failure: Option<&Failure>, now: Timestamp) -> Plan {
        let Some(set) = self.sets.get(key) else { return Plan::default() };
        let pods = self.indexes.pods.owned_and_orphans(set.uid(), &key.namespace);
        // The pods of sibling ReplicaSets are needed only to rank pods for a scale-down.
        let shrinks = pods.len() > usize::try_from(set.spec.replicas.unwrap_or(1)).unwrap_or(0);
        let related: Vec<Arc<Pod>> = match set.controller().filter(|_| shrinks) {
            Some(owner) => {
                let siblings = self.indexes.replica_sets.of(&owner.uid);
                siblings.iter().flat_map(|sibling| self.indexes.pods.of(sibling.uid())).collect()
            }
            None => self.indexes.pods.of(set.uid()),
        };
        replica_set::plan(&ObservedState { set: &set, pods: &pods, related: &related, failure }, now)
    }
}
