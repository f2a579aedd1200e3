//! Computes the node's capacity and allocatable resources.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::{NodeSwapStatus, NodeSystemInfo};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kubelet_common::machine::{Machine, meminfo};
use kubelet_config::settings::Settings;
use podsync::eviction::Signal;
use podsync::quantity;
use podsync::resources::HUGE_PAGES;

type ResourceList = BTreeMap<String, Quantity>;

fn disk_bytes(settings: &Settings) -> anyhow::Result<i64> {
    let stat = nix::sys::statvfs::statvfs(&settings.root_dir)
        .with_context(|| format!("failed to get filesystem capacity of {}", settings.root_dir.display()))?;
    i64::try_from(stat.blocks() * stat.fragment_size()).context("filesystem capacity of --root-dir overflows int64")
}

pub fn discover_machine(settings: &Settings) -> anyhow::Result<Machine> {
    // All online CPUs count, not this process's affinity, which is often restricted to a few.
    let cpus = podsync::cpus::parse(&read_trimmed("/sys/devices/system/cpu/online")).map_or(0, |online| online.len());
    ensure!(cpus > 0, "failed to read the CPU count from /sys/devices/system/cpu/online");
    let max_pods_by_cores =
        Some(settings.config.pods_per_core as usize * cpus).filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let [memory_bytes] = meminfo(["MemTotal"]);
    ensure!(memory_bytes > 0, "no valid MemTotal in /proc/meminfo");
    let mut capacity: ResourceList = [
        ("cpu", quantity::from_milli(i64::try_from(cpus).unwrap_or(i64::MAX) * 1000)),
        ("memory", quantity::from_bytes(memory_bytes)),
        ("ephemeral-storage", quantity::from_bytes(disk_bytes(settings)?)),
        ("pods", Quantity(max_pods_by_cores.min(settings.config.max_pods as usize).to_string())),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .into();
    capacity.extend(huge_pages());
    capacity.retain(|name, _| name != "ephemeral-storage" || settings.config.local_storage_capacity_isolation);
    let enforced = capacity_minus_reserved(&capacity, settings)?;
    let allocatable = allocatable(&enforced, &capacity, settings)?;
    let ips = match settings.node_ips[..] {
        [] => vec![default_ip(false).or_else(|_| default_ip(true))?],
        [any] if any.is_unspecified() => vec![default_ip(any.is_ipv6())?],
        _ => settings.node_ips.clone(),
    };
    Ok(Machine { ips, capacity, enforced, allocatable, memory_bytes })
}

/// Subtracts `kubeReserved` and `systemReserved`.
fn capacity_minus_reserved(capacity: &ResourceList, settings: &Settings) -> anyhow::Result<ResourceList> {
    let reserved = |name: &str| -> i64 {
        [&settings.config.kube_reserved, &settings.config.system_reserved]
            .into_iter()
            .filter_map(|list| list.get(name))
            .map(|text| quantity::milli(&Quantity(text.clone())))
            .sum()
    };
    subtract_reserved(capacity, reserved, "kubeReserved and systemReserved")
}

/// Subtracts the hard eviction thresholds from `enforced`, so that pods which use all of allocatable cause no pressure.
fn allocatable(enforced: &ResourceList, capacity: &ResourceList, settings: &Settings) -> anyhow::Result<ResourceList> {
    let threshold = |name: &str| -> i64 {
        let signal = match name {
            "memory" => Signal::MemoryAvailable,
            "ephemeral-storage" => Signal::NodefsAvailable,
            _ => return 0,
        };
        let whole = capacity.get(name).map_or(0, |total| quantity::value(total).unsigned_abs());
        i64::try_from(settings.eviction.hard_threshold(signal, whole)).unwrap_or(i64::MAX).saturating_mul(1000)
    };
    let huge: i64 =
        capacity.iter().filter(|(name, _)| name.starts_with(HUGE_PAGES)).map(|(_, all)| quantity::milli(all)).sum();
    let threshold = |name: &str| threshold(name).saturating_add(if name == "memory" { huge } else { 0 });
    subtract_reserved(enforced, threshold, "kubeReserved, systemReserved, evictionHard and huge pages")
}

fn subtract_reserved(list: &ResourceList, milli: impl Fn(&str) -> i64, what: &str) -> anyhow::Result<ResourceList> {
    let mut left = ResourceList::new();
    for (name, total) in list {
        let taken = milli(name);
        let rest = quantity::milli(total).saturating_sub(taken);
        ensure!(rest >= 0, "{what}: reserved {name} exceeds node capacity");
        let value = match name.as_str() {
            _ if taken == 0 => total.clone(),
            "cpu" => quantity::from_milli(rest),
            _ => quantity::from_bytes(rest / 1000),
        };
        left.insert(name.clone(), value);
    }
    Ok(left)
}

fn default_ip(is_ipv6: bool) -> anyhow::Result<IpAddr> {
    daemon::flags::own_address(is_ipv6, None).context("failed to detect the node IP address; set --node-ip")
}

/// Returns the preallocated bytes of each huge page size.
fn huge_pages() -> impl Iterator<Item = (String, Quantity)> {
    std::fs::read_dir("/sys/kernel/mm/hugepages").into_iter().flatten().flatten().filter_map(|size| {
        let kib: i64 = size.file_name().to_str()?.strip_prefix("hugepages-")?.strip_suffix("kB")?.parse().ok()?;
        let pages: i64 = read_trimmed(size.path().join("nr_hugepages").to_str()?).parse().ok()?;
        Some((format!("{HUGE_PAGES}{}", quantity::format_binary(kib << 10)), quantity::from_bytes(pages * (kib << 10))))
    })
}

fn read_trimmed(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// Returns the text of `--version`, with the emulated version before the release and commit.
fn kubelet_version(emulated: features::Version) -> String {
    daemon::build_info::version().replacen(daemon::VERSION, &emulated.git_version(), 1)
}

pub(crate) fn system_info(runtime_version: String) -> NodeSystemInfo {
    let os = daemon::text::read_lossy("/etc/os-release").unwrap_or_default();
    let pretty = os.lines().find_map(|line| line.strip_prefix("PRETTY_NAME=")).unwrap_or("Linux").trim_matches('"');
    let uuid = read_trimmed("/sys/class/dmi/id/product_uuid");
    let machine_id = read_trimmed("/etc/machine-id");
    let [swap_bytes] = meminfo(["SwapTotal"]);
    NodeSystemInfo {
        running_in_user_namespace: None,
        architecture: daemon::architecture().into(),
        boot_id: read_trimmed("/proc/sys/kernel/random/boot_id"),
        container_runtime_version: runtime_version,
        kernel_version: read_trimmed("/proc/sys/kernel/osrelease"),
        kube_proxy_version: String::new(),
        kubelet_version: kubelet_version(daemon::emulation::reported()),
        operating_system: "linux".into(),
        os_image: pretty.to_owned(),
        system_uuid: if uuid.is_empty() { machine_id.clone() } else { uuid },
        machine_id,
        swap: (swap_bytes > 0).then_some(NodeSwapStatus { capacity: Some(swap_bytes) }),
    }
}

#[cfg(test)]
mod tests {
    use features::Version;

    use super::*;

    #[test]
    fn the_kubelet_version_follows_the_emulated_version_and_keeps_its_suffix() {
        assert_eq!(kubelet_version(Version::V1_36), daemon::build_info::version());
        assert_eq!(kubelet_version(Version::V1_37), format!("v1.37.0+coxswain.{}.dev", daemon::build_info::RELEASE));
    }
}
