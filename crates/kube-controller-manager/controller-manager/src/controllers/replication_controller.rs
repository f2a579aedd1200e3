//! Queues a ReplicationController when it or one of its pods changes.

use client::Key;
use controllers::meta::Meta;
use controllers::replication_controller::{self, ObservedState};
use controllers::selector::Labels;
use controllers::{Failure, Plan, selector};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, ReplicationController};

use super::{Built, Setup, built};
use crate::indexes::Indexes;
use crate::informers::Cache;
use crate::work::{Controller, adopters};

struct ReplicationManager {
    controllers: Cache<ReplicationController>,
    indexes: Indexes,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("replicationmanager");
    work.enqueue_on_change(&mut setup.informers.replication_controllers);
    work.enqueue_owner::<ReplicationController, Pod>(&mut setup.informers.pods);
    let selects = |controller: &ReplicationController, labels: Option<&Labels>| {
        let wanted = controller.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        wanted.is_some_and(|wanted| !wanted.is_empty() && selector::contains(labels, wanted))
    };
    work.enqueue_adopters(&mut setup.informers.pods, adopters(&setup.caches.replication_controllers, selects));
    let manager = ReplicationManager {
        controllers: setup.caches.replication_controllers.clone(),
        indexes: setup.indexes.clone(),
    };
    built(work, setup.flags.concurrent_rc_syncs, manager)
}

impl Controller for ReplicationManager {
    fn plan(&self, key: &Key, failure: Option<&Failure>, now: Timestamp) -> Plan {
        let Some(controller) = self.controllers.get(key) else { return Plan::default() };
        let pods = self.indexes.pods.owned_and_orphans(controller.uid(), &key.namespace);
        replication_controller::plan(&ObservedState { controller: &controller, pods: &pods, failure }, now)
    }
}
