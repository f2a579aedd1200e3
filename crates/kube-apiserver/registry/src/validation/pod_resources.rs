//! Validates pod-level resources, also against those of the containers (KEP-2837).

use k8s_openapi::api::core::v1::{PodSpec, ResourceRequirements};

use super::{Error, ErrorList, Path, resources};
use crate::amounts::Amounts;
use crate::pod_amounts::{self, is_pod_level};

const POD_LEVEL_RESOURCES: [&str; 3] = ["cpu", "hugepages-", "memory"];

pub fn pod_resources(spec: &PodSpec, path: &Path, errs: &mut ErrorList) {
    let Some(pod_level) = &spec.resources else { return };
    if spec.os.as_ref().is_some_and(|os| os.name == "windows") {
        errs.push(Error::forbidden(path, "may not be set for a windows pod"));
        return;
    }
    if pod_level.claims.as_ref().is_some_and(|claims| !claims.is_empty()) {
        errs.push(Error::forbidden(&path.child("claims"), "claims may not be set for Resources at pod-level"));
    }
    resources::requirements_with_name_check(pod_level, resource_name, path, errs);
    covers_container_sums(spec, pod_level, path, errs);
    covers_container_limits(spec, pod_level, path, errs);
}

fn resource_name(name: &str, path: &Path, errs: &mut ErrorList) {
    let before = errs.len();
    resources::resource_name(name, path, errs);
    if errs.len() == before && !is_pod_level(name) {
        errs.push(Error::not_supported(path, name, &POD_LEVEL_RESOURCES));
    }
}

fn covers_container_sums(spec: &PodSpec, pod_level: &ResourceRequirements, path: &Path, errs: &mut ErrorList) {
    let (given, sums) = (pod_amounts::of_requirements(Some(pod_level)), pod_amounts::of_containers(spec));
    let pages = sums.limits.filter(|name, _| name.starts_with("hugepages-"));
    for (what, given, sums) in [("requests", &given.requests, &sums.requests), ("limits", &given.limits, &pages)] {
        for (name, sum) in sums.iter() {
            if let Some(own) = given.get(name).filter(|own| sum > *own && is_pod_level(name)) {
                let detail = format!("must be greater than or equal to aggregate container {what} of {sum}");
                errs.push(Error::invalid(&path.child(what).key(name), own.to_string(), &detail));
            }
        }
    }
}

fn covers_container_limits(spec: &PodSpec, pod_level: &ResourceRequirements, path: &Path, errs: &mut ErrorList) {
    let max = Amounts::of(pod_level.limits.as_ref());
    for (index, container) in spec.containers.iter().enumerate() {
        for (name, limit) in pod_amounts::of_requirements(container.resources.as_ref()).limits.iter() {
            if let Some(max) = max.get(name).filter(|max| limit > *max && is_pod_level(name)) {
                // This error path is unusual, but it matches upstream's.
                let at = path.child("containers").index(index).key(name).child("limits");
                let detail = format!("must be less than or equal to pod limits of {max}");
                errs.push(Error::invalid(&at, limit.to_string(), &detail));
            }
        }
    }
}

/// Validates a resize of pod-level resources. CPU and memory may be added and changed (KEP-5419).
pub fn check_resize(new: &PodSpec, old: &PodSpec, spec: &Path, errs: &mut ErrorList) {
    let path = spec.child("resources");
    pod_resources(new, &path, errs);
    let (now, before) =
        (pod_amounts::of_requirements(new.resources.as_ref()), pod_amounts::of_requirements(old.resources.as_ref()));
    if new.resources.is_none() && now != before {
        return errs.push(Error::forbidden(&path, "pod-level resources cannot be removed"));
    }
    for (what, now, before) in [("requests", &now.requests, &before.requests), ("limits", &now.limits, &before.limits)]
    {
        if before.names().any(|name| now.get(name).is_none()) {
            errs.push(Error::forbidden(&path.child(what), &format!("pod-level resource {what} cannot be removed")));
        }
    }
    let fixed = |amounts: &Amounts| amounts.filter(|name, _| !matches!(name, "cpu" | "memory"));
    if fixed(&now.requests) != fixed(&before.requests) || fixed(&now.limits) != fixed(&before.limits) {
        errs.push(Error::forbidden(spec, "only cpu and memory resources are mutable at pod-level"));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn spec(pod_level: &Value, containers: &Value) -> PodSpec {
        serde_json::from_value(json!({"resources": pod_level, "containers": containers})).expect("a pod spec")
    }

    fn said(errs: &ErrorList) -> String {
        errs.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }

    /// The expected messages are those of upstream's API server 1.34.
    #[test]
    fn beside_what_containers_say() {
        let check = |pod_level: Value, containers: Value, expected: &str| {
            let mut errs = ErrorList::new();
            pod_resources(&spec(&pod_level, &containers), &Path::new("spec").child("resources"), &mut errs);
            assert_eq!(said(&errs), expected, "{pod_level}");
        };
        let asks = |cpu: &str| json!({"name": "c", "image": "i", "resources": {"requests": {"cpu": cpu}}});
        check(json!({"requests": {"cpu": "2"}}), json!([asks("1"), asks("1")]), "");
        check(
            json!({"requests": {"cpu": "1"}}),
            json!([asks("600m"), asks("600m")]),
            "spec.resources.requests[cpu]: Invalid value: \"1\": must be greater than or equal to aggregate container \
             requests of 1200m",
        );
        let limited = json!({"name": "c", "image": "i", "resources": {"limits": {"cpu": "2"}}});
        check(
            json!({"limits": {"cpu": "1"}}),
            json!([limited]),
            "spec.resources.containers[0][cpu].limits: Invalid value: \"2\": must be less than or equal to pod limits of 1",
        );
        let plain = json!([{"name": "c", "image": "i"}]);
        check(
            json!({"limits": {"ephemeral-storage": "1Gi"}}),
            plain.clone(),
            "spec.resources.limits[ephemeral-storage]: Unsupported value: \"ephemeral-storage\": supported values: \
             \"cpu\", \"hugepages-\", \"memory\"",
        );
        check(
            json!({"limits": {"foo": "1"}}),
            plain,
            "spec.resources.limits[foo]: Invalid value: \"foo\": must be a standard resource type or fully qualified",
        );
    }

    #[test]
    fn what_a_resize_may_change() {
        let containers = json!([{"name": "c", "image": "i"}]);
        let check = |old: Value, new: Value, expected: &str| {
            let mut errs = ErrorList::new();
            check_resize(&spec(&new, &containers), &spec(&old, &containers), &Path::new("spec"), &mut errs);
            assert_eq!(said(&errs), expected, "{old} to {new}");
        };
        check(json!({"requests": {"cpu": "1"}}), json!({"requests": {"cpu": "2", "memory": "1Gi"}}), "");
        check(json!({}), json!({"requests": {"cpu": "2"}}), "");
        check(
            json!({"requests": {"cpu": "1"}}),
            Value::Null,
            "spec.resources: Forbidden: pod-level resources cannot be removed",
        );
        check(
            json!({"requests": {"cpu": "1"}}),
            json!({}),
            "spec.resources.requests: Forbidden: pod-level resource requests cannot be removed",
        );
        check(
            json!({"limits": {"cpu": "1"}}),
            json!({"limits": {"cpu": "1", "hugepages-2Mi": "2Mi"}}),
            "spec: Forbidden: only cpu and memory resources are mutable at pod-level",
        );
    }
}
