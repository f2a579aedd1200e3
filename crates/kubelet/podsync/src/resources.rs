//! Converts requests and limits to cgroup settings.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::pod::{containers, init_containers, is_sidecar};
use crate::qos::{self, Qos};
use crate::quantity;

/// The prefix of huge page resource names. The page size follows it.
pub const HUGE_PAGES: &str = "hugepages-";
pub const MIN_SHARES: i64 = 2;
const MAX_SHARES: i64 = 262_144;
/// The CFS period in microseconds.
pub const CPU_PERIOD: i64 = 100_000;
const MIN_QUOTA: i64 = 1_000;

/// The kernel settings of a container or of a pod's cgroup; zero means "not set".
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Limits {
    pub cpu_shares: i64,
    pub cpu_quota: i64,
    pub cpu_period: i64,
    pub memory_bytes: i64,
}

pub fn cpu_shares(milli_cpu: i64) -> i64 {
    (milli_cpu.saturating_mul(1024) / 1000).clamp(MIN_SHARES, MAX_SHARES)
}

fn cpu_quota(milli_cpu: i64) -> i64 {
    if milli_cpu == 0 { 0 } else { (milli_cpu.saturating_mul(CPU_PERIOD) / 1000).max(MIN_QUOTA) }
}

/// Converts CPU shares of cgroups v1 to the `cpu.weight` of cgroups v2.
pub fn cpu_weight(shares: i64) -> i64 {
    1 + (shares.clamp(MIN_SHARES, MAX_SHARES) - 2) * 9999 / 262_142
}

pub(crate) fn explicit_request<'a>(container: &'a Container, name: &str) -> Option<&'a Quantity> {
    container.resources.as_ref()?.requests.as_ref()?.get(name)
}

/// Returns the request in thousandths. A limit without a request is a request of the same size.
fn request_milli(container: &Container, name: &str) -> i64 {
    explicit_request(container, name).or_else(|| limit(container, name)).map_or(0, quantity::milli)
}

pub(crate) fn limit<'a>(container: &'a Container, name: &str) -> Option<&'a Quantity> {
    container.resources.as_ref()?.limits.as_ref()?.get(name)
}

pub fn container_limits(container: &Container) -> Limits {
    let cpu_limit = limit(container, "cpu").map_or(0, quantity::milli);
    Limits {
        cpu_shares: cpu_shares(request_milli(container, "cpu")),
        cpu_quota: cpu_quota(cpu_limit),
        cpu_period: if cpu_limit > 0 { CPU_PERIOD } else { 0 },
        memory_bytes: limit(container, "memory").map_or(0, quantity::value),
    }
}

/// Returns the pod-level request and limit of a resource (KEP-2837).
fn pod_level_resource<'a>(pod: &'a Pod, name: &str) -> (Option<&'a Quantity>, Option<&'a Quantity>) {
    let requirements = pod.spec.as_ref().and_then(|s| s.resources.as_ref());
    let requirements = requirements.filter(|_| matches!(name, "cpu" | "memory") || name.starts_with(HUGE_PAGES));
    let of = |list: Option<&'a BTreeMap<String, Quantity>>| quantity::get(list, name);
    (of(requirements.and_then(|r| r.requests.as_ref())), of(requirements.and_then(|r| r.limits.as_ref())))
}

/// Copies the pod-level limits to each container that has none of its own. It cannot use more anyway, and programs that
/// read their limit then see it.
pub fn inherit_pod_limits(pod: &mut Pod) {
    let Some(spec) = &mut pod.spec else { return };
    let Some(limits) = spec.resources.as_ref().and_then(|r| r.limits.as_ref()) else { return };
    let limits: Vec<_> = ["cpu", "memory"].into_iter().filter_map(|name| limits.get_key_value(name)).collect();
    for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
        for (name, limit) in &limits {
            let own = container.resources.get_or_insert_default().limits.get_or_insert_default();
            own.entry((*name).clone()).or_insert_with(|| (*limit).clone());
        }
    }
}

/// Returns the peak sum of `one` over the containers that run at the same time, in thousandths.
pub(crate) fn peak_of_containers(pod: &Pod, one: impl Fn(&Container) -> i64) -> i64 {
    let mut sidecars = 0i64;
    let mut peak = 0;
    for init in init_containers(pod) {
        if is_sidecar(init) {
            sidecars = sidecars.saturating_add(one(init));
            peak = peak.max(sidecars);
        } else {
            peak = peak.max(sidecars.saturating_add(one(init)));
        }
    }
    let running: i64 = containers(pod).iter().map(&one).fold(sidecars, i64::saturating_add);
    peak.max(running)
}

fn overhead(pod: &Pod, name: &str) -> i64 {
    pod.spec.as_ref().and_then(|s| quantity::get(s.overhead.as_ref(), name)).map_or(0, quantity::milli)
}

/// Returns the pod's effective request, as the scheduler counts it, in thousandths of the resource's unit.
pub fn pod_request_milli(pod: &Pod, name: &str) -> i64 {
    let containers = || peak_of_containers(pod, |c| request_milli(c, name));
    pod_level_resource(pod, name).0.map_or_else(containers, quantity::milli).saturating_add(overhead(pod, name))
}

/// Returns the sum of the pods' requests. It saturates, because a pod can request any amount.
pub fn requested_milli<'a>(pods: impl Iterator<Item = &'a Pod>, name: &str) -> i64 {
    pods.map(|pod| pod_request_milli(pod, name)).fold(0, i64::saturating_add)
}

/// The pod's `status.allocatedResources`: its pod-level requests, or else those of its containers.
pub(crate) fn allocated_resources(pod: &Pod) -> Option<BTreeMap<String, Quantity>> {
    let sum = |name: &str| peak_of_containers(pod, |c| request_milli(c, name));
    let summed = |name: &str| match name {
        "cpu" => quantity::from_milli(sum(name)),
        _ => Quantity(quantity::format_binary(sum(name) / 1000)),
    };
    let of = |name: &str| pod_level_resource(pod, name).0.cloned().or_else(|| (sum(name) > 0).then(|| summed(name)));
    let of_each = init_containers(pod).iter().chain(containers(pod)).flat_map(|c| &c.resources);
    let lists = of_each.chain(&pod.spec.as_ref()?.resources).flat_map(|r| r.requests.iter().chain(&r.limits));
    let names = BTreeSet::from_iter(lists.flat_map(BTreeMap::keys));
    let all = BTreeMap::from_iter(names.into_iter().filter_map(|name| Some((name.clone(), of(name)?))));
    (!all.is_empty()).then_some(all)
}

/// Returns the pod-level limit, or else the total of the containers' limits if all of them have one.
pub(crate) fn pod_limit_milli(pod: &Pod, name: &str) -> i64 {
    let of = |c: &Container| limit(c, name).map_or(0, quantity::milli);
    let own = pod_level_resource(pod, name).1.map(quantity::milli).filter(|limit| *limit > 0);
    match own {
        Some(limit) => limit.saturating_add(overhead(pod, name)),
        None if containers(pod).iter().chain(init_containers(pod)).any(|c| of(c) == 0) => 0,
        None => peak_of_containers(pod, of).saturating_add(overhead(pod, name)),
    }
}

/// Returns the settings of the pod's cgroup.
pub fn pod_limits(pod: &Pod) -> Limits {
    let cpu = pod_limit_milli(pod, "cpu");
    Limits {
        cpu_shares: match qos::class(pod) {
            Qos::BestEffort => MIN_SHARES,
            _ => cpu_shares(pod_request_milli(pod, "cpu")),
        },
        cpu_quota: cpu_quota(cpu),
        cpu_period: if cpu > 0 { CPU_PERIOD } else { 0 },
        memory_bytes: pod_limit_milli(pod, "memory") / 1000,
    }
}

/// The resources of a pod's sandbox, without overhead. Runtimes such as Kata size their VM by them.
///
/// Unlike in [`pod_limits`], a container without a limit counts as zero instead of making the pod unlimited.
pub fn sandbox_limits(pod: &Pod) -> Limits {
    let total = |name: &str| {
        let sum = || peak_of_containers(pod, |container| limit(container, name).map_or(0, quantity::milli));
        pod_level_resource(pod, name).1.map_or_else(sum, quantity::milli)
    };
    limits_from_milli(pod_request_milli(pod, "cpu") - overhead(pod, "cpu"), total("cpu"), total("memory"))
}

/// The overhead of a pod's RuntimeClass, if it has any, with equal requests and limits.
pub fn overhead_limits(pod: &Pod) -> Option<Limits> {
    pod.spec.as_ref()?.overhead.as_ref()?;
    Some(limits_from_milli(overhead(pod, "cpu"), overhead(pod, "cpu"), overhead(pod, "memory")))
}

fn limits_from_milli(cpu_request: i64, cpu_limit: i64, memory_limit: i64) -> Limits {
    Limits {
        cpu_shares: cpu_shares(cpu_request),
        cpu_quota: cpu_quota(cpu_limit),
        cpu_period: CPU_PERIOD,
        memory_bytes: memory_limit.unsigned_abs().div_ceil(1000).cast_signed(),
    }
}

/// Returns the size of a memory-backed volume: the smallest of its `sizeLimit`, the pod's limit and the node's
/// allocatable.
pub fn memory_volume_bytes(
    pod: &Pod,
    size_limit: Option<&Quantity>,
    allocatable: &BTreeMap<String, Quantity>,
) -> Option<i64> {
    let own = size_limit.map(quantity::value);
    let node = quantity::get(Some(allocatable), "memory").map(quantity::value);
    [own, Some(pod_limits(pod).memory_bytes), node].into_iter().flatten().filter(|bytes| *bytes > 0).min()
}

pub(crate) fn memory_request(container: &Container) -> i64 {
    explicit_request(container, "memory").map_or(0, quantity::value)
}

/// Returns each container's equal share of the pod-level memory request that no container requests itself.
fn pod_level_memory_share(pod: &Pod) -> i64 {
    let Some(all) = pod_level_resource(pod, "memory").0.map(quantity::value) else { return 0 };
    let count = containers(pod).len() + init_containers(pod).len();
    (all - peak_of_containers(pod, memory_request)).max(0) / i64::try_from(count).unwrap_or(1).max(1)
}

/// Returns the container's `oom_score_adj`. The kernel kills those with higher values first.
pub fn oom_score_adj(pod: &Pod, container: &Container, node_memory_bytes: i64) -> i64 {
    let critical = pod.spec.as_ref().is_some_and(|s| s.priority_class_name.as_deref() == Some("system-node-critical"));
    match qos::class(pod) {
        _ if critical => -997,
        Qos::Guaranteed => -997,
        Qos::BestEffort => 1000,
        Qos::Burstable => {
            // A sidecar must not be OOM-killed before all the regular containers.
            let is_sidecar_container =
                init_containers(pod).iter().any(|init| init.name == container.name && is_sidecar(init));
            let smallest_request =
                containers(pod).iter().filter(|_| is_sidecar_container).map(memory_request).min().unwrap_or(0);
            let request = memory_request(container).max(smallest_request).saturating_add(pod_level_memory_share(pod));
            let share = (1000 * i128::from(request)) / i128::from(node_memory_bytes.max(1));
            let score = 1000 - i64::try_from(share).unwrap_or(1000);
            // The score stays between those of Guaranteed and BestEffort pods.
            score.clamp(1000 - 997, 999)
        }
    }
}

/// A container's limit as the downward API reports it: the node's allocatable when unlimited.
pub fn effective_limit(container: &Container, name: &str, allocatable: &BTreeMap<String, Quantity>) -> Quantity {
    limit(container, name)
        .filter(|limit| quantity::milli(limit) > 0)
        .or_else(|| allocatable.get(name).filter(|_| !name.starts_with(HUGE_PAGES)))
        .cloned()
        .unwrap_or_else(|| Quantity("0".into()))
}

pub fn effective_request(container: &Container, name: &str) -> Quantity {
    explicit_request(container, name).cloned().unwrap_or_else(|| Quantity("0".into()))
}

/// Returns the container's limit in bytes for each huge page size of the node, by the size's name in cgroups.
pub fn huge_page_limits(pod: &Pod, container: &Container, capacity: &BTreeMap<String, Quantity>) -> Vec<(String, u64)> {
    let of = |name: &String| {
        let bytes = limit(container, name).or(pod_level_resource(pod, name).1).map_or(0, quantity::value);
        Some((name.strip_prefix(HUGE_PAGES)?.replace('i', "B"), bytes.unsigned_abs()))
    };
    capacity.keys().filter_map(of).collect()
}

/// Returns the limit of the pod's cgroup in bytes for each page size that the pod requests, such as `2MB`.
pub fn pod_huge_page_limits(pod: &Pod) -> Vec<(String, u64)> {
    let limit = |name: &str| {
        let size = name.strip_prefix(HUGE_PAGES)?.replace('i', "B");
        Some((size, pod_request_milli(pod, name).max(pod_limit_milli(pod, name)).unsigned_abs() / 1000))
    };
    resource_names(pod).into_iter().filter_map(limit).collect()
}

/// Returns the names of all resources that the pod or its containers request.
pub(crate) fn resource_names(pod: &Pod) -> std::collections::BTreeSet<&str> {
    let of_containers = containers(pod).iter().chain(init_containers(pod)).map(|container| &container.resources);
    let all = of_containers.chain(pod.spec.as_ref().map(|spec| &spec.resources)).flatten();
    all.flat_map(|of| of.requests.iter().chain(&of.limits)).flat_map(BTreeMap::keys).map(String::as_str).collect()
}

/// Returns the page size in bytes of a volume with the medium `HugePages` or `HugePages-SIZE`.
pub fn page_size(pod: &Pod, medium: &str) -> Result<i64, String> {
    let bytes = |size: &str| quantity::value(&Quantity(size.to_owned()));
    let asked: Vec<i64> =
        resource_names(pod).into_iter().filter_map(|name| name.strip_prefix(HUGE_PAGES)).map(bytes).collect();
    match (medium.strip_prefix("HugePages-").map(bytes), &asked[..]) {
        (Some(size), _) if asked.contains(&size) => Ok(size),
        (None, [only]) => Ok(*only),
        _ => Err(format!(
            "medium {medium}: the pod must request huge pages of the size in the medium, or of exactly \
             one size if the medium has none"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::pod_of;
    use serde_json::json;

    #[test]
    fn kernel_numbers() {
        let check = |resources: serde_json::Value, expected: (i64, i64, i64)| {
            let pod = pod_of(json!({"containers": [{"name": "c", "image": "i", "resources": resources}]}));
            let limits = container_limits(&containers(&pod)[0]);
            assert_eq!((limits.cpu_shares, limits.cpu_quota, limits.memory_bytes), expected);
            assert_eq!(pod_limits(&pod).cpu_quota, expected.1, "one container: the pod's limit is its own");
        };
        check(json!({}), (2, 0, 0));
        check(json!({"requests": {"cpu": "100m"}}), (102, 0, 0));
        check(json!({"limits": {"cpu": "500m", "memory": "64Mi"}}), (512, 50_000, 67_108_864));
        check(json!({"limits": {"cpu": "1m"}}), (2, 1_000, 0));
    }

    #[test]
    fn init_containers_count_by_their_peak() {
        let cpu = |value: &str| json!({"requests": {"cpu": value}});
        let pod = pod_of(json!({
            "initContainers": [
                {"name": "s", "image": "i", "restartPolicy": "Always", "resources": cpu("100m")},
                {"name": "i", "image": "i", "resources": cpu("900m")}],
            "containers": [{"name": "c", "image": "i", "resources": cpu("500m")}]}));
        assert_eq!(pod_request_milli(&pod, "cpu"), 1000);
    }

    #[test]
    fn pod_level_resources() {
        let plain = json!({"name": "a", "image": "i"});
        let small = json!({"name": "b", "image": "i", "resources": {"requests": {"cpu": "50m", "memory": "32Mi"}, "limits": {"cpu": "100m"}}});
        let whole =
            json!({"requests": {"cpu": "200m", "memory": "64Mi"}, "limits": {"cpu": "400m", "memory": "128Mi"}});
        let mut pod = pod_of(json!({"containers": [plain, small], "resources": whole}));
        let limits = pod_limits(&pod);
        assert_eq!((limits.cpu_shares, limits.cpu_quota, limits.memory_bytes), (204, 40_000, 128 << 20));
        assert_eq!(pod_request_milli(&pod, "cpu"), 200);
        // The second container requests half of the 64 MiB, and each gets half of the rest.
        let scores = [0, 1].map(|index| oom_score_adj(&pod, &containers(&pod)[index], 1 << 30));
        assert_eq!(scores, [985, 954]);
        inherit_pod_limits(&mut pod);
        let quotas = [0, 1].map(|index| container_limits(&containers(&pod)[index]));
        assert_eq!(quotas.map(|l| (l.cpu_quota, l.memory_bytes >> 20)), [(40_000, 128), (10_000, 128)]);
        assert_eq!(pod_limits(&pod), limits, "the pod's own limits stay");
    }

    #[test]
    fn volumes_in_memory_are_bounded() {
        let allocatable = BTreeMap::from([("memory".to_owned(), Quantity("1Gi".into()))]);
        let check = |limits: [&str; 2], own: &str, expected: i64| {
            let containers = limits.map(|limit| {
                let limits = if limit.is_empty() { json!({}) } else { json!({"memory": limit}) };
                json!({"name": "c", "image": "i", "resources": {"limits": limits}})
            });
            let pod = pod_of(json!({"containers": containers}));
            let own = (!own.is_empty()).then(|| Quantity(own.into()));
            let found = memory_volume_bytes(&pod, own.as_ref(), &allocatable);
            assert_eq!(found, Some(expected << 20), "{limits:?} {own:?}");
        };
        check(["", ""], "", 1024);
        check(["", ""], "2Gi", 1024);
        check(["", ""], "0", 1024);
        check(["", ""], "16Mi", 16);
        check(["64Mi", "64Mi"], "", 128);
        check(["64Mi", "64Mi"], "16Mi", 16);
        check(["64Mi", ""], "", 1024);
    }

    #[test]
    fn oom_scores() {
        let check = |resources: serde_json::Value, expected: i64| {
            let pod = pod_of(json!({"containers": [{"name": "c", "image": "i", "resources": resources}]}));
            assert_eq!(oom_score_adj(&pod, &containers(&pod)[0], 1 << 30), expected);
        };
        check(json!({}), 1000);
        check(json!({"limits": {"cpu": "1", "memory": "1Mi"}}), -997);
        check(json!({"requests": {"memory": "512Mi"}}), 500);
        check(json!({"requests": {"memory": "1Gi"}}), 3);
        check(json!({"requests": {"cpu": "1"}}), 999);
    }

    #[test]
    fn weights() {
        assert_eq!((cpu_weight(2), cpu_weight(1024), cpu_weight(262_144)), (1, 39, 10_000));
    }

    #[test]
    fn a_missing_huge_page_limit_is_zero() {
        let allocatable = BTreeMap::from([("hugepages-2Mi".to_owned(), Quantity("1Gi".into()))]);
        assert_eq!(effective_limit(&Container::default(), "hugepages-2Mi", &allocatable).0, "0");
    }

    #[test]
    fn a_pod_level_huge_page_limit_replaces_the_sum_of_the_containers() {
        let container = json!({"name": "a", "resources": {"limits": {"hugepages-2Mi": "2Mi", "cpu": "1"}}});
        let mut spec = json!({"containers": [container, container, {"name": "b"}]});
        assert_eq!(pod_huge_page_limits(&pod_of(spec.clone())), [("2MB".to_owned(), 4 << 20)]);
        spec["resources"] = json!({"limits": {"hugepages-2Mi": "6Mi", "hugepages-1Gi": "1Gi"}});
        assert_eq!(pod_huge_page_limits(&pod_of(spec)), [("1GB".to_owned(), 1 << 30), ("2MB".to_owned(), 6 << 20)]);
    }

    #[test]
    fn a_sandbox_sums_the_limits_that_are_set_and_excludes_overhead() {
        let numbers = |limits: Limits| (limits.cpu_shares, limits.cpu_quota, limits.memory_bytes >> 20);
        let resources = json!({"requests": {"cpu": "500m"}, "limits": {"cpu": "1", "memory": "1Gi"}});
        let mut spec = json!({
            "initContainers": [{"name": "i"}, {"name": "s", "restartPolicy": "Always", "resources": resources}],
            "containers": [{"name": "a", "resources": resources}, {"name": "b"}]});
        assert_eq!(overhead_limits(&pod_of(spec.clone())), None);
        spec["overhead"] = json!({"cpu": "250m", "memory": "160Mi"});
        let pod = pod_of(spec.clone());
        assert_eq!(numbers(sandbox_limits(&pod)), (1024, 200_000, 2048));
        assert_eq!(overhead_limits(&pod).map(numbers), Some((256, 25_000, 160)));
        assert_eq!(numbers(pod_limits(&pod)), (1280, 0, 0));
        spec["resources"] = json!({"requests": {"cpu": "2"}, "limits": {"memory": "3Gi"}});
        assert_eq!(numbers(sandbox_limits(&pod_of(spec))), (2048, 200_000, 3072));
    }
}
