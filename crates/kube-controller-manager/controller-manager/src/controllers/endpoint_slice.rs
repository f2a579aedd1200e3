//! Queues a Service when it, its pods, their nodes or its EndpointSlices change.

use std::collections::HashSet;
use std::time::Duration;

use client::{Change, Key};
use controllers::endpoint_slice::{self, CONTROLLER, MANAGED_BY, Observed, SERVICE_NAME};
use controllers::meta::Meta;
use controllers::metrics::{SLICE_SYNCS, Sample};
use controllers::{Failure, Plan, topology};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::Mutex;

use super::endpoints::{enqueue_on_pod_change, only_annotations_changed};
use super::{Built, Setup, built};
use crate::index::Index;
use crate::informers::Caches;
use crate::label_index::LabelIndex;
use crate::work::{Controller, WorkQueue};

struct EndpointSliceController {
    caches: Caches,
    labels: LabelIndex,
    /// The slices of this controller, by `namespace/name` of their Service.
    slices: Index<EndpointSlice>,
    max_endpoints: usize,
    /// Services that had `topology-mode: Auto` at their last plan.
    auto: Mutex<HashSet<Key>>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("endpoint_slice");
    let slices = index_by_service(setup, CONTROLLER);
    // Without an index, every new node would cost a pass over all Services.
    let topology_aware =
        Index::new(&mut setup.informers.services, |service| topology::is_auto(service).then(String::new));
    work.enqueue_on_change(&mut setup.informers.services);
    let batch_period = setup.flags.endpointslice_updates_batch_period;
    enqueue_on_slice_change(setup, &work, CONTROLLER, batch_period);
    enqueue_on_pod_change(setup, &work, batch_period);
    let (queue, indexes) = (work.clone(), setup.indexes.clone());
    setup.informers.nodes.on_change(move |change| {
        if !matches!(change, Change::Updated { .. }) {
            for pod in indexes.pods_by_node.get(change.object().name()) {
                queue.add_each(&indexes.labels.services_of(&pod));
            }
        }
        let weight = |node: &Node| topology::zone_and_cpu(node);
        if !matches!(change, Change::Updated { old, new } if weight(old) == weight(new)) {
            topology_aware.get("").iter().for_each(|service| queue.add(Key::of(service.as_ref())));
        }
    });
    let max_endpoints = setup.flags.max_endpoints_per_slice.into();
    let controller = EndpointSliceController {
        caches: setup.caches.clone(),
        labels: setup.indexes.labels.clone(),
        slices,
        max_endpoints,
        auto: Mutex::default(),
    };
    built(work, setup.flags.concurrent_service_endpoint_syncs, controller)
}

/// Queues the Service that a changed slice of `manager` names, both before and after the change.
pub fn enqueue_on_slice_change(setup: &mut Setup, work: &WorkQueue, manager: &'static str, batch_period: Duration) {
    let queue = work.clone();
    setup.informers.endpoint_slices.on_change(move |change| {
        service_keys(change, manager).into_iter().for_each(|key| queue.add_after(key, batch_period))
    });
}

fn service_keys(change: &Change<EndpointSlice>, manager: &str) -> Vec<Key> {
    if only_annotations_changed(change, |old, new| (&old.endpoints, &old.ports) == (&new.endpoints, &new.ports)) {
        return Vec::new();
    }
    let old = if let Change::Updated { old, .. } = change { Some(old) } else { None };
    let marked = old.into_iter().chain([change.object()]).filter(|slice| slice.label(MANAGED_BY) == Some(manager));
    let mut keys =
        Vec::from_iter(marked.filter_map(|slice| Some(Key::new(slice.namespace(), slice.label(SERVICE_NAME)?))));
    keys.dedup();
    keys
}

/// Indexes one manager's slices by `namespace/name` of their Service.
pub(super) fn index_by_service(setup: &mut Setup, manager: &'static str) -> Index<EndpointSlice> {
    Index::new(&mut setup.informers.endpoint_slices, move |slice| {
        let service = slice.label(SERVICE_NAME).filter(|_| slice.label(MANAGED_BY) == Some(manager))?;
        Some(format!("{}/{service}", slice.namespace()))
    })
}

impl Controller for EndpointSliceController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, _now: Timestamp) -> Plan {
        let was_auto = self.auto.lock().remove(key);
        let Some(service) = self.caches.services.get(key) else { return Plan::default() };
        self.auto.lock().extend(topology::is_auto(&service).then(|| key.clone()));
        let mut slices = self.slices.get(&key.to_string());
        slices.sort_by(|a, b| a.name().cmp(b.name()));
        let observed = Observed {
            service: &service,
            slices: &slices,
            pods: &self.labels.pods_of(&service),
            node: &|name| self.caches.nodes.get(&Key::new("", name)),
            nodes: &|| self.caches.nodes.list(),
            max_endpoints: self.max_endpoints,
            was_auto,
        };
        endpoint_slice::plan(&observed)
    }

    fn samples(&self, _key: &Key, _plan: &Plan, code: u16, _took: std::time::Duration) -> Vec<Sample> {
        let result = match code {
            200 => "success",
            409 => "stale",
            _ => "error",
        };
        vec![SLICE_SYNCS.of(1).with("result", result)]
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_slice_that_loses_its_labels_is_missed() {
        let mut old = EndpointSlice::default();
        old.metadata.labels =
            Some([(MANAGED_BY.into(), CONTROLLER.into()), (SERVICE_NAME.into(), "web".into())].into());
        let change = Change::Updated { old: Arc::new(old), new: Arc::default() };
        assert_eq!(service_keys(&change, CONTROLLER), [Key::new("", "web")]);
    }

    #[test]
    fn a_metadata_change_on_a_slice_does_not_queue_its_service() {
        let mut old = EndpointSlice::default();
        old.metadata.labels =
            Some([(MANAGED_BY.into(), CONTROLLER.into()), (SERVICE_NAME.into(), "web".into())].into());
        let mut stamped = old.clone();
        stamped.metadata.annotations = Some([("at".into(), "now".into())].into());
        let woken =
            |new| service_keys(&Change::Updated { old: Arc::new(old.clone()), new: Arc::new(new) }, CONTROLLER).len();
        assert_eq!([stamped.clone(), EndpointSlice { ports: Some(Vec::new()), ..stamped }].map(woken), [0, 1]);
    }
}
