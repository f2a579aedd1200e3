//! Manages the cgroups of pods: `kubepods`, one for each QoS class, and one for each pod.
//!
//! They use the cgroup driver that the runtime reports, cgroupfs or systemd (KEP-4033). Cgroups of either driver are
//! found and removed.

mod files;
pub mod freezer;
mod memory_qos;
mod slices;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Instant;

use anyhow::Context;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kubelet_common::{accessors, machine, metrics};
use kubelet_config::fields::{Driver, KubeletConfiguration};
use parking_lot::Mutex;
use podsync::eviction::SignalLevel;
use podsync::qos::{self, Qos};
use podsync::resources::{self, Limits};

use self::files::Hierarchy;
use self::memory_qos::MemoryQos;
use crate::containerd;

/// Removes a CPU quota. A value of 0 would leave it unchanged.
pub const NO_QUOTA: i64 = -1;

const GUARANTEED: &str = "";
const BURSTABLE: &str = "/burstable";
const BEST_EFFORT: &str = "/besteffort";
const CLASSES: [&str; 3] = [GUARANTEED, BURSTABLE, BEST_EFFORT];

/// Converts a cgroup path to the naming scheme of `driver`.
fn driver_path(driver: Driver, cgroup: &str) -> String {
    if driver == Driver::Systemd { slices::slice_path(cgroup) } else { cgroup.to_owned() }
}

/// Whether containers can swap, which needs `LimitedSwap` and the swap controller of cgroups v2.
pub fn allows_swap(config: &KubeletConfiguration) -> bool {
    config.limits_swap() && matches!(Hierarchy::detect(), Hierarchy::V2) && Hierarchy::V2.has_swap_accounting()
}

/// Returns `capacity` less the `pid` reservations, if any are enforced.
fn allocatable_pids(config: &KubeletConfiguration, capacity: i64) -> Option<i64> {
    let reserved = [&config.kube_reserved, &config.system_reserved].into_iter().filter_map(|list| list.get("pid"));
    let reserved =
        reserved.map(|text| podsync::quantity::value(&Quantity(text.clone()))).reduce(i64::saturating_add)?;
    // The systemd driver treats zero as unlimited.
    config.enforces_allocatable().then_some((capacity - reserved).max(1))
}

pub struct Cgroups {
    hierarchy: Hierarchy,
    cri: cri::Client,
    /// `cgroupRoot`, without a trailing slash.
    root: String,
    per_qos: bool,
    has_quotas: bool,
    /// The CFS quota period, in microseconds.
    cpu_period: i64,
    has_static_cpu_policy: bool,
    single_process_oom_kill: bool,
    allows_swap: bool,
    memory_qos: Option<MemoryQos>,
    pod_pids: Option<i64>,
    /// The process limit of all pods together.
    allocatable_pids: Option<i64>,
    /// The limits of all pods together.
    allocatable: Limits,
    /// The configured driver, until the runtime has reported its own.
    driver: Mutex<Driver>,
    setup_error: Mutex<Option<String>>,
    burstable_shares: AtomicI64,
    /// The CPU shares that the Burstable cgroup currently has. `None` until the driver is known and the QoS cgroups
    /// exist.
    applied_burstable_shares: tokio::sync::Mutex<Option<i64>>,
}

impl Cgroups {
    pub fn new(config: &KubeletConfiguration, cri: cri::Client, milli_cpu: i64, memory_bytes: i64) -> Self {
        Self {
            hierarchy: Hierarchy::detect(),
            cri,
            root: config.cgroup_root.trim_end_matches('/').to_owned(),
            per_qos: config.cgroups_per_qos,
            has_quotas: config.cpu_cfs_quota,
            cpu_period: config.cpu_cfs_quota_period.as_micros() as i64,
            has_static_cpu_policy: config.cpu_manager_policy == "static",
            single_process_oom_kill: config.single_process_oom_kill,
            allows_swap: allows_swap(config),
            memory_qos: None,
            pod_pids: Some(config.pod_pids_limit).filter(|most| *most > 0),
            allocatable_pids: machine::max_tasks(machine::sysctl)
                .and_then(|capacity| allocatable_pids(config, capacity)),
            allocatable: Limits { cpu_shares: resources::cpu_shares(milli_cpu), memory_bytes, ..Limits::default() },
            driver: Mutex::new(config.cgroup_driver),
            setup_error: Mutex::default(),
            applied_burstable_shares: None.into(),
            burstable_shares: resources::MIN_SHARES.into(),
        }
    }

    fn qos_path(&self, class: &str) -> String {
        format!("{}/kubepods{class}", self.root)
    }

    fn pod_path(&self, pod: &Pod) -> String {
        let class = match qos::class(pod) {
            Qos::Guaranteed => GUARANTEED,
            Qos::Burstable => BURSTABLE,
            Qos::BestEffort => BEST_EFFORT,
        };
        format!("{}/pod{}", self.qos_path(class), podsync::pod::uid(pod))
    }

    /// Applies `cpuCFSQuota` and `cpuCFSQuotaPeriod`.
    pub fn apply_quota_settings(&self, limits: Limits) -> Limits {
        const MIN_QUOTA: i64 = 1000;
        if !self.has_quotas {
            return Limits { cpu_quota: 0, cpu_period: 0, ..limits };
        }
        if limits.cpu_quota <= 0 || limits.cpu_period <= 0 || limits.cpu_period == self.cpu_period {
            return limits;
        }
        let cpu_quota = (limits.cpu_quota.saturating_mul(self.cpu_period) / limits.cpu_period).max(MIN_QUOTA);
        Limits { cpu_quota, cpu_period: self.cpu_period, ..limits }
    }

    /// Converts a container's limits for CRI. It gets no swap, and on cgroups v2 an OOM kill ends all its processes
    /// unless `singleProcessOOMKill` is set.
    fn cri_resources(&self, limits: Limits) -> cri::v1::LinuxContainerResources {
        let Limits { cpu_shares, cpu_quota, cpu_period, memory_bytes } = self.apply_quota_settings(limits);
        let (is_unified, has_swap_accounting) =
            (matches!(self.hierarchy, Hierarchy::V2), self.hierarchy.has_swap_accounting());
        let unified =
            [("memory.oom.group", "1", !self.single_process_oom_kill), ("memory.swap.max", "0", has_swap_accounting)];
        let unified = unified.into_iter().filter(|(.., is_enabled)| is_unified && *is_enabled);
        cri::v1::LinuxContainerResources {
            cpu_shares,
            cpu_quota,
            cpu_period,
            memory_limit_in_bytes: memory_bytes,
            memory_swap_limit_in_bytes: if has_swap_accounting { memory_bytes } else { 0 },
            unified: unified.map(|(file, value, _)| (file.to_owned(), value.to_owned())).collect(),
            ..Default::default()
        }
    }

    /// Returns [`Cgroups::cri_resources`] with the container's share of swap and its memory QoS.
    pub fn container_resources(
        &self,
        pod: &Pod,
        container: &Container,
        limits: Limits,
    ) -> cri::v1::LinuxContainerResources {
        let mut linux = self.cri_resources(limits);
        linux.unified.extend(self.memory_qos_files(pod, container, limits.memory_bytes));
        if self.allows_swap {
            let [node_memory, node_swap] = machine::meminfo(["MemTotal", "SwapTotal"]);
            let swap = podsync::swap::limit(pod, container, node_memory, node_swap);
            linux.unified.insert("memory.swap.max".to_owned(), swap.to_string());
            if limits.memory_bytes > 0 {
                linux.memory_swap_limit_in_bytes = limits.memory_bytes.saturating_add(swap);
            }
        }
        linux
    }

    /// Whether a mounted hierarchy can have the hugetlb controller. Some cgroups v1 hosts have none.
    pub fn can_limit_huge_pages(&self) -> bool {
        self.hierarchy.file("hugetlb", "", "cgroup.procs").exists()
    }

    /// Returns the `resources` of a pod's sandbox configuration.
    pub(crate) fn sandbox_resources(&self, pod: &Pod) -> cri::v1::LinuxContainerResources {
        let mut limits = resources::sandbox_limits(pod);
        if pod_limits(pod, self.has_static_cpu_policy).cpu_quota == NO_QUOTA {
            limits.cpu_quota = NO_QUOTA;
        }
        self.resources_without_swap(limits)
    }

    /// Returns the `overhead` of a pod's sandbox configuration.
    pub(crate) fn overhead_resources(&self, pod: &Pod) -> cri::v1::LinuxContainerResources {
        resources::overhead_limits(pod).map(|limits| self.resources_without_swap(limits)).unwrap_or_default()
    }

    fn resources_without_swap(&self, limits: Limits) -> cri::v1::LinuxContainerResources {
        let mut linux = self.cri_resources(limits);
        linux.unified.remove("memory.swap.max");
        let cpu_period = if self.has_quotas { self.cpu_period } else { 0 };
        cri::v1::LinuxContainerResources { cpu_period, memory_swap_limit_in_bytes: 0, ..linux }
    }

    /// Returns the `cgroup_parent` of the pod's sandbox.
    pub fn parent(&self, pod: &Pod) -> String {
        driver_path(*self.driver.lock(), &if self.per_qos { self.pod_path(pod) } else { self.root.clone() })
    }

    /// Makes the next sync query the driver again, because a restarted runtime may have another.
    pub async fn invalidate_driver(&self) {
        *self.applied_burstable_shares.lock().await = None;
    }

    /// Sets the Burstable cgroup's CPU shares to the sum of its pods' requests. With fewer, Guaranteed pods would
    /// starve them on a busy node. Takes effect at the next [`Cgroups::sync_qos_cgroups`].
    pub fn set_burstable_shares(&self, pods: &[Arc<Pod>]) {
        let burstable = pods.iter().filter(|pod| qos::class(pod) == Qos::Burstable);
        let shares = resources::cpu_shares(resources::requested_milli(burstable.map(AsRef::as_ref), "cpu"));
        self.burstable_shares.store(shares, Ordering::Relaxed);
        self.count_memory_requests(pods);
    }

    /// Creates or updates `kubepods` and the QoS cgroups.
    pub async fn sync_qos_cgroups(&self) -> anyhow::Result<()> {
        let result = self.try_sync_qos_cgroups().await;
        // An unreachable runtime is reported separately.
        let failure = result.as_ref().err().filter(|error| !error.is::<cri::Error>());
        *self.setup_error.lock() = failure.map(|error| format!("failed to set up pod cgroups: {error:#}"));
        result
    }

    /// Returns the error that prevents all pods from starting, after retrying the setup.
    pub async fn setup_error(&self) -> Option<String> {
        let is_uninitialized = self.applied_burstable_shares.try_lock().is_ok_and(|shares| shares.is_none());
        if is_uninitialized || self.setup_error.lock().is_some() {
            let _ = self.sync_qos_cgroups().await;
        }
        self.setup_error.lock().clone()
    }

    async fn try_sync_qos_cgroups(&self) -> anyhow::Result<()> {
        let mut applied_burstable_shares = self.applied_burstable_shares.lock().await;
        let with_shares = |cpu_shares| Limits { cpu_shares, ..Limits::default() };
        let is_first_sync = applied_burstable_shares.is_none();
        if is_first_sync {
            let reported = containerd::cgroup_driver(&self.cri)
                .await
                .context("failed to get the cgroup driver from the container runtime")?;
            reported.into_iter().for_each(|reported| *self.driver.lock() = reported);
            self.create(&self.qos_path(GUARANTEED), self.allocatable, self.allocatable_pids).await?;
            self.create(&self.qos_path(BEST_EFFORT), with_shares(resources::MIN_SHARES), None).await?;
            tracing::info!(driver = ?*self.driver.lock(), "pod cgroups initialized");
        }
        let shares = self.burstable_shares.load(Ordering::Relaxed);
        if *applied_burstable_shares != Some(shares) {
            self.create(&self.qos_path(BURSTABLE), with_shares(shares), None).await?;
            *applied_burstable_shares = Some(shares);
        }
        self.sync_ancestor_protection(is_first_sync).await
    }

    /// Creates a pod's cgroup, or updates its limits.
    pub async fn create_pod(&self, pod: &Pod) -> anyhow::Result<()> {
        self.sync_qos_cgroups().await?;
        let (cgroup, limits) =
            (self.pod_path(pod), self.apply_quota_settings(pod_limits(pod, self.has_static_cpu_policy)));
        // systemd does not report it when the kernel refuses a limit.
        if limits.memory_bytes > 0 && *self.driver.lock() == Driver::Systemd {
            self.hierarchy.check_memory_limit(&slices::slice_path(&cgroup), limits.memory_bytes)?;
        }
        self.create(&cgroup, limits, self.pod_pids).await?;
        self.apply_memory_qos(pod).await?;
        // systemd does not manage the hugetlb controller, so both drivers write its files.
        for (size, bytes) in resources::pod_huge_page_limits(pod).into_iter().filter(|_| self.per_qos) {
            self.hierarchy.limit_huge_pages(&self.parent(pod), &size, bytes)?;
        }
        Ok(())
    }

    async fn create(&self, cgroup: &str, limits: Limits, pids: Option<i64>) -> anyhow::Result<()> {
        let (driver, is_unified) = (*self.driver.lock(), matches!(self.hierarchy, Hierarchy::V2));
        let exists = self.hierarchy.file("cpu", &driver_path(driver, cgroup), "cgroup.procs").exists();
        let began = Instant::now();
        let outcome = match driver {
            _ if !self.per_qos => return Ok(()),
            Driver::Cgroupfs => self.hierarchy.create(cgroup, limits, pids),
            Driver::Systemd => Box::pin(slices::create(&slices::slice_path(cgroup), limits, pids, is_unified)).await,
        };
        metrics::record_cgroup_operation(if exists { "update" } else { "create" }, began.elapsed());
        outcome
    }

    /// Returns the available memory of all pods together.
    pub fn available_memory(&self) -> SignalLevel {
        let path = driver_path(*self.driver.lock(), &self.qos_path(GUARANTEED));
        let capacity = self.allocatable.memory_bytes.unsigned_abs();
        SignalLevel { available: capacity.saturating_sub(self.hierarchy.working_set(&path)), capacity }
    }

    /// Returns the working set of a pod's cgroup. It includes memory that no running container is charged for, such as
    /// files that an exited one left in a memory-backed volume.
    pub fn working_set(&self, pod: &Pod) -> Option<u64> {
        self.per_qos.then(|| self.hierarchy.working_set(&self.parent(pod))).filter(|bytes| *bytes > 0)
    }

    pub fn process_count(&self, pod: &Pod) -> u64 {
        if self.per_qos { self.hierarchy.process_count(&self.parent(pod)) } else { 0 }
    }

    /// Returns the file that pauses all processes of a pod, or `None` if pods have no cgroups of their own.
    pub fn freezer(&self, pod: &Pod) -> Option<std::path::PathBuf> {
        let name = if matches!(self.hierarchy, Hierarchy::V2) { freezer::V2_FILE } else { freezer::V1_FILE };
        self.per_qos.then(|| self.hierarchy.file("freezer", &self.parent(pod), name))
    }

    /// Reads a file of the cgroup that the runtime created for a container or sandbox of the pod.
    pub fn read(&self, pod: &Pod, id: &str, controller: &str, file: &str) -> Option<String> {
        self.hierarchy.read_container_file(controller, &self.parent(pod), id, file)
    }

    /// Reads a file of the pod's own cgroup.
    pub fn read_pod_file(&self, pod: &Pod, controller: &str, file: &str) -> Option<String> {
        self.per_qos.then(|| std::fs::read_to_string(self.hierarchy.file(controller, &self.parent(pod), file)))?.ok()
    }

    /// Removes a pod's cgroup from every QoS class, since its class may no longer be known. Returns whether it is gone.
    pub async fn remove_pod(&self, uid: &str) -> bool {
        let (mut gone, began) = (true, Instant::now());
        for cgroup in CLASSES.map(|class| format!("{}/pod{uid}", self.qos_path(class))) {
            let slice = slices::slice_path(&cgroup);
            if self.hierarchy.exists(&slice) {
                // This can fail if systemd has forgotten the slice, and it remains only in a hierarchy that systemd
                // does not manage.
                let _ = Box::pin(slices::stop(&slice)).await;
                gone &= self.hierarchy.remove(&slice);
            }
            gone &= self.hierarchy.remove(&cgroup);
        }
        metrics::record_cgroup_operation("destroy", began.elapsed());
        gone
    }

    /// Returns the UIDs of the pods that have a cgroup.
    pub fn pod_uids(&self) -> BTreeSet<String> {
        let in_class = |cgroup: String| {
            let slices = self.hierarchy.children(&slices::slice_path(&cgroup));
            let slices = slices.into_iter().filter_map(|name| slices::cgroup_name(&name));
            slices.chain(self.hierarchy.children(&cgroup))
        };
        let names = CLASSES.into_iter().filter(|_| self.per_qos).flat_map(|class| in_class(self.qos_path(class)));
        names.filter_map(|name| Some(name.strip_prefix("pod")?.to_owned())).collect()
    }
}

/// Returns the limits of a pod's cgroup. A pod with exclusive CPUs gets no CPU quota, which would throttle them, unless
/// it has a pod-level limit. Its other containers have their own quotas.
fn pod_limits(pod: &Pod, has_static_cpu_policy: bool) -> Limits {
    let limits = resources::pod_limits(pod);
    let has_pod_level_limit =
        pod.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.limits.as_ref()?.get("cpu")).is_some();
    let is_unlimited = has_static_cpu_policy && !has_pod_level_limit && podsync::cpus::has_exclusive_cpus(pod);
    if is_unlimited { Limits { cpu_quota: NO_QUOTA, ..limits } } else { limits }
}

accessors! {
    /// Provides the pod cgroup manager.
    pub trait HasCgroups { fn cgroups(&self) -> &Cgroups; }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_cannot_use_reserved_pids() {
        let mut config = KubeletConfiguration::default();
        assert_eq!(allocatable_pids(&config, 5000), None);
        config.kube_reserved.insert("pid".into(), "1k".into());
        config.system_reserved.insert("pid".into(), "500".into());
        assert_eq!([allocatable_pids(&config, 5000), allocatable_pids(&config, 100)], [Some(3500), Some(1)]);
        config.enforce_node_allocatable.clear();
        assert_eq!(allocatable_pids(&config, 5000), None);
    }

    #[test]
    fn a_pod_with_exclusive_cpus_has_no_quota() {
        let quota = |cpu: &str, has_static_cpu_policy: bool| {
            let amounts = serde_json::json!({"cpu": cpu, "memory": "1Gi"});
            let container = serde_json::json!({"name": "c", "resources": {"requests": amounts, "limits": amounts}});
            let pod = serde_json::json!({"metadata": {}, "spec": {"containers": [container]}});
            pod_limits(&serde_json::from_value::<Pod>(pod).expect("a pod"), has_static_cpu_policy).cpu_quota
        };
        assert_eq!([quota("1", true), quota("1", false), quota("500m", true)], [NO_QUOTA, 100_000, 50_000]);
    }
}
