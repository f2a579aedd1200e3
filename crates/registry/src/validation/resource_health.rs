//! The health of devices, as a kubelet reports it in the statuses of containers.

use k8s_openapi::api::core::v1::{Container, PodSpec, PodStatus, ResourceStatus};

use super::{Error, ErrorList, Path, items, repeated, supported, text};

const FIELD: &str = "allocatedResourcesStatus";
const HEALTHS: [&str; 3] = ["Healthy", "Unhealthy", "Unknown"];
const MAX_MESSAGE_BYTES: usize = 1024;

pub fn reported(now: &PodStatus, spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let init = spec.init_containers.as_deref().unwrap_or_default();
    for (statuses, containers, field) in [
        (&now.container_statuses, spec.containers.as_slice(), "containerStatuses"),
        (&now.init_container_statuses, init, "initContainerStatuses"),
    ] {
        for (path, status) in items(statuses, &path.child(field)) {
            let Some(reports) = &status.allocated_resources_status else { continue };
            let container = containers.iter().find(|container| container.name == status.name);
            for (i, report) in reports.iter().enumerate() {
                let path = path.child(FIELD).index(i);
                container.iter().for_each(|container| name(&report.name, container, &path.child("name"), errs));
                devices(report, &path.child("resources"), errs);
            }
        }
    }
    for (path, status) in items(&now.ephemeral_container_statuses, &path.child("ephemeralContainerStatuses")) {
        if status.allocated_resources_status.as_ref().is_some_and(|reports| !reports.is_empty()) {
            errs.push(Error::forbidden(&path.child(FIELD), "must not be specified in container status"));
        }
    }
}

/// Health is reported only of what the container asks for.
fn name(name: &str, container: &Container, path: &Path, errs: &mut ErrorList) {
    let asked = container.resources.as_ref();
    let Some(claim) = name.strip_prefix("claim:") else {
        if !asked.and_then(|asked| asked.requests.as_ref()).is_some_and(|requests| requests.contains_key(name)) {
            errs.push(Error::invalid(path, name, "must match one of the container's resource requests"));
        }
        return;
    };
    let named = claim.split_once('/').unwrap_or((claim, ""));
    let mut claims = asked.into_iter().flat_map(|asked| asked.claims.iter().flatten());
    if !claims.any(|claim| (claim.name.as_str(), text(&claim.request)) == named) {
        let why = "must match one of the container's resource claims in a format 'claim:<claimName>/<request>' or \
                   'claim:<claimName>' if request is empty";
        errs.push(Error::invalid(path, name, why));
    }
}

fn devices(report: &ResourceStatus, path: &Path, errs: &mut ErrorList) {
    for (path, device) in items(&report.resources, path) {
        supported(text(&device.health), &HEALTHS, &path.child("health"), errs);
        if text(&device.message).len() > MAX_MESSAGE_BYTES {
            errs.push(Error::too_long(&path.child("message"), MAX_MESSAGE_BYTES));
        }
    }
    for (i, id) in repeated(report.resources.iter().flatten().map(|device| device.resource_id.as_str())) {
        errs.push(Error::duplicate(&path.index(i).child("resourceID"), id));
    }
}
