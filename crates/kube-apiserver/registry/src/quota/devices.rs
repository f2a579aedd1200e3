//! The quota usage of ResourceClaims: their count, and the most devices of each class that they can be allocated.

use api::extended::{IMPLICIT, claim_name, class_of};
use api::quantity::{Format, Quantity};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{DeviceClass, DeviceRequest, ResourceClaim};

use crate::amounts::Amounts;
use crate::validation::text;

/// Follows the class name in quota resources such as `gpu.deviceclass.resource.k8s.io/devices`.
const OF_CLASS: &str = ".deviceclass.resource.k8s.io/devices";
/// A request for all devices is charged the most that a claim can be allocated.
const MAX_ALLOCATED: i64 = 32;

pub(crate) fn is_quota_resource(name: &str) -> bool {
    name.ends_with(OF_CLASS)
}

pub fn usage(claim: &ResourceClaim) -> Amounts {
    let mut amounts = Amounts::default();
    amounts.set_count("count/resourceclaims.resource.k8s.io", 1);
    for request in api::devices::requests(claim) {
        amounts.add(&max_devices(request));
    }
    amounts
}

/// Counts the devices as the extended resources of their classes, so that a ResourceClaim cannot bypass those quotas. A
/// pod's own claim for extended resources is already charged to the pod. `pod` is the claim's owner.
pub fn as_extended(claim: &ResourceClaim, classes: &[&DeviceClass], pod: Option<&Pod>, now: Timestamp) -> Amounts {
    let (by_class, mut amounts) = (usage(claim), Amounts::default());
    for (class, count) in by_class.iter().filter_map(|(name, count)| Some((name.strip_suffix(OF_CLASS)?, count))) {
        amounts.set(format!("requests.{IMPLICIT}{class}"), count);
        let served = classes.iter().filter_map(|class| class.spec.as_ref()?.extended_resource_name.as_deref());
        for resource in served.filter(|resource| class_of(resource, classes.iter().copied()) == Some(class)) {
            amounts.set(format!("requests.{resource}"), count);
        }
    }
    let owns_claim =
        |pod: &&Pod| claim_name(text(&pod.metadata.name), text(&pod.metadata.uid)) == text(&claim.metadata.name);
    if let Some(pod) = pod.filter(owns_claim) {
        amounts.subtract(&super::pod::usage(pod, now));
    }
    amounts.filter(|_, amount| amount > Quantity::default())
}

/// Only one alternative is allocated, and which is not known yet, so each class is charged its maximum.
fn max_devices(request: &DeviceRequest) -> Amounts {
    let mut max = Amounts::default();
    if let Some(exact) = &request.exactly {
        max.max_with(&device_usage(&exact.device_class_name, text(&exact.allocation_mode), exact.count));
    }
    for one in request.first_available.iter().flatten() {
        max.max_with(&device_usage(&one.device_class_name, text(&one.allocation_mode), one.count));
    }
    max
}

fn device_usage(class: &str, mode: &str, count: Option<i64>) -> Amounts {
    let count = if mode == "All" { MAX_ALLOCATED } else { count.unwrap_or(1) };
    Amounts::from_iter([(format!("{class}{OF_CLASS}"), Quantity::from_value(count, Format::DecimalSi))])
}
