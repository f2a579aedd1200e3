//! Queues a ServiceCIDR when it changes, and all terminating ones when any ServiceCIDR changes or an IPAddress is
//! deleted.

use client::kube::{Api, Client};
use client::{Change, Key};
use controllers::meta::Meta as _;
use controllers::service_cidr::{self, ObservedState};
use controllers::{Failure, Plan};
use futures::future::BoxFuture;
use jiff::Timestamp;
use k8s_openapi::api::networking::v1::{IPAddress, ServiceCIDR};

use super::{Built, Setup, built};
use crate::informers::Cache;
use crate::work::{Controller, WorkQueue, is_unused};

struct ServiceCidrController {
    ranges: Cache<ServiceCIDR>,
    addresses: Cache<IPAddress>,
}

pub fn build(setup: &mut Setup) -> Built {
    let work = setup.work_queue("ipaddresses");
    let enqueue_terminating = |ranges: &Cache<ServiceCIDR>, work: &WorkQueue| {
        ranges.list().iter().filter(|range| range.deleting()).for_each(|range| work.add(Key::of(range.as_ref())));
    };
    let (ranges, queue) = (setup.caches.service_cidrs.clone(), work.clone());
    setup.informers.service_cidrs.on_change(move |change| {
        queue.add(Key::of(change.object().as_ref()));
        enqueue_terminating(&ranges, &queue);
    });
    let (ranges, queue) = (setup.caches.service_cidrs.clone(), work.clone());
    setup.informers.ip_addresses.on_change(move |change| {
        if matches!(change, Change::Deleted(..)) {
            enqueue_terminating(&ranges, &queue);
        }
    });
    let controller = ServiceCidrController {
        ranges: setup.caches.service_cidrs.clone(),
        addresses: setup.caches.ip_addresses.clone(),
    };
    built(work, 1, controller)
}

impl Controller for ServiceCidrController {
    fn plan(&self, key: &Key, _failure: Option<&Failure>, now: Timestamp) -> Plan {
        let Some(range) = self.ranges.get(key) else { return Plan::default() };
        let (ranges, addresses) = (self.ranges.list(), self.addresses.list());
        service_cidr::plan(&range, &ObservedState { ranges: &ranges, addresses: &addresses }, now)
    }

    fn confirm_plan(&self, key: &Key, plan: &Plan, client: &Client) -> Option<BoxFuture<'static, bool>> {
        let range = self.ranges.get(key).filter(|_| plan.removes_finalizer())?;
        Some(Box::pin(is_unused(Api::all(client.clone()), service_cidr::only_covered_by(&range, &self.ranges.list()))))
    }
}
