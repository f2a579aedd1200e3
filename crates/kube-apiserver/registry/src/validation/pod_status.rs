//! The rules for a pod's status that do not depend on the old status.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PodSpec, PodStatus};

use super::shown::{self, Show};
use super::{Error, ErrorList, Path, check_name, items, names, repeated, required_name, security, text};

pub fn status_fields(now: &PodStatus, path: &Path, errs: &mut ErrorList) {
    addresses(&now.pod_ips, |of| &of.ip, &path.child("podIPs"), errs);
    if let Some(first) = now.host_ips.iter().flatten().next().filter(|first| first.ip != text(&now.host_ip)) {
        errs.push(Error::invalid(&path.child("hostIPs[0].ip"), first.ip.as_str(), "must be equal to `hostIP`"));
    }
    addresses(&now.host_ips, |of| &of.ip, &path.child("hostIPs"), errs);
    observed_generation(now.observed_generation, path, errs);
    for (path, of) in items(&now.conditions, &path.child("conditions")) {
        check_name(&of.type_, names::qualified_name, &path.child("Type"), errs);
        observed_generation(of.observed_generation, &path, errs);
    }
    container_users(now, path, errs);
    if let Some(claim) = &now.extended_resource_claim_status {
        let path = path.child("extendedResourceClaimStatus");
        if claim.request_mappings.is_empty() {
            errs.push(Error::required(&path.child("requestMappings"), "at least one request mapping is required"));
        }
        required_name(&claim.resource_claim_name, names::dns_subdomain, &path.child("resourceClaimName"), errs);
    }
}

/// The mappings of the extended resource claim may name only resources that containers request.
pub fn extended_resource_mappings(now: &PodStatus, spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    const CONTAINER: &str = "must match the name of an entry in spec.initContainers.name or spec.containers.name";
    const RESOURCE: &str = "must match the extended resource name of an entry in \
        spec.initContainers.resources.requests or spec.containers.resources.requests";
    let Some(claim) = &now.extended_resource_claim_status else { return };
    let path = path.child("extendedResourceClaimStatus");
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    let requests_by_container: BTreeMap<_, _> =
        containers.map(|c| (&c.name, c.resources.as_ref().and_then(|of| of.requests.as_ref()))).collect();
    for (i, of) in claim.request_mappings.iter().enumerate() {
        let at = path.child("requestMappings").index(i);
        match requests_by_container.get(&of.container_name) {
            Some(Some(requests)) if requests.contains_key(&of.resource_name) => {}
            Some(_) => errs.push(Error::invalid(&at.child("resourceName"), of.resource_name.as_str(), RESOURCE)),
            None => errs.push(Error::invalid(&at.child("containerName"), of.container_name.as_str(), CONTAINER)),
        }
        check_name(&of.request_name, names::dns_label, &path.child("requestName"), errs);
    }
}

fn addresses<T: Show>(list: &Option<Vec<T>>, ip: fn(&T) -> &String, path: &Path, errs: &mut ErrorList) {
    for (path, of) in items(list, path) {
        check_name(ip(of), names::ip, &path, errs);
    }
    if repeated(list.iter().flatten().map(|of| ip(of).contains(':'))).next().is_some() {
        errs.push(shown::invalid(path, list, "may specify no more than one IP for each IP family"));
    }
}

fn container_users(now: &PodStatus, path: &Path, errs: &mut ErrorList) {
    let lists = [
        (&now.container_statuses, "containerStatuses"),
        (&now.init_container_statuses, "initContainerStatuses"),
        (&now.ephemeral_container_statuses, "ephemeralContainerStatuses"),
    ];
    for (list, field) in lists {
        for (i, of) in list.iter().flatten().enumerate() {
            let Some(user) = of.user.as_ref().and_then(|user| user.linux.as_ref()) else { continue };
            // An image can use IDs beyond those that a pod spec allows, and the status must still be accepted.
            let is_invalid = |id: i64| u32::try_from(id).is_err();
            let at = |name: &str| path.child(field).index(i).child("user.linux").child(name);
            for (id, name) in [(user.uid, "uid"), (user.gid, "gid")].into_iter().filter(|(id, _)| is_invalid(*id)) {
                security::user_or_group_id(Some(id), &at(name), errs);
            }
            for (nth, id) in user.supplemental_groups.iter().flatten().enumerate().filter(|(_, id)| is_invalid(**id)) {
                security::user_or_group_id(Some(*id), &at("supplementalGroups").index(nth), errs);
            }
        }
    }
}

fn observed_generation(generation: Option<i64>, path: &Path, errs: &mut ErrorList) {
    if generation.is_some_and(i64::is_negative) {
        errs.push(Error::invalid(&path.child("observedGeneration"), generation, "must be a non-negative integer"));
    }
}
