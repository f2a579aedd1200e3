//! Resources that change while their containers run (KEP-1287).
//!
//! What a container was last given is known from the runtime, and before its first instance from the pod's status. Where the spec asks for something else, and the node has
//! room for it, the kernel's limits are changed in place, or the container is made anew if its policy wants that.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container as Spec, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::plan::Reason;
use crate::resources::{Limits, container_limits, pod_limits, pod_request_milli};
use crate::runtime::{Container, PodRuntime};
use crate::{admit, cpus, pod, quantity};

/// New resources for a container that goes on running.
#[derive(Debug, Clone, PartialEq)]
pub struct Resize {
    pub id: String,
    pub name: String,
    pub resources: ResourceRequirements,
    pub limits: Limits,
    /// The memory limit gets lower than it was.
    pub shrinks: bool,
}

/// What a pod's own cgroup was set up with.
#[derive(Debug, Clone, PartialEq)]
pub struct Group {
    /// What the pod says of itself as a whole.
    pub resources: Option<ResourceRequirements>,
    pub limits: Limits,
}

impl Group {
    pub fn of(pod: &Pod) -> Group {
        let resources = pod.spec.as_ref().and_then(|s| s.resources.clone());
        Group { resources, limits: pod_limits(pod) }
    }
}

/// What a node has promised a pod: as a whole, and for each container, whose order never changes.
#[derive(Debug, Clone)]
pub struct Allocation(Option<ResourceRequirements>, Vec<Option<ResourceRequirements>>);

impl Allocation {
    pub fn of(pod: &Pod) -> Allocation {
        let containers = pod::containers(pod).iter().chain(pod::init_containers(pod));
        let whole = pod.spec.as_ref().and_then(|spec| spec.resources.clone());
        Allocation(whole, containers.map(|one| one.resources.clone()).collect())
    }

    /// In the place of what the pod asks for by now.
    pub fn put_into(&self, pod: &mut Pod) {
        let spec = pod.spec.get_or_insert_default();
        spec.resources.clone_from(&self.0);
        let containers = spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten());
        containers.zip(&self.1).for_each(|(container, promised)| container.resources.clone_from(promised));
    }
}

/// Nothing asked for is the same as nothing said.
fn of(spec: &Spec) -> ResourceRequirements {
    spec.resources.clone().unwrap_or_default()
}

pub fn given(resources: &ResourceRequirements) -> Limits {
    container_limits(&Spec { resources: Some(resources.clone()), ..Spec::default() })
}

/// What is to be done about a running container, unless it has to be made anew.
pub fn due(spec: &Spec, container: &Container) -> Option<Resize> {
    let (has, wants) = (container.resources.as_ref()?, of(spec));
    if *has == wants {
        return None;
    }
    let (before, limits) = (given(has), given(&wants));
    let shrinks = limits.memory_bytes > 0 && (before.memory_bytes == 0 || limits.memory_bytes < before.memory_bytes);
    Some(Resize { id: container.id.clone(), name: spec.name.clone(), resources: wants, limits, shrinks })
}

/// Whether the container's policy wants a restart for what changes.
pub fn needs_restart(spec: &Spec, container: &Container) -> bool {
    let Some(resize) = due(spec, container) else { return false };
    let amounts = |of: &ResourceRequirements, name| {
        [&of.requests, &of.limits].map(|list| quantity::get(list.as_ref(), name).map(quantity::milli))
    };
    let changes =
        |name| container.resources.iter().any(|before| amounts(before, name) != amounts(&resize.resources, name));
    let policies = spec.resize_policy.iter().flatten();
    policies.into_iter().any(|p| p.restart_policy == "RestartContainer" && changes(&p.resource_name))
}

fn held<'a>(pod: &'a Pod, runtime: &'a PodRuntime, name: &str) -> Option<&'a ResourceRequirements> {
    if let Some(instance) = runtime.latest(name) {
        return instance.resources.as_ref();
    }
    let lists = pod.status.iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    lists.flatten().flatten().find(|said| said.name == name)?.resources.as_ref()
}

/// Whether the pod asks for other resources than it has.
pub fn is_asked(pod: &Pod, runtime: &PodRuntime) -> bool {
    held_as_a_whole(pod, runtime) != pod.spec.as_ref().and_then(|spec| spec.resources.as_ref())
        || pod::containers(pod)
            .iter()
            .chain(pod::init_containers(pod))
            .any(|spec| held(pod, runtime, &spec.name).is_some_and(|has| *has != of(spec)))
}

/// What it has as a whole; what it asks for, until it has been given anything.
fn held_as_a_whole<'a>(pod: &'a Pod, runtime: &PodRuntime) -> Option<&'a ResourceRequirements> {
    let asked = || pod.spec.as_ref()?.resources.as_ref().filter(|_| runtime.sandboxes.is_empty());
    pod.status.as_ref().and_then(|status| status.resources.as_ref()).or_else(asked)
}

/// The pod with the resources that it has.
pub fn as_given(pod: &Pod, runtime: &PodRuntime) -> Pod {
    let mut kept = pod.clone();
    let spec = kept.spec.get_or_insert_default();
    spec.resources = held_as_a_whole(pod, runtime).cloned();
    for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
        if let Some(given) = held(pod, runtime, &container.name) {
            container.resources = Some(given.clone());
        }
    }
    kept
}

/// That, and why it cannot have those it asks for; `None` when it can.
pub fn refused<'a>(
    pod: &Pod,
    runtime: &PodRuntime,
    others: impl Iterator<Item = &'a Pod> + Clone,
    allocatable: &BTreeMap<String, Quantity>,
) -> Option<(Pod, Reason)> {
    let kept = as_given(pod, runtime);
    let grown = |name: &&str| pod_request_milli(pod, name) > pod_request_milli(&kept, name);
    let grown: Vec<&str> = ["cpu", "memory"].into_iter().filter(grown).collect();
    let reason = grown.iter().find_map(|name| {
        let capacity = allocatable.get(*name).map(quantity::milli)?;
        let wanted = pod_request_milli(pod, name);
        let unit = if *name == "cpu" { 1 } else { 1000 };
        let (wanted, capacity) = (wanted / unit, capacity / unit);
        let text = format!("Node didn't have enough capacity: {name}, requested: {wanted}, capacity: {capacity}");
        (wanted > capacity).then(|| Reason::new("Infeasible", text))
    });
    let deferred = || admit::fits(pod, others, allocatable).err().map(|full| Reason::new("Deferred", full.message));
    let reason = reason.or_else(|| if grown.is_empty() { None } else { deferred() })?;
    Some((kept, reason))
}

/// The same under the static policy, which gives processors out once: a pod would keep what it is no longer counted for.
pub fn refused_for_processors(pod: &Pod, runtime: &PodRuntime) -> Option<(Pod, Reason)> {
    let kept = as_given(pod, runtime);
    let text = r#"Resize is infeasible for Guaranteed Pods alongside CPU Manager policy "static""#;
    (cpus::counts(pod) != cpus::counts(&kept)).then(|| (kept, Reason::new("Infeasible", text.to_owned())))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{pod_of, running};

    fn pod(resources: &Value, policy: &str) -> Pod {
        let policies = json!([{"resourceName": "memory", "restartPolicy": policy}]);
        pod_of(json!({"containers": [{"name": "c", "image": "i", "resources": resources, "resizePolicy": policies}]}))
    }

    fn runtime(has: &Value) -> PodRuntime {
        let resources = serde_json::from_value(has.clone()).expect("resources");
        PodRuntime {
            containers: vec![Container { resources: Some(resources), ..running("c", 0) }],
            ..PodRuntime::default()
        }
    }

    #[test]
    fn in_place_or_anew() {
        let small = json!({"limits": {"cpu": "1", "memory": "64Mi"}});
        let check = |wants: Value, policy: &str, expected: Option<(i64, bool)>, restart: bool| {
            let (pod, runtime) = (pod(&wants, policy), runtime(&small));
            let (spec, container) = (&pod.spec.as_ref().expect("a spec").containers[0], &runtime.containers[0]);
            let due = due(spec, container);
            assert_eq!(due.map(|r| (r.limits.memory_bytes >> 20, r.shrinks)), expected, "{wants}");
            assert_eq!(needs_restart(spec, container), restart, "{wants} {policy}");
        };
        check(small.clone(), "RestartContainer", None, false);
        check(json!({"limits": {"cpu": "2", "memory": "64Mi"}}), "RestartContainer", Some((64, false)), false);
        check(json!({"limits": {"cpu": "1", "memory": "128Mi"}}), "NotRequired", Some((128, false)), false);
        check(json!({"limits": {"cpu": "1", "memory": "32Mi"}}), "RestartContainer", Some((32, true)), true);
    }

    #[test]
    fn a_node_without_room_keeps_things_as_they_are() {
        let cpu = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let allocatable = BTreeMap::from([("cpu".to_owned(), Quantity("2".into()))]);
        let check = |has: &str, wants: &str, other: &str, expected: Option<&str>| {
            let (pod, runtime, other) =
                (pod(&cpu(wants), "NotRequired"), runtime(&cpu(has)), pod(&cpu(other), "NotRequired"));
            let found = refused(&pod, &runtime, std::iter::once(&other), &allocatable);
            assert_eq!(found.as_ref().map(|(_, reason)| reason.reason.as_str()), expected, "{has} {wants}");
            if let Some((kept, _)) = found {
                assert!(!is_asked(&kept, &runtime), "what is kept asks for nothing");
            }
        };
        check("1", "1500m", "500m", None);
        check("1", "1500m", "1", Some("Deferred"));
        check("1", "3", "0", Some("Infeasible"));
        check("1", "500m", "2", None);
        // What is asked for the pod as a whole counts alike.
        let mut whole = pod(&json!({}), "NotRequired");
        whole.spec.as_mut().expect("a spec").resources = serde_json::from_value(cpu("3")).expect("resources");
        let given = serde_json::from_value(json!({"resources": cpu("1")})).expect("a status");
        whole.status = Some(given);
        let runtime = PodRuntime { sandboxes: vec![crate::testing::sandbox("s", true)], ..runtime(&json!({})) };
        assert!(is_asked(&whole, &runtime));
        let (kept, why) = refused(&whole, &runtime, std::iter::empty(), &allocatable).expect("too much");
        assert_eq!(why.reason, "Infeasible");
        assert!(!is_asked(&kept, &runtime));
    }

    #[test]
    fn a_container_that_is_yet_to_be_made_has_what_its_status_says() {
        let cpu = |cpu: &str| json!({"requests": {"cpu": cpu}});
        let (mut waiting, nothing) = (pod(&cpu("1900m"), "NotRequired"), PodRuntime::default());
        assert!(!is_asked(&waiting, &nothing), "a pod that has just come");
        let said = json!({"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "resources": cpu("100m")});
        waiting.status = serde_json::from_value(json!({"containerStatuses": [said]})).expect("a status");
        let (allocatable, other) = ([("cpu".to_owned(), Quantity("2".into()))].into(), pod(&cpu("1"), "NotRequired"));
        assert!(is_asked(&waiting, &nothing));
        let (kept, why) = refused(&waiting, &nothing, std::iter::once(&other), &allocatable).expect("no room");
        assert_eq!((pod_request_milli(&kept, "cpu"), why.reason.as_str()), (100, "Deferred"));
    }

    #[test]
    fn whole_processors_are_not_resized() {
        let both =
            |cpu: &str| json!({"requests": {"cpu": cpu, "memory": "1Gi"}, "limits": {"cpu": cpu, "memory": "1Gi"}});
        for (has, wants, is_refused) in
            [("1", "10m", true), ("500m", "1", true), ("1", "2", true), ("1", "1", false), ("500m", "600m", false)]
        {
            let found = refused_for_processors(&pod(&both(wants), "NotRequired"), &runtime(&both(has)));
            assert_eq!(found.is_some(), is_refused, "{has} to {wants}");
        }
    }
}
