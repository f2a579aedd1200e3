//! In-place resize of pods (KEP-1287).
//!
//! A pod has desired resources (its spec), allocated resources (what the node has admitted) and actual resources (what
//! its containers have). A request is admitted against the allocations of all other pods. If a container's actual
//! resources differ from its allocation, its cgroup is updated, or it is restarted if its `resizePolicy` requires that.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container as Spec, Pod, PodStatus, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::reason::Reason;
use crate::resources::{Limits, container_limits, pod_limits, pod_request_milli};
use crate::runtime::Container;
use crate::{admit, cpus, pod, qos, quantity};

/// An in-place update of a running container's resources.
#[derive(Debug, Clone, PartialEq)]
pub struct Resize {
    pub id: String,
    pub name: String,
    pub resources: ResourceRequirements,
    pub before: ResourceRequirements,
    pub limits: Limits,
    /// Whether the memory limit may decrease.
    pub shrinks_memory: bool,
}

/// The settings of a pod's cgroup.
#[derive(Debug, Clone, PartialEq)]
pub struct PodCgroup {
    /// The pod-level resources.
    pub resources: Option<ResourceRequirements>,
    pub limits: Limits,
}

impl PodCgroup {
    pub fn of(pod: &Pod) -> PodCgroup {
        let resources = pod.spec.as_ref().and_then(|s| s.resources.clone());
        PodCgroup { resources, limits: pod_limits(pod) }
    }
}

/// The resources that the node has allocated to a pod.
#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Allocation {
    #[serde(rename = "whole")]
    pod_level: Option<ResourceRequirements>,
    /// The resources of the regular containers and then the init containers, in the spec's order, which never changes.
    containers: Vec<ResourceRequirements>,
}

impl Allocation {
    /// Returns the resources that the pod's spec requests.
    pub fn of(pod: &Pod) -> Allocation {
        let pod_level = pod.spec.as_ref().and_then(|spec| spec.resources.clone());
        Allocation {
            pod_level,
            containers: pod::containers(pod).iter().chain(pod::init_containers(pod)).map(container_resources).collect(),
        }
    }

    /// Returns the allocation of a pod without a checkpoint: the resources in its status, or else those in its spec.
    pub fn from_status_or_spec(pod: &Pod) -> Allocation {
        let lists =
            || pod.status.iter().flat_map(|reported| [&reported.container_statuses, &reported.init_container_statuses]);
        let actual = |spec: &Spec| {
            let reported = lists().flatten().flatten().find(|reported| reported.name == spec.name);
            reported.and_then(|reported| reported.resources.clone()).unwrap_or_else(|| container_resources(spec))
        };
        Allocation {
            // Upstream's kubelet also reports totals for pods without pod-level resources.
            pod_level: Allocation::of(pod)
                .pod_level
                .map(|desired| pod.status.as_ref().and_then(|reported| reported.resources.clone()).unwrap_or(desired)),
            containers: pod::containers(pod).iter().chain(pod::init_containers(pod)).map(actual).collect(),
        }
    }

    /// Replaces the resources in the pod's spec with this allocation.
    pub fn apply_to(&self, mut pod: Pod) -> Pod {
        let spec = pod.spec.get_or_insert_default();
        spec.resources.clone_from(&self.pod_level);
        let containers = spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten());
        for (container, allocated) in
            containers.zip(&self.containers).filter(|(one, allocated)| container_resources(one) != **allocated)
        {
            container.resources = Some(allocated.clone());
        }
        pod
    }
}

/// A pod with its desired resources (`desired`), and with its allocated resources (`allocated`).
pub struct ResizeRequest {
    pub desired: Pod,
    pub allocated: Pod,
}

/// Returns a container's resources, treating a missing field as empty.
fn container_resources(spec: &Spec) -> ResourceRequirements {
    spec.resources.clone().unwrap_or_default()
}

pub fn limits_of_resources(resources: &ResourceRequirements) -> Limits {
    container_limits(&Spec { resources: Some(resources.clone()), ..Spec::default() })
}

/// Returns the update that a running container needs, if its resources differ from those in `spec`.
pub(crate) fn pending_update(spec: &Spec, container: &Container) -> Option<Resize> {
    let (actual, desired_resources) = (container.resources.as_ref()?, container_resources(spec));
    if *actual == desired_resources && !container.is_being_resized {
        return None;
    }
    let (before, limits) = (limits_of_resources(actual), limits_of_resources(&desired_resources));
    let may_have_more =
        container.is_being_resized || before.memory_bytes == 0 || limits.memory_bytes < before.memory_bytes;
    let shrinks_memory = limits.memory_bytes > 0 && may_have_more;
    Some(Resize {
        id: container.id.clone(),
        name: spec.name.clone(),
        resources: desired_resources,
        before: actual.clone(),
        limits,
        shrinks_memory,
    })
}

/// Returns whether the container's `resizePolicy` requires a restart for a resource that changes.
pub(crate) fn needs_restart(spec: &Spec, container: &Container) -> bool {
    let Some(resize) = pending_update(spec, container) else { return false };
    let amounts = |of: &ResourceRequirements, name| {
        [&of.requests, &of.limits].map(|list| quantity::get(list.as_ref(), name).map(quantity::milli))
    };
    let changes =
        |name| container.resources.iter().any(|before| amounts(before, name) != amounts(&resize.resources, name));
    spec.resize_policy.iter().flatten().any(|p| p.restart_policy == "RestartContainer" && changes(&p.resource_name))
}

/// Removes the pod-level limits from the status of each container that declares no limits.
///
/// `declared` is the pod from the API, before [`crate::resources::inherit_pod_limits`].
pub fn hide_inherited_limits(declared: &Pod, status: &mut PodStatus) {
    if declared.spec.as_ref().is_none_or(|spec| spec.resources.is_none()) {
        return;
    }
    for container in status.init_container_statuses.iter_mut().chain(&mut status.container_statuses).flatten() {
        let mut specs = pod::init_and_regular_containers(declared);
        let own =
            specs.find(|spec| spec.name == container.name).and_then(|spec| spec.resources.as_ref()?.limits.as_ref());
        if let Some(resources) = container.resources.as_mut().filter(|_| own.is_none_or(BTreeMap::is_empty)) {
            resources.limits = None;
        }
    }
}

/// Returns why a resize is deferred or infeasible, or `None` if it fits. Deferred resizes are ordered by priority, QoS
/// class, then age.
pub fn check_fit(
    resize_request: &ResizeRequest,
    others: &[ResizeRequest],
    allocatable: &BTreeMap<String, Quantity>,
) -> Option<Reason> {
    let rank = |of: &ResizeRequest| {
        let priority = pod::priority(&of.desired);
        (Reverse(priority), qos::class(&of.desired) as u8, deferred_since(&of.desired).unwrap_or(Timestamp::MAX))
    };
    let mut earlier_resizes: Vec<usize> = (0..others.len())
        .filter(|at| rank(&others[*at]) < rank(resize_request) && deferred_since(&others[*at].desired).is_some())
        .collect();
    earlier_resizes.sort_by_key(|at| rank(&others[*at]));
    let mut counted: Vec<&Pod> = others.iter().map(|other| &other.allocated).collect();
    for at in earlier_resizes {
        counted[at] = &resize_request.allocated;
        let fits = check_capacity(&others[at], &counted, allocatable).is_none();
        counted[at] = if fits { &others[at].desired } else { &others[at].allocated };
    }
    check_capacity(resize_request, &counted, allocatable)
}

fn deferred_since(pod: &Pod) -> Option<Timestamp> {
    let mut conditions = pod::conditions(pod).iter();
    let pending =
        conditions.find(|one| one.type_ == "PodResizePending" && one.reason.as_deref() == Some("Deferred"))?;
    Some(pending.last_transition_time.as_ref().map_or(Timestamp::MAX, |time| time.0))
}

fn check_capacity(
    ResizeRequest { desired, allocated }: &ResizeRequest,
    others: &[&Pod],
    allocatable: &BTreeMap<String, Quantity>,
) -> Option<Reason> {
    let grown = |name: &&str| pod_request_milli(desired, name) > pod_request_milli(allocated, name);
    let grown: Vec<&str> = ["cpu", "memory"].into_iter().filter(grown).collect();
    let reason = grown.iter().find_map(|name| {
        let capacity = allocatable.get(*name).map(quantity::milli)?;
        let wanted = pod_request_milli(desired, name);
        let unit = if *name == "cpu" { 1 } else { 1000 };
        let (wanted, capacity) = (wanted / unit, capacity / unit);
        let text = format!("Node didn't have enough capacity: {name}, requested: {wanted}, capacity: {capacity}");
        (wanted > capacity).then(|| Reason::new("Infeasible", text))
    });
    let deferred = || {
        admit::fits(desired, others.iter().copied(), allocatable)
            .err()
            .map(|full| Reason::new("Deferred", full.message))
    };
    reason.or_else(|| if grown.is_empty() { None } else { deferred() })
}

/// Refuses a resize that changes the number of exclusive CPUs. The static policy assigns them only once, so the pod
/// would keep CPUs that are no longer accounted to it.
pub fn check_exclusive_cpus(resize_request: &ResizeRequest) -> Option<Reason> {
    let text = r#"Resize is infeasible for Guaranteed Pods alongside CPU Manager policy "static""#;
    (cpus::exclusive_counts(&resize_request.desired) != cpus::exclusive_counts(&resize_request.allocated))
        .then(|| Reason::new("Infeasible", text.to_owned()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::runtime::PodRuntime;
    use crate::testing::{pod_of, running};

    fn pod(resources: &Value, policy: &str) -> Pod {
        let policies = json!([{"resourceName": "memory", "restartPolicy": policy}]);
        pod_of(json!({"containers": [{"name": "c", "image": "i", "resources": resources, "resizePolicy": policies}]}))
    }

    fn runtime(actual: &Value) -> PodRuntime {
        let resources = serde_json::from_value(actual.clone()).expect("resources");
        PodRuntime {
            containers: vec![Container { resources: Some(resources), ..running("c", 0) }],
            ..PodRuntime::default()
        }
    }

    #[test]
    fn the_policy_selects_an_update_or_a_restart() {
        let small = json!({"limits": {"cpu": "1", "memory": "64Mi"}});
        let check = |desired_resources: Value, policy: &str, expected: Option<(i64, bool)>, restart: bool| {
            let (pod, runtime) = (pod(&desired_resources, policy), runtime(&small));
            let (spec, container) = (&pod.spec.as_ref().expect("a spec").containers[0], &runtime.containers[0]);
            let due = pending_update(spec, container);
            assert_eq!(due.map(|r| (r.limits.memory_bytes >> 20, r.shrinks_memory)), expected, "{desired_resources}");
            assert_eq!(needs_restart(spec, container), restart, "{desired_resources} {policy}");
        };
        check(small.clone(), "RestartContainer", None, false);
        check(json!({"limits": {"cpu": "2", "memory": "64Mi"}}), "RestartContainer", Some((64, false)), false);
        check(json!({"limits": {"cpu": "1", "memory": "128Mi"}}), "NotRequired", Some((128, false)), false);
        check(json!({"limits": {"cpu": "1", "memory": "32Mi"}}), "RestartContainer", Some((32, true)), true);
    }

    #[test]
    fn an_interrupted_resize_is_repeated() {
        let same = json!({"limits": {"memory": "64Mi"}});
        let unsure = Container { is_being_resized: true, ..runtime(&same).containers.remove(0) };
        assert!(
            pending_update(&pod::containers(&pod(&same, "NotRequired"))[0], &unsure)
                .is_some_and(|resize| resize.shrinks_memory)
        );
    }

    fn cpu(cpu: &str) -> Value {
        json!({"requests": {"cpu": cpu}})
    }

    fn resize_request(actual: &Value, desired_resources: &Value) -> ResizeRequest {
        ResizeRequest { desired: pod(desired_resources, "NotRequired"), allocated: pod(actual, "NotRequired") }
    }

    fn verdict(resize_request: &ResizeRequest, others: &[ResizeRequest]) -> Option<String> {
        check_fit(resize_request, others, &[("cpu".to_owned(), Quantity("2".into()))].into()).map(|why| why.reason)
    }

    #[test]
    fn a_resize_that_does_not_fit_is_refused() {
        let check = |actual: &str, desired_resources: &str, other: &str, expected: Option<&str>| {
            let found = verdict(
                &resize_request(&cpu(actual), &cpu(desired_resources)),
                &[resize_request(&cpu(other), &cpu("2"))],
            );
            assert_eq!(found.as_deref(), expected, "{actual} {desired_resources}");
        };
        check("1", "1500m", "500m", None);
        check("1", "1500m", "1", Some("Deferred"));
        check("1", "3", "0", Some("Infeasible"));
        check("1", "500m", "2", None);
        // Pod-level requests are checked in the same way.
        let mut pod_level = resize_request(&json!({}), &json!({}));
        pod_level.desired.spec.get_or_insert_default().resources = serde_json::from_value(cpu("3")).expect("resources");
        assert_eq!(verdict(&pod_level, &[]).as_deref(), Some("Infeasible"));
    }

    #[test]
    fn a_higher_priority_resize_goes_first_if_it_fits() {
        for (priority, desired_resources, expected) in
            [(1, "1200m", Some("Deferred")), (1, "2", None), (0, "1200m", None)]
        {
            let mut other = resize_request(&cpu("10m"), &cpu(desired_resources));
            other.desired.spec.get_or_insert_default().priority = Some(priority);
            let deferred =
                json!({"conditions": [{"type": "PodResizePending", "status": "True", "reason": "Deferred"}]});
            other.desired.status = serde_json::from_value(deferred).expect("a status");
            assert_eq!(
                verdict(&resize_request(&cpu("10m"), &cpu("1200m")), &[other]).as_deref(),
                expected,
                "{priority} {desired_resources}"
            );
        }
    }

    #[test]
    fn the_allocation_defaults_to_the_reported_resources() {
        let mut waiting = pod(&cpu("1900m"), "NotRequired");
        assert_eq!(Allocation::from_status_or_spec(&waiting), Allocation::of(&waiting), "a pod that has just come");
        let reported = json!({"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0, "resources": cpu("100m")});
        waiting.status = serde_json::from_value(json!({"containerStatuses": [reported]})).expect("a status");
        assert_eq!(pod_request_milli(&Allocation::from_status_or_spec(&waiting).apply_to(waiting), "cpu"), 100);
    }

    #[test]
    fn exclusive_cpus_are_not_resized() {
        let both =
            |cpu: &str| json!({"requests": {"cpu": cpu, "memory": "1Gi"}, "limits": {"cpu": cpu, "memory": "1Gi"}});
        for (actual, desired_resources, is_refused) in
            [("1", "10m", true), ("500m", "1", true), ("1", "2", true), ("1", "1", false), ("500m", "600m", false)]
        {
            assert_eq!(
                check_exclusive_cpus(&resize_request(&both(actual), &both(desired_resources))).is_some(),
                is_refused,
                "{actual} to {desired_resources}"
            );
        }
    }

    #[test]
    fn the_oldest_deferred_resize_goes_first() {
        let deferred_at = |second| {
            let mut deferred = resize_request(&cpu("10m"), &cpu("1200m"));
            let since = crate::testing::at(second);
            let condition = json!({"type": "PodResizePending", "reason": "Deferred", "lastTransitionTime": since});
            deferred.desired.status = serde_json::from_value(json!({"conditions": [condition]})).expect("a status");
            deferred
        };
        assert_eq!(verdict(&deferred_at(1), &[deferred_at(2)]), None);
        assert_eq!(verdict(&deferred_at(2), &[deferred_at(1)]).as_deref(), Some("Deferred"));
    }
}
