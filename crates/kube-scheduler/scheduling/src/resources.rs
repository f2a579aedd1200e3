//! Resource requests and allocatable amounts: milli-CPU, bytes, and counts of other resources.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use serde::{Deserialize, Serialize};

use crate::quantity::{milli_value, value};

pub const CPU: &str = "cpu";
pub const MEMORY: &str = "memory";
pub const EPHEMERAL_STORAGE: &str = "ephemeral-storage";
pub const PODS: &str = "pods";

/// The assumed requests of a container without any, for scoring only. A node full of such pods should not look empty.
const DEFAULT_MILLI_CPU: i64 = 100;
const DEFAULT_MEMORY: i64 = 200 * 1024 * 1024;

type ResourceList = BTreeMap<String, Quantity>;

/// Amounts by resource. CPU is in thousandths of a core.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Resources {
    pub milli_cpu: i64,
    pub memory: i64,
    pub ephemeral_storage: i64,
    pub scalars: BTreeMap<Box<str>, i64>,
}

impl Resources {
    pub fn new(list: Option<&ResourceList>) -> Self {
        let mut resources = Resources::default();
        for (name, quantity) in list.into_iter().flatten() {
            let amount = if name == CPU { milli_value(quantity) } else { value(quantity) };
            *resources.amount_mut(name) = amount;
        }
        resources
    }

    pub fn get(&self, name: &str) -> i64 {
        match name {
            CPU => self.milli_cpu,
            MEMORY => self.memory,
            EPHEMERAL_STORAGE => self.ephemeral_storage,
            _ => self.scalars.get(name).copied().unwrap_or(0),
        }
    }

    fn amount_mut(&mut self, name: &str) -> &mut i64 {
        match name {
            CPU => &mut self.milli_cpu,
            MEMORY => &mut self.memory,
            EPHEMERAL_STORAGE => &mut self.ephemeral_storage,
            _ => self.scalars.entry(name.into()).or_default(),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, i64)> {
        let names = [CPU, MEMORY, EPHEMERAL_STORAGE].into_iter().chain(self.scalars.keys().map(|name| &**name));
        names.map(|name| (name, self.get(name)))
    }

    pub fn add(&mut self, other: &Resources) {
        self.combine(other, i64::saturating_add);
    }

    /// Subtracts `part` from a sum. A sum that has saturated is inexact, and is recomputed from `rest`.
    pub(crate) fn subtract<'a>(&mut self, part: &Resources, rest: impl Iterator<Item = &'a Resources>) {
        let amounts = [&self.milli_cpu, &self.memory, &self.ephemeral_storage].into_iter().chain(self.scalars.values());
        if amounts.max() == Some(&i64::MAX) {
            *self = Self::default();
            return rest.for_each(|other| self.add(other));
        }
        self.combine(part, i64::saturating_sub);
        self.scalars.retain(|_, amount| *amount != 0);
    }

    fn set_max(&mut self, other: &Resources) {
        self.combine(other, i64::max);
    }

    fn combine(&mut self, other: &Resources, with: fn(i64, i64) -> i64) {
        self.milli_cpu = with(self.milli_cpu, other.milli_cpu);
        self.memory = with(self.memory, other.memory);
        self.ephemeral_storage = with(self.ephemeral_storage, other.ephemeral_storage);
        for (name, amount) in &other.scalars {
            let slot = self.amount_mut(name);
            *slot = with(*slot, *amount);
        }
    }

    fn or_defaults(mut self, list: Option<&ResourceList>) -> Self {
        let names = |name| list.is_some_and(|l| l.contains_key(name));
        if !names(CPU) {
            self.milli_cpu = DEFAULT_MILLI_CPU;
        }
        if !names(MEMORY) {
            self.memory = DEFAULT_MEMORY;
        }
        self
    }
}

/// A pod's requests. Filters use `exact`. Scores use `assumed`, which has defaults for missing CPU and memory requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Requests {
    pub exact: Resources,
    pub assumed: Resources,
}

impl Requests {
    pub fn new(pod: &core::Pod) -> Self {
        Requests { exact: pod_requests(pod, false), assumed: pod_requests(pod, true) }
    }
}

/// Sums a pod's limits in the same way as requests. The overhead is added only to resources that have a limit.
pub fn limits(mut spec: core::PodSpec) -> Resources {
    let containers = spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten());
    for of in containers.flat_map(|container| &mut container.resources).chain(&mut spec.resources) {
        of.requests = of.limits.take();
    }
    let overhead = Resources::new(spec.overhead.take().as_ref());
    let mut total = pod_requests(&core::Pod { spec: Some(spec), ..core::Pod::default() }, false);
    total.combine(&overhead, |limit, more| if limit == 0 { 0 } else { limit.saturating_add(more) });
    total
}

/// Computes a pod's requests: the sum of its containers and sidecars or, if larger, the peak of any init container plus
/// the sidecars started before it. Pod-level requests override that, and the overhead is added.
fn pod_requests(pod: &core::Pod, with_defaults: bool) -> Resources {
    let Some(spec) = &pod.spec else { return Resources::default() };
    let pod_level = spec.resources.as_ref().and_then(|r| r.requests.as_ref());
    let status = pod.status.as_ref();
    let of = |container: &core::Container, statuses: Option<&Vec<core::ContainerStatus>>| {
        let list = container.resources.as_ref().and_then(|r| r.requests.as_ref());
        let mut requests = Resources::new(list);
        if let Some(status) = statuses.into_iter().flatten().find(|s| s.name == container.name) {
            requests =
                effective_requests(pod, requests, status.allocated_resources.as_ref(), status.resources.as_ref());
        }
        if with_defaults { requests.or_defaults(list) } else { requests }
    };
    let mut total = Resources::default();
    for container in &spec.containers {
        total.add(&of(container, status.and_then(|s| s.container_statuses.as_ref())));
    }
    let (mut sidecars, mut peak) = (Resources::default(), Resources::default());
    for container in spec.init_containers.iter().flatten() {
        let requests = of(container, status.and_then(|s| s.init_container_statuses.as_ref()));
        if container.restart_policy.as_deref() == Some("Always") {
            total.add(&requests);
            sidecars.add(&requests);
            peak.set_max(&sidecars);
        } else {
            let mut here = sidecars.clone();
            here.add(&requests);
            peak.set_max(&here);
        }
    }
    total.set_max(&peak);
    override_with_pod_level(&mut total, pod_level, pod);
    total.add(&Resources::new(spec.overhead.as_ref()));
    total
}

/// Returns the maximum of the requested, allocated and actual resources, which differ during a resize. An infeasible
/// request does not count.
fn effective_requests(
    pod: &core::Pod,
    requested: Resources,
    allocated: Option<&ResourceList>,
    actual: Option<&core::ResourceRequirements>,
) -> Resources {
    let mut effective = if actual.is_some() && is_infeasible(pod) { Resources::default() } else { requested };
    effective.set_max(&Resources::new(allocated));
    effective.set_max(&Resources::new(actual.and_then(|r| r.requests.as_ref())));
    effective
}

fn is_infeasible(pod: &core::Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|c| c.type_ == "PodResizePending" && c.reason.as_deref() == Some("Infeasible"))
}

fn override_with_pod_level(total: &mut Resources, pod_level: Option<&ResourceList>, pod: &core::Pod) {
    let mut given = Resources::new(pod_level);
    if let Some(status) = &pod.status {
        given = effective_requests(pod, given, status.allocated_resources.as_ref(), status.resources.as_ref());
    }
    for name in pod_level.into_iter().flatten().map(|(name, _)| name) {
        if name == CPU || name == MEMORY || name.starts_with("hugepages-") {
            *total.amount_mut(name) = given.get(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn check(spec: Value, exact: (i64, i64), assumed: (i64, i64)) {
        let pod: core::Pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
        let got = Requests::new(&pod);
        assert_eq!((got.exact.milli_cpu, got.exact.memory), exact, "exact requests of {spec}");
        assert_eq!((got.assumed.milli_cpu, got.assumed.memory), assumed, "assumed requests of {spec}");
    }

    fn container(name: &str, requests: Value) -> Value {
        json!({"name": name, "resources": {"requests": requests}})
    }

    fn sidecar(name: &str, requests: Value) -> Value {
        json!({"name": name, "restartPolicy": "Always", "resources": {"requests": requests}})
    }

    #[test]
    fn requests_of_pods() {
        check(json!({"containers": [{"name": "a"}]}), (0, 0), (100, DEFAULT_MEMORY));
        check(
            json!({"containers": [container("a", json!({"cpu": "1"})), container("b", json!({"memory": "10"}))]}),
            (1000, 10),
            (1100, DEFAULT_MEMORY + 10),
        );
        // An init container's peak counts when it is higher than what runs later.
        let whole = |cpu: &str| json!({"cpu": cpu, "memory": "1"});
        check(
            json!({"containers": [container("a", whole("1"))], "initContainers": [container("i", whole("3"))]}),
            (3000, 1),
            (3000, 1),
        );
        // A sidecar runs beside the init containers after it and beside the containers.
        check(
            json!({
                "containers": [container("a", whole("1"))],
                "initContainers": [sidecar("s", whole("1")), container("i", whole("3"))],
            }),
            (4000, 2),
            (4000, 2),
        );
        check(json!({"containers": [container("a", whole("1"))], "overhead": {"cpu": "250m"}}), (1250, 1), (1250, 1));
        check(
            json!({"containers": [{"name": "a"}], "resources": {"requests": {"cpu": "2", "memory": "5"}}}),
            (2000, 5),
            (2000, 5),
        );
    }

    #[test]
    fn a_resize_in_progress_counts_the_larger_amount() {
        let pod: core::Pod = serde_json::from_value(json!({
            "spec": {"containers": [container("a", json!({"cpu": "1"}))]},
            "status": {"containerStatuses": [{
                "name": "a", "image": "", "imageID": "", "ready": true, "restartCount": 0,
                "allocatedResources": {"cpu": "2"},
            }]},
        }))
        .expect("a pod");
        assert_eq!(Requests::new(&pod).exact.milli_cpu, 2000);
    }

    #[test]
    fn removing_a_huge_request_restores_the_exact_sum() {
        let [small, vast] = [5, i64::MAX].map(|memory| Resources { memory, ..Resources::default() });
        let mut sum = small.clone();
        sum.add(&vast);
        sum.subtract(&vast, [&small].into_iter());
        assert_eq!(sum.memory, 5);
    }

    #[test]
    fn a_resize_that_cannot_be_done_takes_no_room() {
        let (requested, has) = (json!({"requests": {"cpu": "50"}}), json!({"requests": {"cpu": "1"}}));
        for (reason, expected) in [("Infeasible", 1000), ("Deferred", 50_000)] {
            let status = json!({
                "conditions": [{"type": "PodResizePending", "status": "True", "reason": reason}],
                "resources": has,
                "containerStatuses": [
                    {"name": "a", "image": "", "imageID": "", "ready": true, "restartCount": 0, "resources": has},
                ],
            });
            let whole = json!({"containers": [{"name": "a"}], "resources": requested});
            for spec in [json!({"containers": [{"name": "a", "resources": requested}]}), whole] {
                let pod: core::Pod = serde_json::from_value(json!({"spec": spec, "status": status})).expect("a pod");
                assert_eq!(Requests::new(&pod).exact.milli_cpu, expected, "{reason}: {spec}");
            }
        }
    }

    #[test]
    fn what_the_pod_level_leaves_out_is_assumed() {
        let spec = json!({"containers": [{"name": "a"}], "resources": {"requests": {"cpu": "2"}}});
        check(spec, (2000, 0), (2000, DEFAULT_MEMORY));
    }
}
