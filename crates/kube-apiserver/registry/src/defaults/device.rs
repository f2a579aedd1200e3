//! The defaults of ResourceClaims.

use k8s_openapi::api::resource::v1::{DeviceToleration, ResourceClaimSpec};

use super::{fill_number, fill_text};

/// A request defaults to exactly one device.
pub fn default_resource_claim(spec: &mut ResourceClaimSpec) {
    let devices = spec.devices.get_or_insert_default();
    for request in devices.requests.iter_mut().flatten() {
        if let Some(exactly) = &mut request.exactly {
            default_allocation_mode(&mut exactly.allocation_mode, &mut exactly.count);
            default_tolerations(&mut exactly.tolerations);
        }
        for alternative in request.first_available.iter_mut().flatten() {
            default_allocation_mode(&mut alternative.allocation_mode, &mut alternative.count);
            default_tolerations(&mut alternative.tolerations);
        }
    }
}

fn default_allocation_mode(mode: &mut Option<String>, count: &mut Option<i64>) {
    fill_text(mode, "ExactCount");
    if mode.as_deref() == Some("ExactCount") {
        fill_number(count, 1);
    }
}

pub fn default_tolerations(list: &mut Option<Vec<DeviceToleration>>) {
    for toleration in list.iter_mut().flatten() {
        fill_text(&mut toleration.operator, "Equal");
    }
}
