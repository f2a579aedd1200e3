//! The indexes that several controllers share.

use std::sync::Arc;

use controllers::meta::Meta;
use controllers::{pods, protection};
use k8s_openapi::api::apps::v1::{ControllerRevision, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;

use crate::index::Index;
use crate::informers::{Informers, Object, Source};
use crate::label_index::LabelIndex;

/// Objects by their controller's UID, and orphans by namespace.
pub struct OwnerIndex<K> {
    by_owner: Index<K>,
    orphans: Index<K>,
}

impl<K> Clone for OwnerIndex<K> {
    fn clone(&self) -> Self {
        Self { by_owner: self.by_owner.clone(), orphans: self.orphans.clone() }
    }
}

impl<K: Object> OwnerIndex<K> {
    fn new(source: &mut Source<K>) -> Self {
        Self {
            by_owner: Index::new(source, |object| object.controller().map(|owner| owner.uid.clone())),
            orphans: Index::new(source, |object| object.controller().is_none().then(|| object.namespace().to_owned())),
        }
    }

    pub fn of(&self, uid: &str) -> Vec<Arc<K>> {
        self.by_owner.get(uid)
    }

    pub fn owned_and_orphans(&self, uid: &str, namespace: &str) -> Vec<Arc<K>> {
        let mut all = self.of(uid);
        all.extend(self.orphans.get(namespace));
        all
    }
}

#[derive(Clone)]
pub struct Indexes {
    pub pods: OwnerIndex<Pod>,
    pub pods_by_node: Index<Pod>,
    pub labels: LabelIndex,
    /// Pods by `namespace/name` of their PVCs.
    pub pods_by_claim: Index<Pod>,
    pub replica_sets: OwnerIndex<ReplicaSet>,
    pub revisions: OwnerIndex<ControllerRevision>,
    pub jobs: OwnerIndex<Job>,
}

impl Indexes {
    pub fn new(informers: &mut Informers) -> Self {
        let node = |pod: &Pod| Some(pods::node_name(pod).to_owned()).filter(|name| !name.is_empty());
        Self {
            pods: OwnerIndex::new(&mut informers.pods),
            pods_by_node: Index::new(&mut informers.pods, node),
            labels: LabelIndex::new(informers),
            pods_by_claim: Index::new(&mut informers.pods, |pod| {
                Vec::from_iter(protection::pvc_names(pod).map(|name| format!("{}/{name}", pod.namespace())))
            }),
            replica_sets: OwnerIndex::new(&mut informers.replica_sets),
            revisions: OwnerIndex::new(&mut informers.controller_revisions),
            jobs: OwnerIndex::new(&mut informers.jobs),
        }
    }
}
