//! Validates the status of a ResourceClaim: its allocation, its consumers and the driver's device statuses.

use std::collections::BTreeSet;

use k8s_openapi::api::resource::v1::{
    AllocatedDeviceStatus, AllocationResult, DeviceRequestAllocationResult, NetworkDeviceData, ResourceClaim,
    ResourceClaimConsumerReference, ResourceClaimStatus,
};

use super::claim::RequestNames;
use super::{
    Error, ErrorList, MAX_CONFIGS, Path, binding_conditions, bounded_list, bounded_set, names, object, opaque_config,
    tolerations,
};
use crate::validation::{condition, immutable, max_bytes, max_items, one_of, required, selector, text};

const MAX_CONSUMERS: usize = 256;
const MAX_RESULTS: usize = 32;
const MAX_CONDITIONS: usize = 8;
const MAX_DATA_BYTES: usize = 10 << 10;
const MAX_ADDRESSES: usize = 16;
const MAX_INTERFACE_NAME_BYTES: usize = 256;
const MAX_HARDWARE_ADDRESS_BYTES: usize = 128;

/// A device, or a share of one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SharedDeviceId<'a> {
    driver: &'a str,
    pool: &'a str,
    device: &'a str,
    share: &'a str,
}

impl<'a> SharedDeviceId<'a> {
    fn from_allocation(of: &'a DeviceRequestAllocationResult) -> Self {
        Self { driver: &of.driver, pool: &of.pool, device: &of.device, share: text(&of.share_id) }
    }

    fn from_status(of: &'a AllocatedDeviceStatus) -> Self {
        Self { driver: &of.driver, pool: &of.pool, device: &of.device, share: text(&of.share_id) }
    }

    /// Formats the ID as upstream prints its Go struct.
    fn to_go_string(&self) -> String {
        let Self { driver, pool, device, share } = self;
        format!("{{\"Driver\":{driver:?},\"Pool\":{pool:?},\"Device\":{device:?},\"ShareID\":{share:?}}}")
    }
}

pub fn update(new: &ResourceClaim, old: &ResourceClaim, path: &Path, errs: &mut ErrorList) {
    let none = ResourceClaimStatus::default();
    let (now, before) = (new.status.as_ref().unwrap_or(&none), old.status.as_ref().unwrap_or(&none));
    let at = path.child("reservedFor");
    bounded_set(&now.reserved_for, MAX_CONSUMERS, |consumer| consumer.uid.as_str(), &at, errs, consumer);
    devices(now, &path.child("devices"), errs);
    reservations(now, before, new.metadata.deletion_timestamp.is_some(), &at, errs);
    let at = path.child("allocation");
    match (&now.allocation, &before.allocation) {
        (Some(now), Some(before)) => immutable(now, before, &at, errs),
        (Some(now), None) => allocation(now, &RequestNames::of(api::devices::device_claim(new)), &at, errs),
        _ => {}
    }
}

fn consumer(consumer: &ResourceClaimConsumerReference, path: &Path, errs: &mut ErrorList) {
    required(&consumer.resource, &path.child("resource"), errs);
    required(&consumer.name, &path.child("name"), errs);
    required(&consumer.uid, &path.child("uid"), errs);
}

/// Only an allocated claim can be reserved, and one that is being deleted gets no new consumers.
fn reservations(
    now: &ResourceClaimStatus,
    before: &ResourceClaimStatus,
    deleted: bool,
    path: &Path,
    errs: &mut ErrorList,
) {
    let consumers = now.reserved_for.as_deref().unwrap_or_default();
    let known = before.reserved_for.as_deref().unwrap_or_default();
    if !consumers.is_empty() && now.allocation.is_none() {
        errs.push(Error::forbidden(path, "may not be specified when `allocated` is not set"));
    } else if deleted && consumers.iter().any(|consumer| !known.contains(consumer)) {
        let detail = "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
        errs.push(Error::forbidden(path, detail));
    }
}

fn allocation(given: &AllocationResult, requests: &RequestNames<'_>, path: &Path, errs: &mut ErrorList) {
    if let Some(devices) = &given.devices {
        let path = path.child("devices");
        bounded_list(&devices.results, MAX_RESULTS, &path.child("results"), errs, |given, path, errs| {
            result(given, requests, path, errs);
        });
        // The limit covers the configurations of both the class and the claim.
        bounded_list(&devices.config, 2 * MAX_CONFIGS, &path.child("config"), errs, |config, path, errs| {
            one_of(&config.source, &["FromClaim", "FromClass"], &path.child("source"), errs);
            requests.check_references(&config.requests, &path.child("requests"), errs);
            opaque_config(config.opaque.as_ref(), false, path, errs);
        });
    }
    if let Some(nodes) = &given.node_selector {
        selector::node_selector(nodes, &path.child("nodeSelector"), errs);
    }
}

fn result(given: &DeviceRequestAllocationResult, requests: &RequestNames<'_>, path: &Path, errs: &mut ErrorList) {
    requests.check_reference(&given.request, &path.child("request"), errs);
    names::driver(&given.driver, &path.child("driver"), errs);
    names::pool(&given.pool, &path.child("pool"), errs);
    names::label(&given.device, &path.child("device"), errs);
    binding_conditions(&given.binding_conditions, &given.binding_failure_conditions, path, errs);
    tolerations(&given.tolerations, &path.child("tolerations"), errs);
    if let Some(id) = &given.share_id {
        names::share_id(id, &path.child("shareID"), errs);
    }
    for name in given.consumed_capacity.iter().flatten().map(|(name, _)| name) {
        names::qualified(name, &path.child("consumedCapacity"), errs);
    }
}

fn devices(status: &ResourceClaimStatus, path: &Path, errs: &mut ErrorList) {
    let results = status.allocation.iter().flat_map(|a| &a.devices).flat_map(|d| d.results.iter().flatten());
    let allocated: BTreeSet<_> = results.map(SharedDeviceId::from_allocation).collect();
    bounded_list(&status.devices, usize::MAX, path, errs, |device, path, errs| {
        self::device(device, &allocated, path, errs);
    });
    let mut seen = BTreeSet::new();
    for (at, device) in status.devices.iter().flatten().enumerate() {
        if !seen.insert(SharedDeviceId::from_status(device)) {
            errs.push(Error::duplicate_json(&path.index(at), &SharedDeviceId::from_status(device).to_go_string()));
        }
    }
}

fn device(of: &AllocatedDeviceStatus, allocated: &BTreeSet<SharedDeviceId<'_>>, path: &Path, errs: &mut ErrorList) {
    names::driver(&of.driver, &path.child("driver"), errs);
    names::pool(&of.pool, &path.child("pool"), errs);
    names::label(&of.device, &path.child("device"), errs);
    if let Some(id) = &of.share_id {
        names::share_id(id, &path.child("shareID"), errs);
    }
    let id = SharedDeviceId::from_status(of);
    if !allocated.contains(&id) {
        errs.push(Error::invalid_json(path, &id.to_go_string(), "must be an allocated device in the claim"));
    }
    let (at, count) = (path.child("conditions"), of.conditions.as_ref().map_or(0, Vec::len));
    max_items(count, MAX_CONDITIONS, &at, errs);
    condition::validate_conditions(&of.conditions, &at, errs);
    if let Some(data) = &of.data {
        object(&data.0, MAX_DATA_BYTES, &path.child("data"), errs);
    }
    if let Some(data) = &of.network_data {
        network_data(data, &path.child("networkData"), errs);
    }
}

fn network_data(data: &NetworkDeviceData, path: &Path, errs: &mut ErrorList) {
    max_bytes(text(&data.interface_name).len(), MAX_INTERFACE_NAME_BYTES, &path.child("interfaceName"), errs);
    max_bytes(text(&data.hardware_address).len(), MAX_HARDWARE_ADDRESS_BYTES, &path.child("hardwareAddress"), errs);
    bounded_set(&data.ips, MAX_ADDRESSES, String::as_str, &path.child("ips"), errs, |address, path, errs| {
        let detail = match gosyntax::net::cidr(address) {
            None => "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)".to_owned(),
            Some(parsed) if parsed.to_string() != *address => format!("must be in canonical form (\"{parsed}\")"),
            Some(_) => return,
        };
        errs.push(Error::invalid(path, address.as_str(), &detail));
    });
}
