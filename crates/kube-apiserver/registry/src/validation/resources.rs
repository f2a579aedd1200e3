//! Resource requirements and the names resources may have.

use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::{Error, ErrorList, NOT_NEGATIVE, Path, names, push_invalid};
pub(crate) use api::quantity::Quantity as Amount;

pub(crate) use crate::amounts::ResourceList;

const HUGE_PAGES: &str = "hugepages-";
const CONTAINER_RESOURCES: [&str; 3] = ["cpu", "ephemeral-storage", "memory"];
const STANDARD_RESOURCES: [&str; 20] = [
    "configmaps",
    "cpu",
    "ephemeral-storage",
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "memory",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
    "requests.storage",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
    "storage",
];
const INTEGER_RESOURCES: [&str; 9] = [
    "configmaps",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

/// Parses a quantity. Returns `None` for an invalid one, which decoding has already rejected.
pub(crate) fn value(text: &str) -> Option<Amount> {
    text.parse().ok()
}

/// Restores the old notation of an equal quantity, so that `1Ki` to `1024` is not a change.
pub(super) fn restore_notation(new: Option<&mut Quantity>, old: Option<&Quantity>) {
    if let Some((new, old)) = new.zip(old).filter(|(new, old)| value(&new.0) == value(&old.0)) {
        new.clone_from(old);
    }
}

pub(crate) fn restore_list_notation(new: &mut Option<ResourceList>, old: &Option<ResourceList>) {
    for (name, amount) in new.iter_mut().flatten() {
        restore_notation(Some(amount), old.as_ref().and_then(|old| old.get(name)));
    }
}

pub(super) fn restore_all_notations(new: Option<&mut ResourceRequirements>, old: Option<&ResourceRequirements>) {
    let Some((new, old)) = new.zip(old) else { return };
    restore_list_notation(&mut new.limits, &old.limits);
    restore_list_notation(&mut new.requests, &old.requests);
}

/// Returns whether a resource is defined by Kubernetes: it has no domain, or one under `kubernetes.io`.
pub(crate) fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Returns whether `name` is an extended resource, such as `example.com/gpu`.
pub fn is_extended(name: &str) -> bool {
    !is_native(name) && !name.starts_with("requests.") && names::qualified_name(&format!("requests.{name}")).is_empty()
}

fn is_standard_for_containers(name: &str) -> bool {
    CONTAINER_RESOURCES.contains(&name) || name.starts_with(HUGE_PAGES)
}

pub(crate) fn is_standard(name: &str) -> bool {
    STANDARD_RESOURCES.contains(&name) || name.starts_with(HUGE_PAGES) || name.starts_with("requests.hugepages-")
}

/// Only native resources other than huge pages may be overcommitted.
pub(crate) fn may_overcommit(name: &str) -> bool {
    is_native(name) && !name.starts_with(HUGE_PAGES)
}

/// Returns whether a resource must be a whole number, like pods, Services and extended resources.
fn is_integer(name: &str) -> bool {
    INTEGER_RESOURCES.contains(&name) || is_extended(name)
}

pub(crate) fn resource_name(name: &str, path: &Path, errs: &mut ErrorList) {
    let messages = names::qualified_name(name);
    let well_formed = messages.is_empty();
    push_invalid(messages, name, path, errs);
    if well_formed && !name.contains('/') && !is_standard(name) {
        errs.push(Error::invalid(path, name, "must be a standard resource type or fully qualified"));
    }
}

pub(crate) fn container_resource_name(name: &str, path: &Path, errs: &mut ErrorList) {
    resource_name(name, path, errs);
    if !name.contains('/') {
        if !is_standard_for_containers(name) {
            errs.push(Error::invalid(path, name, "must be a standard resource for containers"));
        }
    } else if !is_native(name) && !is_extended(name) {
        errs.push(Error::invalid(path, name, "doesn't follow extended resource name standard"));
    }
}

pub(crate) fn quantity(name: &str, quantity: &Quantity, path: &Path, errs: &mut ErrorList) {
    let Some(amount) = value(&quantity.0) else { return };
    if amount.is_negative() {
        errs.push(Error::invalid(path, quantity.0.as_str(), NOT_NEGATIVE));
    }
    if is_integer(name) && !amount.is_whole() {
        errs.push(Error::invalid(path, quantity.0.as_str(), "must be an integer"));
    }
}

pub fn requirements(r: &ResourceRequirements, path: &Path, errs: &mut ErrorList) {
    requirements_with_name_check(r, container_resource_name, path, errs);
}

pub(crate) fn requirements_with_name_check(
    r: &ResourceRequirements,
    check_name: impl Fn(&str, &Path, &mut ErrorList),
    path: &Path,
    errs: &mut ErrorList,
) {
    let (limits, requests) = (path.child("limits"), path.child("requests"));
    for (name, q) in r.limits.iter().flatten() {
        check_name(name, &limits.key(name), errs);
        quantity(name, q, &limits.key(name), errs);
    }
    for (name, q) in r.requests.iter().flatten() {
        check_name(name, &requests.key(name), errs);
        quantity(name, q, &requests.key(name), errs);
        against_limit(name, q, r.limits.as_ref(), path, errs);
    }
    huge_pages(r, path, errs);
}

fn against_limit(name: &str, request: &Quantity, limits: Option<&ResourceList>, path: &Path, errs: &mut ErrorList) {
    let requests = path.child("requests");
    let Some(limit) = limits.and_then(|l| l.get(name)) else {
        if !may_overcommit(name) {
            errs.push(Error::required(&path.child("limits"), "Limit must be set for non overcommitable resources"));
        }
        return;
    };
    let (Some(requested), Some(max)) = (value(&request.0), value(&limit.0)) else { return };
    if requested != max && !may_overcommit(name) {
        let detail = format!("must be equal to {name} limit of {}", limit.0);
        errs.push(Error::invalid(&requests, request.0.as_str(), &detail));
    } else if requested > max {
        let detail = format!("must be less than or equal to {name} limit of {}", limit.0);
        errs.push(Error::invalid(&requests, request.0.as_str(), &detail));
    }
}

fn huge_pages(r: &ResourceRequirements, path: &Path, errs: &mut ErrorList) {
    let mut all = r.limits.iter().flatten().chain(r.requests.iter().flatten()).map(|(name, _)| name.as_str());
    for (list, field) in [(&r.limits, "limits"), (&r.requests, "requests")] {
        for (name, q) in list.iter().flatten().filter(|(name, q)| is_partial_page(name, q)) {
            let detail = format!("{} is not positive integer multiple of {name}", q.0);
            errs.push(Error::invalid(&path.child(field).key(name), q.0.as_str(), &detail));
        }
    }
    let named = |name: &str| name == "cpu" || name == "memory";
    let has_pages = all.clone().any(|n| n.starts_with(HUGE_PAGES));
    if has_pages && !all.any(named) {
        errs.push(Error::forbidden(path, "HugePages require cpu or memory"));
    }
}

fn is_partial_page(name: &str, quantity: &Quantity) -> bool {
    let Some(size) = name.strip_prefix(HUGE_PAGES) else { return false };
    let size = value(size).filter(|size| size.is_whole() && !size.is_negative());
    value(&quantity.0).zip(size).and_then(|(amount, size)| amount.value().checked_rem(size.value())) != Some(0)
}

/// Returns the pod's QoS class.
pub fn qos_class(spec: &k8s_openapi::api::core::v1::PodSpec) -> &'static str {
    let cpu_and_memory = |list: Option<&ResourceList>| -> [Option<Amount>; 2] {
        ["cpu", "memory"].map(|name| value(&list?.get(name)?.0).filter(|v| !v.is_zero() && !v.is_negative()))
    };
    let pod_level = spec.resources.as_ref().filter(|r| r.limits.is_some() || r.requests.is_some());
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let parts = containers.filter(|_| pod_level.is_none()).map(|c| c.resources.as_ref()).chain(pod_level.map(Some));
    let (mut any, mut guaranteed) = (false, true);
    for part in parts {
        let requests = cpu_and_memory(part.and_then(|part| part.requests.as_ref()));
        let limits = cpu_and_memory(part.and_then(|part| part.limits.as_ref()));
        any |= requests.iter().chain(&limits).any(Option::is_some);
        guaranteed &= limits.iter().all(Option::is_some) && requests == limits;
    }
    match (any, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}
