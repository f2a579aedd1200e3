//! Queues Endpoints when they, their Service or their mirrored slices change.

use client::Key;
use controllers::endpoint_slice_mirroring::{self, CONTROLLER, ObservedState};
use controllers::meta::Meta;
use controllers::metrics::{MIRROR_DURATION, Sample};
use controllers::{Failure, Plan};
use jiff::Timestamp;
use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::endpoint_slice::{enqueue_on_slice_change, index_by_service};
use super::{Built, Setup, built};
use crate::index::Index;
use crate::informers::Caches;
use crate::work::Controller;

struct EndpointSliceMirroringController {
    caches: Caches,
    /// The slices of this controller, by `namespace/name` of their Service.
    slices: Index<EndpointSlice>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("endpoint_slice_mirroring");
    let slices = index_by_service(setup, CONTROLLER);
    work.enqueue_on_change(&mut setup.informers.endpoints);
    work.enqueue_on_change(&mut setup.informers.services);
    enqueue_on_slice_change(setup, &work, CONTROLLER, setup.flags.mirroring_endpointslice_updates_batch_period);
    built(
        work,
        setup.flags.mirroring_concurrent_service_endpoint_syncs,
        EndpointSliceMirroringController { caches: setup.caches.clone(), slices },
    )
}

impl Controller for EndpointSliceMirroringController {
    fn samples(&self, _key: &Key, _plan: &Plan, _code: u16, took: std::time::Duration) -> Vec<Sample> {
        vec![MIRROR_DURATION.of(took.as_secs_f64())]
    }

    fn plan(&self, key: &Key, _failure: Option<&Failure>, _now: Timestamp) -> Plan {
        let mut slices = self.slices.get(&key.to_string());
        slices.sort_by(|a, b| a.name().cmp(b.name()));
        let (endpoints, service) = (self.caches.endpoints.get(key), self.caches.services.get(key));
        endpoint_slice_mirroring::plan(&ObservedState {
            endpoints: endpoints.as_deref(),
            service: service.as_deref(),
            slices: &slices,
        })
    }
}
