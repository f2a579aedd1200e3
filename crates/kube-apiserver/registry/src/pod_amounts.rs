//! The total requests and limits of a pod.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, PodSpec, ResourceRequirements};

use crate::amounts::Amounts;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CountingMode {
    /// The resources in the spec.
    Asked,
    /// The resources in the spec, plus the pod's overhead and the resources that containers still hold during a resize.
    Held,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct PodAmounts {
    pub requests: Amounts,
    pub limits: Amounts,
}

/// The parts of a pod's status that affect what its containers hold.
#[derive(Default)]
struct ResizeStatus<'a> {
    /// The first status that reports resources, by container name.
    statuses: BTreeMap<&'a str, &'a ContainerStatus>,
    is_infeasible: bool,
}

pub fn pod_totals(pod: &Pod, count: CountingMode) -> PodAmounts {
    let Some(spec) = &pod.spec else { return PodAmounts::default() };
    let pod = if count == CountingMode::Held { Some(pod) } else { None };
    let running = pod.map(resize_status).unwrap_or_default();
    let mut requests = total(spec, &|c| requests_of(c, &running));
    let mut limits = total(spec, &|c| limits_of(c, &running));
    let pod_level = pod_level_amounts(spec, pod);
    override_with(&mut requests, &pod_level.requests);
    override_with(&mut limits, &pod_level.limits);
    if count == CountingMode::Held {
        let overhead = Amounts::of(spec.overhead.as_ref());
        requests.add(&overhead);
        // An unlimited resource stays unlimited.
        limits.add(&overhead.filter(|name, _| limits.get(name).is_some()));
    }
    PodAmounts { requests, limits }
}

/// Returns the pod-level resources, including those still held during a resize.
fn pod_level_amounts(spec: &PodSpec, pod: Option<&Pod>) -> PodAmounts {
    let mut pod_level = of_requirements(spec.resources.as_ref());
    let reported = pod.and_then(|pod| Some((pod, pod.status.as_ref()?.resources.as_ref()?)));
    if let Some((pod, reported)) = reported.filter(|_| spec.resources.is_some()) {
        // The status also has totals for resources that only containers set. Skip those: the containers' values apply.
        let reported = PodAmounts {
            requests: Amounts::of(reported.requests.as_ref()).filter(|name, _| pod_level.requests.get(name).is_some()),
            limits: Amounts::of(reported.limits.as_ref()).filter(|name, _| pod_level.limits.get(name).is_some()),
        };
        if is_infeasible(pod) {
            return reported;
        }
        pod_level.requests.max_with(&reported.requests);
        pod_level.limits.max_with(&reported.limits);
    }
    pod_level
}

/// Returns the totals of the containers, ignoring the pod-level resources.
pub fn of_containers(spec: &PodSpec) -> PodAmounts {
    let none = ResizeStatus::default();
    PodAmounts { requests: total(spec, &|c| requests_of(c, &none)), limits: total(spec, &|c| limits_of(c, &none)) }
}

pub(crate) fn of_requirements(resources: Option<&ResourceRequirements>) -> PodAmounts {
    PodAmounts {
        requests: Amounts::of(resources.and_then(|r| r.requests.as_ref())),
        limits: Amounts::of(resources.and_then(|r| r.limits.as_ref())),
    }
}

/// Returns the larger of two totals: all containers and sidecars, and any init container with the sidecars started
/// before it.
fn total(spec: &PodSpec, of: &dyn Fn(&Container) -> Amounts) -> Amounts {
    let mut concurrent = Amounts::default();
    spec.containers.iter().for_each(|c| concurrent.add(&of(c)));
    let (mut sidecars, mut peak) = (Amounts::default(), Amounts::default());
    for container in spec.init_containers.iter().flatten() {
        let own = of(container);
        if container.restart_policy.as_deref() == Some("Always") {
            concurrent.add(&own);
            sidecars.add(&own);
        } else {
            // Resources that only sidecars use are counted in `concurrent`.
            let here = own.iter().map(|(name, own)| (name.to_owned(), sidecars.get(name).unwrap_or_default() + own));
            peak.max_with(&here.collect());
        }
    }
    concurrent.max_with(&peak);
    concurrent
}

/// During a resize, a container counts with the larger of its current and desired requests. An infeasible resize is
/// ignored.
fn requests_of(container: &Container, running: &ResizeStatus<'_>) -> Amounts {
    let desired = of_requirements(container.resources.as_ref()).requests;
    let Some(status) = running.statuses.get(container.name.as_str()) else { return desired };
    let mut held = of_requirements(status.resources.as_ref()).requests;
    held.max_with(&Amounts::of(status.allocated_resources.as_ref()));
    if !running.is_infeasible {
        held.max_with(&desired);
    }
    held
}

fn limits_of(container: &Container, running: &ResizeStatus<'_>) -> Amounts {
    let desired = of_requirements(container.resources.as_ref()).limits;
    let Some(status) = running.statuses.get(container.name.as_str()) else { return desired };
    let mut held = of_requirements(status.resources.as_ref()).limits;
    if !running.is_infeasible {
        held.max_with(&desired);
    }
    held
}

fn resize_status(pod: &Pod) -> ResizeStatus<'_> {
    let lists = pod.status.iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    let mut statuses = BTreeMap::new();
    for status in lists.flatten().flatten().filter(|status| status.resources.is_some()) {
        statuses.entry(status.name.as_str()).or_insert(status);
    }
    ResizeStatus { statuses, is_infeasible: is_infeasible(pod) }
}

fn is_infeasible(pod: &Pod) -> bool {
    let conditions = pod.status.iter().flat_map(|s| s.conditions.iter().flatten());
    conditions.into_iter().any(|c| c.type_ == "PodResizePending" && c.reason.as_deref() == Some("Infeasible"))
}

/// Returns whether a resource can be set at the pod level.
pub(crate) fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
}

/// Pod-level resources override the totals of the containers.
fn override_with(total: &mut Amounts, pod_level: &Amounts) {
    pod_level.iter().filter(|(name, _)| is_pod_level(name)).for_each(|(name, amount)| total.set(name, amount));
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn check(pod: Value, count: CountingMode, requests: &str, limits: &str) {
        let typed: Pod = serde_json::from_value(pod.clone()).expect("a pod");
        let got = pod_totals(&typed, count);
        assert_eq!(
            (got.requests.to_string(), got.limits.to_string()),
            (requests.to_owned(), limits.to_owned()),
            "{pod}"
        );
    }

    fn container(name: &str, cpu: &str) -> Value {
        json!({"name": name, "resources": {"requests": {"cpu": cpu}, "limits": {"cpu": cpu}}})
    }

    #[test]
    fn the_peak_counts() {
        let sidecar = |mut c: Value| {
            c["restartPolicy"] = "Always".into();
            c
        };
        let spec = |init: Value| {
            json!({"spec": {
                "containers": [container("a", "1"), container("b", "1")], "initContainers": init, "overhead": {"cpu": "100m", "memory": "1Mi"},
            }})
        };
        check(spec(json!([])), CountingMode::Asked, "cpu=2", "cpu=2");
        check(spec(json!([])), CountingMode::Held, "cpu=2100m,memory=1Mi", "cpu=2100m");
        check(spec(json!([container("i", "3")])), CountingMode::Asked, "cpu=3", "cpu=3");
        check(spec(json!([sidecar(container("s", "1")), container("i", "3")])), CountingMode::Asked, "cpu=4", "cpu=4");
        let pod_level = json!({"spec": {"containers": [container("a", "1")], "resources": {"requests": {"cpu": "2"}}}});
        check(pod_level, CountingMode::Asked, "cpu=2", "cpu=1");
    }

    #[test]
    fn a_resize_counts_with_what_is_held() {
        let pod = |reason: &str| {
            json!({
                "spec": {"containers": [container("a", "3")]},
                "status": {
                    "containerStatuses": [{
                        "name": "a", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                        "resources": {"requests": {"cpu": "1"}, "limits": {"cpu": "1"}}, "allocatedResources": {"cpu": "2"},
                    }],
                    "conditions": [{"type": "PodResizePending", "status": "True", "reason": reason}],
                },
            })
        };
        check(pod("Deferred"), CountingMode::Held, "cpu=3", "cpu=3");
        check(pod("Infeasible"), CountingMode::Held, "cpu=2", "cpu=1");
        check(pod("Infeasible"), CountingMode::Asked, "cpu=3", "cpu=3");
        let pod_level = |reason: &str| {
            let mut pod = pod(reason);
            pod["spec"]["resources"] = json!({"requests": {"cpu": "4"}});
            pod["status"]["resources"] = json!({"requests": {"cpu": "5"}});
            pod
        };
        check(pod_level("Deferred"), CountingMode::Held, "cpu=5", "cpu=3");
        check(pod_level("Infeasible"), CountingMode::Asked, "cpu=4", "cpu=3");
    }

    #[test]
    fn pod_level_status_does_not_hide_a_container_resize() {
        let actual = json!({"requests": {"cpu": "1", "memory": "2Gi"}, "limits": {"cpu": "1"}});
        let spec = json!({"containers": [container("a", "3")], "resources": {"requests": {"memory": "1Gi"}}});
        check(json!({"spec": spec, "status": {"resources": actual}}), CountingMode::Held, "cpu=3,memory=2Gi", "cpu=3");
    }

    #[test]
    fn many_containers_count_with_their_statuses() {
        let names = || (0..30_000).map(|n| format!("c{n}"));
        let containers = names().map(|name| Container { name, ..Default::default() }).collect();
        let status = |name| ContainerStatus { name, resources: Some(Default::default()), ..Default::default() };
        let mut statuses: Vec<_> = names().map(status).collect();
        statuses[29_999].allocated_resources = serde_json::from_value(json!({"cpu": "2"})).expect("amounts");
        let mut pod = Pod { spec: Some(PodSpec { containers, ..Default::default() }), ..Default::default() };
        let status = pod.status.get_or_insert_default();
        status.container_statuses = Some(statuses);
        status.conditions = Some(vec![Default::default(); 30_000]);
        assert_eq!(pod_totals(&pod, CountingMode::Held).requests.to_string(), "cpu=2");
    }
}
