//! Computes `memory.min`, `memory.low` and `memory.high` of cgroups v2 from requests and limits (KEP-2570).

use k8s_openapi::api::core::v1::{Container, Pod};

use crate::qos::{self, Qos};
use crate::quantity;
use crate::resources::{memory_request, pod_limit_milli, pod_request_milli, requested_milli};

/// The memory QoS settings of a node. The default enforces nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Policy {
    /// Whether requested memory is protected from reclaim (`memoryReservationPolicy: TieredReservation`).
    pub reserves: bool,
    /// Where between its request and its limit a container is throttled (`memoryThrottlingFactor`).
    pub throttling_factor: Option<f64>,
}

/// The memory QoS settings of one cgroup, in bytes. The default equals the kernel's defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CgroupValues {
    /// Memory that is never reclaimed.
    pub min: u64,
    /// Memory that is reclaimed only if no other can be.
    pub low: u64,
    /// The usage above which processes are throttled. The kernel rounds it down to whole pages.
    pub high: Option<u64>,
}

impl CgroupValues {
    /// Returns each cgroup file with its contents.
    pub fn files(self) -> [(&'static str, String); 3] {
        let high = self.high.map_or_else(|| "max".to_owned(), |bytes| bytes.to_string());
        [("memory.min", self.min.to_string()), ("memory.low", self.low.to_string()), ("memory.high", high)]
    }
}

impl Policy {
    /// Returns the values of a container. `limit` is 0 if it has none, and `allocatable` is the node's memory.
    pub fn container_values(self, pod: &Pod, container: &Container, limit: i64, allocatable: i64) -> CgroupValues {
        let request = memory_request(container);
        // A container that has its limit from the pod is throttled by the pod's cgroup.
        let is_inherited = pod_level_limit(pod) == Some(limit);
        let high = self.memory_high(request, if limit > 0 { limit } else { allocatable }).filter(|_| !is_inherited);
        CgroupValues { high, ..self.reclaim_protection(pod, request) }
    }

    /// Returns the values of a pod's cgroup. Only a pod-level limit throttles its containers together.
    pub fn pod_values(self, pod: &Pod) -> CgroupValues {
        let request = pod_request_milli(pod, "memory") / 1000;
        let high = pod_level_limit(pod).and_then(|_| self.memory_high(request, pod_limit_milli(pod, "memory") / 1000));
        CgroupValues { high, ..self.reclaim_protection(pod, request) }
    }

    /// Returns the values of `kubepods` and of the Burstable class. A cgroup's protection counts only as far as each of
    /// its ancestors has it too.
    pub fn qos_cgroup_values<'a>(self, pods: impl Iterator<Item = &'a Pod> + Clone) -> [CgroupValues; 2] {
        let [guaranteed, burstable] = [Qos::Guaranteed, Qos::Burstable].map(|class| {
            let members = pods.clone().filter(|pod| self.reserves && qos::class(pod) == class);
            requested_milli(members, "memory").unsigned_abs() / 1000
        });
        let class = CgroupValues { low: burstable, ..CgroupValues::default() };
        [CgroupValues { min: guaranteed + burstable, ..class }, class]
    }

    fn reclaim_protection(self, pod: &Pod, request: i64) -> CgroupValues {
        let bytes = if self.reserves { request.max(0).unsigned_abs() } else { 0 };
        match qos::class(pod) {
            Qos::Guaranteed => CgroupValues { min: bytes, ..CgroupValues::default() },
            Qos::Burstable | Qos::BestEffort => CgroupValues { low: bytes, ..CgroupValues::default() },
        }
    }

    fn memory_high(self, request: i64, limit: i64) -> Option<u64> {
        let headroom = (limit.saturating_sub(request) as f64 * self.throttling_factor?) as i64;
        (headroom > 0).then(|| request.saturating_add(headroom).unsigned_abs())
    }
}

fn pod_level_limit(pod: &Pod) -> Option<i64> {
    let limits = pod.spec.as_ref()?.resources.as_ref()?.limits.as_ref();
    quantity::get(limits, "memory").map(quantity::value).filter(|bytes| *bytes > 0)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::resources::{container_limits, inherit_pod_limits};
    use crate::testing::pod_of;

    const ALL: Policy = Policy { reserves: true, throttling_factor: Some(0.5) };

    fn pod(resources: &Value) -> Pod {
        pod_of(json!({"containers": [{"name": "c", "resources": resources}]}))
    }

    fn guaranteed() -> Value {
        json!({"requests": {"cpu": "1", "memory": "100"}, "limits": {"cpu": "1", "memory": "100"}})
    }

    fn burstable() -> Value {
        json!({"requests": {"memory": "40"}, "limits": {"memory": "100"}})
    }

    fn shown(values: CgroupValues) -> String {
        values.files().map(|(_, value)| value).join(" ")
    }

    /// Returns the files of the container and of the pod, on a node with 1000 bytes.
    fn files(policy: Policy, pod: &Pod) -> [String; 2] {
        let container = &crate::pod::containers(pod)[0];
        [
            policy.container_values(pod, container, container_limits(container).memory_bytes, 1000),
            policy.pod_values(pod),
        ]
        .map(shown)
    }

    #[test]
    fn the_class_selects_the_protection_and_the_limit_the_throttling() {
        for (resources, expected) in [
            (guaranteed(), ["100 0 max", "100 0 max"]),
            (burstable(), ["0 40 70", "0 40 max"]),
            (json!({"requests": {"memory": "200"}}), ["0 200 600", "0 200 max"]),
            (json!({"requests": {"memory": "2000"}}), ["0 2000 max", "0 2000 max"]),
            (json!({}), ["0 0 500", "0 0 max"]),
        ] {
            assert_eq!(files(ALL, &pod(&resources)), expected, "{resources}");
            assert_eq!(files(Policy::default(), &pod(&resources)), ["0 0 max"; 2]);
        }
        assert_eq!(files(Policy { reserves: false, ..ALL }, &pod(&burstable())), ["0 0 70", "0 0 max"]);
    }

    #[test]
    fn a_pod_level_limit_throttles_the_pod() {
        let mut pod = pod_of(json!({"containers": [{"name": "c"}], "resources": burstable()}));
        inherit_pod_limits(&mut pod);
        assert_eq!(files(ALL, &pod), ["0 0 max", "0 40 70"]);
    }

    #[test]
    fn ancestors_cover_the_protection_of_their_pods() {
        let pods = [guaranteed(), burstable(), burstable(), json!({})].map(|resources| pod(&resources));
        assert_eq!(ALL.qos_cgroup_values(pods.iter()).map(shown), ["180 80 max", "0 80 max"]);
        assert_eq!(Policy::default().qos_cgroup_values(pods.iter()), [CgroupValues::default(); 2]);
    }
}
