//! What `pods/resize` may change: the CPU and memory of containers (KEP-1287).

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec, ResourceRequirements};

use super::pod_annotations::MIRROR;
use super::resources::{self, ResourceList};
use super::{Error, ErrorList, Path, container, pod_resources, text};

const RESIZABLE: [&str; 2] = ["cpu", "memory"];

pub fn pod_resize(new: &Pod, old: &Pod, errs: &mut ErrorList) {
    if old.metadata.annotations.as_ref().is_some_and(|a| a.contains_key(MIRROR)) {
        errs.push(Error::forbidden(&Path::new(""), "static pods cannot be resized"));
        return;
    }
    let empty = PodSpec::default();
    let (spec, before) = (new.spec.as_ref().unwrap_or(&empty), old.spec.as_ref().unwrap_or(&empty));
    if before.os.as_ref().is_some_and(|os| os.name == "windows") {
        return errs.push(Error::forbidden(&Path::new(""), "windows pods cannot be resized"));
    }
    let path = Path::new("spec");
    let class = old.status.as_ref().and_then(|s| s.qos_class.as_deref());
    let class = class.unwrap_or_else(|| resources::qos_class(before));
    if class != resources::qos_class(spec) {
        errs.push(Error::invalid(&path, class, "Pod QOS Class may not change as a result of resizing"));
    }
    if !kubelet_supports_resize(old) {
        errs.push(Error::forbidden(&path, "Pod running on node without support for resize"));
    }
    let init = |spec: &PodSpec| spec.init_containers.clone().unwrap_or_default();
    containers("initContainers", &init(spec), &init(before), &path, errs);
    containers("containers", &spec.containers, &before.containers, &path, errs);
    for (field, list) in
        [("initContainers", spec.init_containers.as_deref().unwrap_or_default()), ("containers", &spec.containers[..])]
    {
        for (index, one) in list.iter().enumerate() {
            let at = path.child(field).index(index).child("resizePolicy");
            container::validate_resize_policy(one, text(&spec.restart_policy), &at, errs);
        }
    }
    pod_resources::check_resize(spec, before, &path, errs);
}

/// A kubelet that supports resizing reports the resources of containers in their statuses.
fn kubelet_supports_resize(pod: &Pod) -> bool {
    let statuses = pod.status.iter().flat_map(|s| s.container_statuses.iter().flatten());
    let mut running = statuses.filter(|s| s.state.as_ref().is_some_and(|state| state.running.is_some()));
    running.next().is_none_or(|status| status.resources.is_some())
}

fn containers(field: &str, new: &[Container], old: &[Container], spec: &Path, errs: &mut ErrorList) {
    let path = spec.child(field);
    if new.len() != old.len() {
        errs.push(Error::forbidden(&path, &format!("{field} may not be added or removed on resize")));
        return;
    }
    for (index, (new, old)) in new.iter().zip(old).enumerate() {
        let path = path.index(index);
        if new.name != old.name {
            let detail = format!("{field} may not be renamed or reordered on resize");
            errs.push(Error::forbidden(&path.child("name"), &detail));
            continue;
        }
        check_container_resize(new, old, &path.child("resources"), errs);
        if field == "initContainers" {
            init_container(new, old, &path, errs);
        } else if with_old_resources(new, old) != with_old_resources(old, old) {
            errs.push(Error::forbidden(spec, "only cpu and memory resources are mutable"));
        }
    }
}

fn init_container(new: &Container, old: &Container, path: &Path, errs: &mut ErrorList) {
    if with_old_resources(new, old) != with_old_resources(old, old) {
        errs.push(Error::forbidden(path, "only cpu and memory resources for init or sidecar containers are mutable"));
    }
    // Pods that were created before 1.36 may have the resize policy `RestartContainer` on an init container.
    let restarts = new.resize_policy.iter().flatten().any(|policy| policy.restart_policy == "RestartContainer");
    if restarts && text(&new.restart_policy) != "Always" && new != old {
        let detail = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
        errs.push(Error::forbidden(path, detail));
    }
}

fn check_container_resize(new: &Container, old: &Container, path: &Path, errs: &mut ErrorList) {
    let none = ResourceRequirements::default();
    let (new, old) = (new.resources.as_ref().unwrap_or(&none), old.resources.as_ref().unwrap_or(&none));
    resources::requirements(new, path, errs);
    let is_kept = |new: &Option<ResourceList>, old: &Option<ResourceList>| {
        old.iter().flatten().all(|(name, _)| new.as_ref().is_some_and(|list| list.contains_key(name)))
    };
    if !is_kept(&new.requests, &old.requests) {
        errs.push(Error::forbidden(&path.child("requests"), "resource requests cannot be removed"));
    }
    if !is_kept(&new.limits, &old.limits) {
        errs.push(Error::forbidden(&path.child("limits"), "resource limits cannot be removed"));
    }
}

/// Returns the new container with the old CPU and memory.
fn with_old_resources(new: &Container, old: &Container) -> Container {
    let list = |new: Option<&ResourceList>, old: Option<&ResourceList>| {
        let others = new.into_iter().flatten().filter(|(name, _)| !RESIZABLE.contains(&name.as_str()));
        let kept = old.into_iter().flatten().filter(|(name, _)| RESIZABLE.contains(&name.as_str()));
        let all: ResourceList = others.chain(kept).map(|(name, q)| (name.clone(), q.clone())).collect();
        Some(all)
    };
    let (now, before) = (new.resources.as_ref(), old.resources.as_ref());
    let mut resources = ResourceRequirements {
        limits: list(now.and_then(|r| r.limits.as_ref()), before.and_then(|r| r.limits.as_ref())),
        requests: list(now.and_then(|r| r.requests.as_ref()), before.and_then(|r| r.requests.as_ref())),
        claims: now.and_then(|r| r.claims.clone()),
    };
    resources::restore_all_notations(Some(&mut resources), before);
    Container { resources: Some(resources), ..new.clone() }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn init_containers_are_resized_in_place() {
        let check = |policy: &str, requests: Value, expected: &str| {
            let pod = |requests: &Value| -> Pod {
                let policies = json!([{"resourceName": "cpu", "restartPolicy": policy}]);
                let init = json!({"name": "i", "resources": {"requests": requests}, "resizePolicy": policies});
                serde_json::from_value(json!({"spec": {"containers": [], "initContainers": [init]}})).expect("a pod")
            };
            let mut errs = ErrorList::new();
            pod_resize(&pod(&requests), &pod(&json!({"cpu": "1"})), &mut errs);
            let found: Vec<String> = errs.iter().map(ToString::to_string).collect();
            assert!(found.len() == usize::from(!expected.is_empty()) && found.concat().contains(expected), "{found:?}");
        };
        check("NotRequired", json!({"cpu": "2"}), "");
        check("NotRequired", json!({"memory": "1Gi"}), "resource requests cannot be removed");
        check(
            "NotRequired",
            json!({"cpu": "1", "ephemeral-storage": "1"}),
            "spec.initContainers[0]: Forbidden: only cpu",
        );
        check("Sometimes", json!({"cpu": "1"}), "resizePolicy: Unsupported value");
        check("RestartContainer", json!({"cpu": "1"}), "");
        check("RestartContainer", json!({"cpu": "2"}), "cannot be resized");
    }

    #[test]
    fn what_a_resize_may_change() {
        let pod = |resources: Value, status: Value| -> Pod {
            let container = json!({"name": "c", "image": "i", "resources": resources});
            let spec = json!({"containers": [container]});
            serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": spec, "status": status})).expect("a pod")
        };
        let old = json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "2"}});
        let able = json!({"containerStatuses": [{"name": "c", "image": "i", "imageID": "", "ready": true,
            "restartCount": 0, "state": {"running": {}}, "resources": {}}]});
        let check = |new: Value, status: &Value, expected: &str| {
            let mut errs = ErrorList::new();
            pod_resize(&pod(new.clone(), status.clone()), &pod(old.clone(), status.clone()), &mut errs);
            let found: Vec<String> = errs.iter().map(ToString::to_string).collect();
            assert_eq!(found.join("; "), expected, "{new}");
        };
        check(json!({"requests": {"cpu": "2", "memory": "2Gi"}, "limits": {"cpu": "2"}}), &able, "");
        check(
            json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "1500m", "memory": "2Gi"}}),
            &able,
            "",
        );
        let mut unable = able.clone();
        unable["containerStatuses"][0].as_object_mut().expect("an object").remove("resources");
        check(old.clone(), &unable, "spec: Forbidden: Pod running on node without support for resize");
        check(
            json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "1", "memory": "1Gi"}}),
            &json!({}),
            "spec: Invalid value: \"Burstable\": Pod QOS Class may not change as a result of resizing",
        );
        check(
            json!({"requests": {"cpu": "3"}, "limits": {"cpu": "2"}}),
            &able,
            "spec.containers[0].resources.requests: Invalid value: \"3\": must be less than or equal to cpu limit of 2; \
             spec.containers[0].resources.requests: Forbidden: resource requests cannot be removed",
        );
        check(
            json!({"requests": {"cpu": "1", "memory": "1Gi", "ephemeral-storage": "1"}, "limits": {"cpu": "2"}}),
            &able,
            "spec: Forbidden: only cpu and memory resources are mutable",
        );
    }

    #[test]
    fn not_on_windows() {
        let pod: Pod = serde_json::from_value(json!({"spec": {"os": {"name": "windows"}}})).expect("a pod");
        let mut errs = ErrorList::new();
        pod_resize(&pod, &pod, &mut errs);
        assert!(errs.to_string().ends_with("windows pods cannot be resized"));
    }
}
