//! The health of devices, as a kubelet reports it in the statuses of containers.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, PodSpec, PodStatus, ResourceStatus};

use super::{Error, ErrorList, Path, items, repeated, supported, text};

const STATUS_FIELD: &str = "allocatedResourcesStatus";
const HEALTH_VALUES: [&str; 3] = ["Healthy", "Unhealthy", "Unknown"];
const MAX_MESSAGE_BYTES: usize = 1024;

/// The ResourceClaims that a container uses, as pairs of claim name and request name.
type Claims<'a> = BTreeSet<(&'a str, &'a str)>;

pub fn statuses_of_pod(now: &PodStatus, spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let init = spec.init_containers.as_deref().unwrap_or_default();
    for (statuses, containers, field) in [
        (&now.container_statuses, spec.containers.as_slice(), "containerStatuses"),
        (&now.init_container_statuses, init, "initContainerStatuses"),
    ] {
        let containers: BTreeMap<_, _> = containers.iter().rev().map(|of| (&of.name, (of, claims(of)))).collect();
        for (path, status) in items(statuses, &path.child(field)) {
            let Some(reports) = &status.allocated_resources_status else { continue };
            let container = containers.get(&status.name);
            for (i, report) in reports.iter().enumerate() {
                let path = path.child(STATUS_FIELD).index(i);
                if let Some((container, claims)) = container {
                    check_resource_name(&report.name, container, claims, &path.child("name"), errs);
                }
                devices(report, &path.child("resources"), errs);
            }
        }
    }
    for (path, status) in items(&now.ephemeral_container_statuses, &path.child("ephemeralContainerStatuses")) {
        if status.allocated_resources_status.as_ref().is_some_and(|reports| !reports.is_empty()) {
            errs.push(Error::forbidden(&path.child(STATUS_FIELD), "must not be specified in container status"));
        }
    }
}

fn claims(container: &Container) -> Claims<'_> {
    let all = container.resources.iter().flat_map(|requirements| requirements.claims.iter().flatten());
    all.map(|claim| (claim.name.as_str(), text(&claim.request))).collect()
}

/// Health may be reported only for resources that the container requests.
fn check_resource_name(name: &str, container: &Container, claims: &Claims<'_>, path: &Path, errs: &mut ErrorList) {
    let requirements = container.resources.as_ref();
    let Some(claim) = name.strip_prefix("claim:") else {
        if !requirements
            .and_then(|requirements| requirements.requests.as_ref())
            .is_some_and(|requests| requests.contains_key(name))
        {
            errs.push(Error::invalid(path, name, "must match one of the container's resource requests"));
        }
        return;
    };
    let named = claim.split_once('/').unwrap_or((claim, ""));
    if !claims.contains(&named) {
        let why = "must match one of the container's resource claims in a format 'claim:<claimName>/<request>' or \
                   'claim:<claimName>' if request is empty";
        errs.push(Error::invalid(path, name, why));
    }
}

fn devices(report: &ResourceStatus, path: &Path, errs: &mut ErrorList) {
    for (path, device) in items(&report.resources, path) {
        supported(text(&device.health), &HEALTH_VALUES, &path.child("health"), errs);
        if text(&device.message).len() > MAX_MESSAGE_BYTES {
            errs.push(Error::too_long(&path.child("message"), MAX_MESSAGE_BYTES));
        }
    }
    for (i, id) in repeated(report.resources.iter().flatten().map(|device| device.resource_id.as_str())) {
        errs.push(Error::duplicate(&path.index(i).child("resourceID"), id));
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{ContainerStatus, ResourceClaim, ResourceRequirements};

    use super::*;

    #[test]
    fn an_unknown_claim_is_found_among_many_containers_and_claims() {
        const COUNT: usize = 50_000;
        let mut containers =
            Vec::from_iter((1..=COUNT).map(|n| Container { name: format!("c{n}"), ..Default::default() }));
        let claims = (0..COUNT).map(|n| ResourceClaim { name: format!("r{n}"), request: None }).collect();
        containers[COUNT - 1].resources = Some(ResourceRequirements { claims: Some(claims), ..Default::default() });
        let status = |n: usize| ContainerStatus {
            name: format!("c{COUNT}"),
            allocated_resources_status: Some(vec![ResourceStatus { name: format!("claim:r{n}"), resources: None }]),
            ..Default::default()
        };
        let now = PodStatus { container_statuses: Some((0..=COUNT).map(status).collect()), ..Default::default() };
        let mut errs = ErrorList::new();
        statuses_of_pod(&now, &PodSpec { containers, ..Default::default() }, &Path::new("status"), &mut errs);
        let paths = Vec::from_iter(errs.iter().map(|error| error.path.as_str()));
        assert_eq!(paths, ["status.containerStatuses[50000].allocatedResourcesStatus[0].name"]);
    }
}
