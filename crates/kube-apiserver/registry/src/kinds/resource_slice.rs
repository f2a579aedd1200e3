//! ResourceSlice: devices that a driver offers on one node or on several.

use k8s_openapi::api::resource::v1::{Device, ResourceSlice};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::defaults::{fill, zero};
use crate::strategy::{Context, Strategy};
use crate::validation::{ErrorList, device::slice, spec};

pub struct Rules;

impl Strategy for Rules {
    type Object = ResourceSlice;

    const HAS_GENERATION: bool = true;

    fn default(&self, object: &mut ResourceSlice) {
        let sets = object.spec.shared_counters.iter_mut().flatten().map(|set| &mut set.counters);
        sets.flat_map(|counters| counters.values_mut()).for_each(|counter| default_quantity(&mut counter.value));
        for device in object.spec.devices.iter_mut().flatten() {
            device.capacity.iter_mut().flat_map(|all| all.values_mut()).for_each(|of| default_quantity(&mut of.value));
            let consumed = device.consumes_counters.iter_mut().flatten().flat_map(|of| of.counters.values_mut());
            consumed.for_each(|counter| default_quantity(&mut counter.value));
        }
    }

    fn is_prepared(&self, new: &ResourceSlice, _old: Option<&ResourceSlice>, _ctx: &Context) -> bool {
        new.spec.devices.iter().flatten().all(is_prepared)
    }

    fn prepare_create(&self, object: &mut ResourceSlice, ctx: &Context) {
        object.spec.devices.iter_mut().flatten().for_each(|device| prepare(device, ctx));
    }

    fn prepare_update(&self, new: &mut ResourceSlice, _old: &ResourceSlice, ctx: &Context) {
        new.spec.devices.iter_mut().flatten().for_each(|device| prepare(device, ctx));
    }

    fn validate_create(&self, object: &ResourceSlice, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        slice::spec(&object.spec, None, &spec(), &mut errs);
        errs
    }

    fn validate_update(&self, new: &ResourceSlice, old: &ResourceSlice, _ctx: &Context) -> ErrorList {
        let mut errs = ErrorList::new();
        slice::spec(&new.spec, Some(&old.spec), &spec(), &mut errs);
        errs
    }

    fn warnings(&self, object: &ResourceSlice) -> Vec<String> {
        let driver = &object.spec.driver;
        let upper = driver.chars().any(char::is_uppercase);
        let message =
            || format!("spec.driver: driver names should be lowercase; {driver:?} contains uppercase characters");
        upper.then(message).into_iter().collect()
    }
}

/// An omitted quantity defaults to zero.
fn default_quantity(quantity: &mut Quantity) {
    if quantity.0.is_empty() {
        *quantity = zero();
    }
}

/// Sets `timeAdded` on new taints, and drops the fields whose feature gates are off in 1.36.
fn prepare(device: &mut Device, ctx: &Context) {
    for taint in device.taints.iter_mut().flatten() {
        fill(&mut taint.time_added, Time(ctx.now));
    }
    for attribute in device.attributes.iter_mut().flat_map(|all| all.values_mut()) {
        (attribute.bools, attribute.ints, attribute.strings, attribute.versions) = (None, None, None, None);
    }
}

/// Returns whether [`prepare`] would change nothing.
fn is_prepared(device: &Device) -> bool {
    let mut attributes = device.attributes.iter().flat_map(|all| all.values());
    device.taints.iter().flatten().all(|taint| taint.time_added.is_some())
        && attributes.all(|it| it.bools.is_none() && it.ints.is_none() && it.strings.is_none() && it.versions.is_none())
}
