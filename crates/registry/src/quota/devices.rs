//! ResourceClaims: how many there are, and how many devices of each class they may come to hold.

use api::quantity::{Format, Quantity};
use k8s_openapi::api::resource::v1::{DeviceRequest, ResourceClaim};

use crate::amounts::Amounts;
use crate::validation::text;

/// `gpu.deviceclass.resource.k8s.io/devices`
const OF_CLASS: &str = ".deviceclass.resource.k8s.io/devices";
/// Who asks for all devices is charged as many as a claim can be given.
const MAX_ALLOCATED: i64 = 32;

pub fn is_measured(name: &str) -> bool {
    name.ends_with(OF_CLASS)
}

pub fn usage(claim: &ResourceClaim) -> Amounts {
    let mut amounts = Amounts::default();
    amounts.set_count("count/resourceclaims.resource.k8s.io", 1);
    for request in claim.spec.devices.iter().flat_map(|devices| devices.requests.iter().flatten()) {
        amounts.add(&at_most(request));
    }
    amounts
}

/// Of alternatives only one is met, and nobody knows yet which.
fn at_most(request: &DeviceRequest) -> Amounts {
    let mut most = Amounts::default();
    if let Some(exact) = &request.exactly {
        most.raise(&devices(&exact.device_class_name, text(&exact.allocation_mode), exact.count));
    }
    for one in request.first_available.iter().flatten() {
        most.raise(&devices(&one.device_class_name, text(&one.allocation_mode), one.count));
    }
    most
}

fn devices(class: &str, mode: &str, count: Option<i64>) -> Amounts {
    let count = if mode == "All" { MAX_ALLOCATED } else { count.unwrap_or(1) };
    Amounts::from_iter([(format!("{class}{OF_CLASS}"), Quantity::from_value(count, Format::DecimalSi))])
}
