//! Resource usage of the node and its pods, measured on demand.
//!
//! CPU, memory and writable layers come from the runtime. Network and throttling counters are read from the kernel.

pub(crate) mod cgroup;
pub mod kernel;
pub mod summary;
mod system_containers;
pub mod volumes;

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use cri::v1::{ContainerStats, CpuUsage, ListContainerStatsRequest, MemoryUsage, UInt64Value};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::deps::{HasCri, HasMachine, HasSettings};
use kubelet_common::{accessors, dependencies};
use kubelet_devices::plugins::HasPlugins;
use kubelet_pods::entry::PodEntry;
use kubelet_pods::manager::Pods;
use kubelet_runtime::cgroups::{Cgroups, HasCgroups};
use parking_lot::Mutex;
use podsync::{Container, Sandbox, pod as spec};

use self::cgroup::{Pressure, Swap};
use self::kernel::{Network, Throttling};

dependencies! {
    /// Dependencies of the stats and metrics endpoints.
    pub trait StatsDeps: HasCgroups + HasCpuRate + HasCri + HasMachine + HasPlugins + HasSettings {}
}

/// The number of pods whose disk usage is measured concurrently.
pub(crate) const CONCURRENT_PODS: usize = 8;

/// A running pod, with the statistics of its containers.
pub(crate) struct RunningPod {
    pub entry: Arc<PodEntry>,
    pub pod: Arc<Pod>,
    pub sandbox: Option<Sandbox>,
    pub containers: Vec<ContainerSample>,
    /// The working set of the pod's cgroup or, without one, the sum of its containers'.
    pub working_set: Option<u64>,
}

/// A running container and its statistics.
pub(crate) struct ContainerSample {
    pub container: Container,
    pub stats: ContainerStats,
}

pub(crate) async fn running_pods(cri: &cri::Client, cgroups: &Cgroups, pods: &Pods) -> cri::Result<Vec<RunningPod>> {
    let listed = cri.list_container_stats(ListContainerStatsRequest::default()).await?.stats;
    let by_id = |stats: ContainerStats| stats.cpu.and(Some((stats.attributes.as_ref()?.id.clone(), stats)));
    let mut stats: HashMap<String, ContainerStats> = listed.into_iter().filter_map(by_id).collect();
    add_cpu_rates(&mut stats, &mut CONTAINER_CPU_RATES.lock());
    let of_pod = |entry: Arc<PodEntry>| {
        let (pod, runtime) = (entry.desired().pod, entry.view().runtime.clone());
        let sandbox = runtime.current_sandbox(spec::host_network(&pod)).cloned();
        let sample = |container: Container| Some(ContainerSample { stats: stats.remove(&container.id)?, container });
        let containers =
            Vec::from_iter(runtime.containers.into_iter().filter(Container::is_running).filter_map(sample));
        let each = containers.iter().filter_map(|sample| Some(sample.memory().working_set_bytes?.value));
        let working_set = cgroups.working_set(&pod).or_else(|| each.reduce(u64::saturating_add));
        let is_running = sandbox.is_some() || !containers.is_empty();
        is_running.then_some(RunningPod { entry, pod, sandbox, containers, working_set })
    };
    Ok(pods.all().into_iter().filter_map(of_pod).collect())
}

/// The previous CPU sample of each container, by ID.
static CONTAINER_CPU_RATES: LazyLock<Mutex<HashMap<String, CpuRate>>> = LazyLock::new(Mutex::default);

/// Computes the CPU usage rate where the runtime reports only a counter, as CRI-O does.
fn add_cpu_rates(stats: &mut HashMap<String, ContainerStats>, rates: &mut HashMap<String, CpuRate>) {
    rates.retain(|id, _| stats.contains_key(id));
    for (id, stats) in stats {
        if let Some(cpu) = stats.cpu.as_mut().filter(|cpu| cpu.usage_nano_cores.is_none())
            && let Some(count) = cpu.usage_core_nano_seconds
            && let Ok(time) = Timestamp::from_nanosecond(cpu.timestamp.into())
        {
            let rate = rates.entry(id.clone()).or_default().rate(time, count.value);
            cpu.usage_nano_cores = rate.map(|value| UInt64Value { value });
        }
    }
}

impl RunningPod {
    /// Reads the network counters through a process of the pod. CRI-O's sandboxes usually have no process.
    pub fn network(&self, deps: &dyn HasCgroups) -> Option<Network> {
        let containers = self.containers.iter().map(|sample| &sample.container.id);
        let ids = std::iter::once(&self.sandbox.as_ref()?.id).chain(containers);
        // crun moves the processes into a child cgroup.
        let mut files = ids.flat_map(|id| [(id, "cgroup.procs"), (id, "container/cgroup.procs")]);
        files.find_map(|(id, file)| {
            Network::of_process(deps.cgroups().read(&self.pod, id, "memory", file)?.lines().next()?)
        })
    }

    /// Returns a container's memory cgroup counters as `NAME VALUE` lines.
    pub(crate) fn memory_counters(&self, deps: &dyn HasCgroups, of: &ContainerSample) -> String {
        ["memory.stat", "memory.events", "memory.oom_control"]
            .iter()
            .filter_map(|file| deps.cgroups().read(&self.pod, &of.container.id, "memory", file))
            .collect()
    }

    /// Returns the swap of each container. On a node without swap, no cgroup file is read.
    pub(crate) fn swap(&self, deps: &dyn HasCgroups, node: Swap) -> Vec<(&ContainerSample, Swap)> {
        let of = |id: &str| match node.limit {
            Some(0) => Some(node),
            _ => Swap::of_cgroup(&|file| deps.cgroups().read(&self.pod, id, "memory", file)),
        };
        self.containers.iter().filter_map(|sample| Some((sample, of(&sample.container.id)?))).collect()
    }

    /// Returns a container's PSI for one of [`Pressure::RESOURCES`]. Only cgroups v2 has it.
    pub(crate) fn pressure(&self, deps: &dyn HasCgroups, of: &ContainerSample, resource: &str) -> Option<Pressure> {
        Pressure::parse(&deps.cgroups().read(&self.pod, &of.container.id, resource, &format!("{resource}.pressure"))?)
    }

    pub(crate) fn throttling(&self, deps: &dyn HasCgroups, of: &ContainerSample) -> Option<Throttling> {
        Throttling::parse(&deps.cgroups().read(&self.pod, &of.container.id, "cpu", "cpu.stat")?)
    }
}

impl ContainerSample {
    pub fn cpu(&self) -> CpuUsage {
        self.stats.cpu.unwrap_or_default()
    }

    pub fn memory(&self) -> MemoryUsage {
        self.stats.memory.unwrap_or_default()
    }
}

/// Computes CPU nanoseconds per second from successive readings of a counter.
#[derive(Default)]
pub struct CpuRate(Mutex<Option<(Timestamp, u64, Option<u64>)>>);

impl CpuRate {
    /// Returns the rate since the previous reading. Within one second of it the last rate is repeated, because the
    /// kernel counts only in hundredths of a second.
    pub(crate) fn rate(&self, now: Timestamp, count: u64) -> Option<u64> {
        let mut last = self.0.lock();
        let (then, before, rate) = *last.get_or_insert((now, count, None));
        match u64::try_from(now.duration_since(then).as_millis()) {
            Ok(..1000) => rate,
            millis => last.insert((now, count, millis.ok().map(|ms| count.saturating_sub(before) / ms * 1000))).2,
        }
    }
}

accessors! {
    /// Provides the node's CPU usage rate.
    pub trait HasCpuRate { fn cpu_rate(&self) -> &CpuRate; }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_takes_two_counts_a_second_apart() {
        let (rate, at) = (CpuRate::default(), |millis| Timestamp::from_millisecond(millis).expect("in range"));
        assert_eq!(rate.rate(at(0), 7_000_000), None);
        assert_eq!(rate.rate(at(2000), 9_000_000), Some(1_000_000));
        assert_eq!(rate.rate(at(2001), 99_000_000), Some(1_000_000));
        assert_eq!(rate.rate(at(5), 99_000_000), None, "the clock was set back");
    }

    #[test]
    fn a_missing_cpu_rate_is_computed_from_the_counter() {
        let mut rates = HashMap::new();
        let mut sample = |id: &str, seconds: i64, value: u64| {
            let cpu = CpuUsage {
                timestamp: seconds * 1_000_000_000,
                usage_core_nano_seconds: Some(UInt64Value { value }),
                usage_nano_cores: None,
            };
            let mut stats = HashMap::from([(id.to_owned(), ContainerStats { cpu: Some(cpu), ..Default::default() })]);
            add_cpu_rates(&mut stats, &mut rates);
            stats[id].cpu.and_then(|cpu| cpu.usage_nano_cores).map(|rate| rate.value)
        };
        assert_eq!([sample("a", 1, 0), sample("a", 3, 8000), sample("b", 5, 9000)], [None, Some(4000), None]);
        assert_eq!(rates.len(), 1);
    }
}
