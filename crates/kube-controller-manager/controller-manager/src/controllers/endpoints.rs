//! Queues a Service when it, its pods or its Endpoints change.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::{Change, Key};
use controllers::endpoints::{self, ObservedState};
use controllers::meta::Meta;
use controllers::plan::Op;
use controllers::{Failure, Plan, pods, service_pods};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Service};
use parking_lot::Mutex;

use super::{Built, Setup, built};
use crate::informers::Caches;
use crate::label_index::LabelIndex;
use crate::work::{Controller, WorkQueue};

struct EndpointsController {
    caches: Caches,
    labels: LabelIndex,
    /// Deleted Services whose manually managed Endpoints are still in the cache.
    deleted: Arc<Mutex<HashMap<Key, Arc<Service>>>>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("endpoint");
    let controller = EndpointsController {
        caches: setup.caches.clone(),
        labels: setup.indexes.labels.clone(),
        deleted: Arc::default(),
    };
    let (all, deleted) = (setup.caches.endpoints.clone(), controller.deleted.clone());
    setup.informers.services.on_change(move |change| {
        let Change::Deleted(service) = change else { return };
        let key = Key::of(service.as_ref());
        if all.get(&key).is_some_and(|found| endpoints::is_leftover_of(&found, service)) {
            deleted.lock().insert(key, service.clone());
        }
    });
    work.enqueue_on_change(&mut setup.informers.services);
    let queue = work.clone();
    setup.informers.endpoints.on_change(move |change| {
        if !only_annotations_changed(change, |old, new| old.subsets == new.subsets) {
            queue.add(Key::of(change.object().as_ref()));
        }
    });
    enqueue_on_pod_change(setup, &work, setup.flags.endpoint_updates_batch_period);
    built(work, setup.flags.concurrent_endpoint_syncs, controller)
}

/// Such updates are ignored to prevent a hot loop: a webhook may add a label and a timestamp annotation to each write,
/// and the controller would keep removing the label.
pub fn only_annotations_changed<K: Meta>(change: &Change<K>, is_same_content: fn(&K, &K) -> bool) -> bool {
    let Change::Updated { old, new } = change else { return false };
    let (before, after) = (old.meta(), new.meta());
    (&before.labels, &before.owner_references, old.deleting())
        == (&after.labels, &after.owner_references, new.deleting())
        && is_same_content(old, new)
}

/// Queues the Services that select a changed pod, both before and after the change.
pub fn enqueue_on_pod_change(setup: &mut Setup, work: &WorkQueue, batch_period: Duration) {
    let (labels, queue) = (setup.indexes.labels.clone(), work.clone());
    setup.informers.pods.on_change(move |change| {
        if !is_relevant(change) {
            return;
        }
        let old = if let Change::Updated { old, .. } = change { Some(old) } else { None };
        let new = change.object();
        let relabelled = old.filter(|old| old.meta().labels != new.meta().labels);
        let selecting = relabelled.into_iter().chain([new]).flat_map(|pod| labels.services_of(pod));
        selecting.for_each(|service| queue.add_after(Key::of(service.as_ref()), batch_period));
    });
}

/// Whether a pod change can affect its endpoint.
fn is_relevant(change: &Change<Pod>) -> bool {
    let Change::Updated { old, new } = change else { return true };
    let facts = |pod: &Pod| {
        let addresses: Vec<String> = service_pods::addresses(pod).into_iter().map(str::to_owned).collect();
        (addresses, pods::is_ready(pod), pods::is_terminal(pod), pod.deleting(), pods::node_name(pod).to_owned())
    };
    old.meta().labels != new.meta().labels || facts(old) != facts(new)
}

impl EndpointsController {
    fn delete_leftover(&self, key: &Key) -> Option<Op> {
        let service = self.deleted.lock().remove(key)?;
        let left = self.caches.endpoints.get(key).filter(|found| endpoints::is_leftover_of(found, &service))?;
        self.deleted.lock().entry(key.clone()).or_insert(service);
        Some(Op::delete_unchanged(&*left))
    }
}

impl Controller for EndpointsController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, _now: Timestamp) -> Plan {
        let service = self.caches.services.get(key);
        if let Some(op) = self.delete_leftover(key).filter(|_| service.is_none()) {
            return op.into();
        }
        let pods = service.as_ref().map(|service| self.labels.pods_of(service)).unwrap_or_default();
        let endpoints = self.caches.endpoints.get(key);
        endpoints::plan(&ObservedState { service: service.as_deref(), endpoints: endpoints.as_deref(), pods: &pods })
    }
}
