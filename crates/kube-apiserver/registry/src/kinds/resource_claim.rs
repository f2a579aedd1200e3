//! ResourceClaim. Its spec is immutable, and its status has the allocated devices.

use std::collections::BTreeSet;

use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimStatus};

use crate::defaults::device as defaults;
use crate::strategy::{Context, Strategy};
use crate::validation::{ErrorList, device, immutable, spec, status};

pub struct Rules;

impl Strategy for Rules {
    type Object = ResourceClaim;

    const PREPARE_KEEPS_SPEC: bool = true;

    /// Upstream always serializes the status.
    fn default(&self, object: &mut ResourceClaim) {
        defaults::default_resource_claim(object.spec.get_or_insert_default());
        let status = object.status.get_or_insert_default();
        let Some(allocation) = &mut status.allocation else { return };
        for result in allocation.devices.get_or_insert_default().results.iter_mut().flatten() {
            defaults::default_tolerations(&mut result.tolerations);
        }
    }

    fn prepare_create(&self, object: &mut ResourceClaim, _ctx: &Context) {
        object.status = Some(ResourceClaimStatus::default());
    }

    fn prepare_update(&self, new: &mut ResourceClaim, old: &ResourceClaim, ctx: &Context) {
        super::reset_spec_or_status!(new, old, ctx);
        super::keep_metadata(&mut new.metadata, &old.metadata, ctx);
        if ctx.status {
            keep_gated_allocation(new, old);
            drop_deallocated_statuses(new, old);
        }
    }

    fn validate_create(&self, object: &ResourceClaim, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        object.spec.iter().for_each(|claim| device::claim::spec(claim, &spec(), &mut errs));
        errs
    }

    fn validate_update(&self, new: &ResourceClaim, old: &ResourceClaim, ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        if ctx.status {
            device::status::update(new, old, &status(), &mut errs);
        } else {
            immutable(&new.spec, &old.spec, &spec(), &mut errs);
        }
        errs
    }
}

/// Restores `skipNodeOperations`, which defaulting drops, if the immutable allocation is otherwise the stored one.
fn keep_gated_allocation(new: &mut ResourceClaim, old: &ResourceClaim) {
    let (Some(status), Some(stored)) = (&mut new.status, api::devices::allocation(old)) else { return };
    let mut defaulted = stored.clone();
    let results = defaulted.devices.iter_mut().flat_map(|devices| devices.results.iter_mut().flatten());
    results.for_each(|result| result.skip_node_operations = None);
    if status.allocation == Some(defaulted) {
        status.allocation = Some(stored.clone());
    }
}

/// Drops the statuses of devices that are no longer allocated.
fn drop_deallocated_statuses(new: &mut ResourceClaim, old: &ResourceClaim) {
    let kept = allocated_devices(new);
    let deallocated: BTreeSet<_> = allocated_devices(old).difference(&kept).cloned().collect();
    let Some(status) = &mut new.status else { return };
    let Some(devices) = &mut status.devices else { return };
    devices.retain(|of| !deallocated.contains(&[of.driver.clone(), of.pool.clone(), of.device.clone()]));
    if devices.is_empty() {
        status.devices = None;
    }
}

/// Returns the driver, pool and device name of each allocation result.
fn allocated_devices(claim: &ResourceClaim) -> BTreeSet<[String; 3]> {
    let allocation = claim.status.as_ref().and_then(|status| status.allocation.as_ref());
    let results = allocation.and_then(|allocation| allocation.devices.as_ref()).and_then(|d| d.results.as_ref());
    results.into_iter().flatten().map(|of| [of.driver.clone(), of.pool.clone(), of.device.clone()]).collect()
}
