//! Selects the pod to evict under node pressure, and builds the eviction message.
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/node-pressure-eviction/#pod-selection-for-kubelet-eviction>

use std::cmp::Reverse;

use k8s_openapi::api::core::v1::Pod;

use crate::eviction::{CrossedThreshold, Signal};
use crate::reason::Reason;
use crate::{pod, quantity, resources};

/// The priority of `system-cluster-critical`, which is the lowest of a critical pod.
pub(crate) const CRITICAL_PRIORITY: i32 = 2_000_000_000;
pub const EVICTED: &str = "Evicted";

/// A pod's resource usage, in bytes or as a count.
#[derive(Debug, Clone, Default)]
pub struct Usage {
    pub memory: u64,
    pub disk: u64,
    pub inodes: u64,
    pub pids: u64,
    pub containers: Vec<ContainerUsage>,
}

#[derive(Debug, Clone, Default)]
pub struct ContainerUsage {
    pub name: String,
    pub memory: u64,
    pub disk: u64,
}

impl Signal {
    /// Returns the name of the signal's resource in upstream's messages.
    pub fn resource(self) -> &'static str {
        match self {
            Signal::MemoryAvailable | Signal::AllocatableMemoryAvailable => "memory",
            Signal::NodefsAvailable | Signal::ImagefsAvailable => "ephemeral-storage",
            Signal::NodefsInodesFree | Signal::ImagefsInodesFree => "inodes",
            Signal::PidAvailable => "pids",
        }
    }
}

/// The prefix of the message of a node-pressure eviction.
pub(crate) const LOW_RESOURCE_MESSAGE: &str = "The node was low on resource";

/// Returns whether a pod can be evicted. Static and critical pods cannot.
pub fn is_evictable(pod: &Pod) -> bool {
    !pod::is_static(pod) && !pod::is_mirror(pod) && pod::priority(pod) < CRITICAL_PRIORITY
}

fn usage_for_signal(usage: &Usage, signal: Signal) -> i64 {
    let amount = match signal {
        Signal::MemoryAvailable | Signal::AllocatableMemoryAvailable => usage.memory,
        Signal::PidAvailable => usage.pids,
        Signal::NodefsInodesFree | Signal::ImagefsInodesFree => usage.inodes,
        Signal::NodefsAvailable | Signal::ImagefsAvailable => usage.disk,
    };
    i64::try_from(amount).unwrap_or(i64::MAX)
}

/// Returns how much of a disk a pod must use for its eviction to help, given what each evictable pod uses.
///
/// Evictions do not free what volumes or the host use. If they cannot end the shortage, a pod is evicted only if that
/// at least doubles what is available, which stops it before it fills the disk.
fn minimum_useful_usage(crossed: &CrossedThreshold, usages: impl Iterator<Item = u64>) -> u64 {
    let (trivial, substantial) = match crossed.signal.resource() {
        "ephemeral-storage" => (1 << 20, 64 << 20),
        "inodes" => (100, 10_000),
        _ => return 0,
    };
    let shortage = crossed.threshold.saturating_sub(crossed.available);
    let share = (shortage / 100).max(trivial);
    if usages.filter(|used| *used >= share).fold(0, u64::saturating_add) >= shortage {
        return share;
    }
    (crossed.threshold / 10).clamp(trivial, substantial).max(crossed.available)
}

/// Selects the pod to evict. Pods that exceed their request come first, then those of lower priority, then those that
/// exceed it the most. Pods whose eviction cannot help are left out.
pub fn select_victim<'a, P: AsRef<Pod>>(crossed: &CrossedThreshold, pods: &'a [(P, Usage)]) -> Option<&'a (P, Usage)> {
    let signal = crossed.signal;
    let rank = |(pod, usage): &(P, Usage)| {
        let pod = pod.as_ref();
        let used = usage_for_signal(usage, signal);
        // Pods cannot request PIDs or inodes.
        let requested = match signal.resource() {
            name @ ("memory" | "ephemeral-storage") => resources::pod_request_milli(pod, name) / 1000,
            _ => 0,
        };
        let exceeds = used > requested && !matches!(signal, Signal::PidAvailable);
        (!exceeds, pod::priority(pod), Reverse(used.saturating_sub(requested)))
    };
    let evictable = pods.iter().filter(|(pod, _)| is_evictable(pod.as_ref()));
    let freed = |(_, usage): &(P, Usage)| usage_for_signal(usage, signal).unsigned_abs();
    let least = minimum_useful_usage(crossed, evictable.clone().map(freed));
    evictable.filter(|one| freed(one) >= least).min_by_key(|one| rank(one))
}

pub(crate) fn format_bytes(amount: u64) -> String {
    quantity::format_binary(i64::try_from(amount).unwrap_or(i64::MAX))
}

/// Returns the eviction reason, with upstream's message.
pub fn reason(crossed: &CrossedThreshold, pod: &Pod, usage: &Usage) -> Reason {
    let resource = crossed.signal.resource();
    let mut text = format!(
        "{LOW_RESOURCE_MESSAGE}: {resource}. Threshold quantity: {}, available: {}. ",
        format_bytes(crossed.threshold),
        format_bytes(crossed.available)
    );
    for container in pod::containers(pod) {
        // A container's usage includes that of its exited instances.
        let instances = usage.containers.iter().filter(|u| u.name == container.name);
        let used: u64 = match resource {
            "memory" => instances.map(|u| u.memory).sum(),
            "ephemeral-storage" => instances.map(|u| u.disk).sum(),
            _ => continue,
        };
        let requested = resources::explicit_request(container, resource).map_or(0, quantity::value);
        if i64::try_from(used).unwrap_or(i64::MAX) > requested {
            let (name, used, requested) = (&container.name, format_bytes(used), format_bytes(requested.unsigned_abs()));
            text += &format!(
                "Container {name} was using {used}, request is {requested}, has larger consumption of {resource}. "
            );
        }
    }
    Reason::new(EVICTED, text)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::pod_of;

    fn pod(name: &str, asks: &str, priority: i32) -> Box<Pod> {
        let container = json!({"name": "c", "image": "i", "resources": {"requests": {"memory": asks}}});
        let mut pod = pod_of(json!({"containers": [container], "priority": priority}));
        pod.metadata.name = Some(name.into());
        Box::new(pod)
    }

    fn uses(memory: u64) -> Usage {
        let containers = vec![ContainerUsage { name: "c".into(), memory, disk: 0 }];
        Usage { memory, containers, ..Usage::default() }
    }

    fn crossed(signal: Signal, threshold: u64, available: u64) -> CrossedThreshold {
        CrossedThreshold { signal, threshold, available, soft: false }
    }

    #[test]
    fn eviction_order() {
        let check = |pods: &[(Box<Pod>, Usage)], expected: Option<&str>| {
            let found = select_victim(&crossed(Signal::MemoryAvailable, 100, 50), pods);
            assert_eq!(found.map(|(pod, _)| pod::name(pod)), expected);
        };
        let modest = || (pod("modest", "100", 0), uses(90));
        let greedy = || (pod("greedy", "10", 0), uses(50));
        let greedier = || (pod("greedier", "10", 0), uses(60));
        let important = || (pod("important", "10", 5), uses(900));
        let critical = || (pod("critical", "0", CRITICAL_PRIORITY), uses(9000));
        check(&[modest(), greedy()], Some("greedy"));
        check(&[greedy(), greedier(), important()], Some("greedier"));
        check(&[important(), modest()], Some("important"));
        check(&[critical()], None);
        check(&[critical(), modest()], Some("modest"));
    }

    #[test]
    fn eviction_messages() {
        let crossed = CrossedThreshold {
            signal: Signal::MemoryAvailable,
            threshold: 100 << 20,
            available: 50 << 20,
            soft: false,
        };
        assert_eq!(
            reason(&crossed, &pod("p", "1Ki", 0), &uses(4096)).message,
            "The node was low on resource: memory. Threshold quantity: 100Mi, available: 50Mi. Container c was \
             using 4Ki, request is 1Ki, has larger consumption of memory. "
        );
    }

    #[test]
    fn files_count_when_inodes_run_out() {
        let with = |name: &str, disk, inodes| (pod(name, "0", 0), Usage { disk, inodes, ..Usage::default() });
        let pods = [with("large", 9000, 1), with("many", 1, 9000)];
        assert_eq!(
            select_victim(&crossed(Signal::NodefsInodesFree, 5000, 0), &pods).map(|(pod, _)| pod::name(pod)),
            Some("many")
        );
    }

    #[test]
    fn no_pod_is_evicted_for_disk_space_unless_that_helps() {
        // Priorities rise with the index. The threshold is 1000Mi.
        let check = |available: u64, mebibytes: &[u64], expected: Option<&str>| {
            let with =
                |(n, used): (i32, &u64)| (pod(&n.to_string(), "0", n), Usage { disk: used << 20, ..Usage::default() });
            let pods = Vec::from_iter((0..).zip(mebibytes).map(with));
            let found = select_victim(&crossed(Signal::NodefsAvailable, 1000 << 20, available << 20), &pods);
            assert_eq!(found.map(|(pod, _)| pod::name(pod)), expected, "{available} {mebibytes:?}");
        };
        check(0, &[0, 5, 40], None);
        check(500, &[200, 200], None);
        check(500, &[200, 200, 200], Some("0"));
        check(500, &[0, 4, 600], Some("2"));
        check(100, &[40, 100], Some("1"));
        check(999, &[0], None);
    }
}
