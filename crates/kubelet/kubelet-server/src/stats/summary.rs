//! `/stats/summary`, in the shape of `stats/v1alpha1`: https://kubernetes.io/docs/reference/instrumentation/node-metrics/

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kubelet_common::machine::meminfo;
use kubelet_config::settings::Settings;
use kubelet_node::pressure;
use kubelet_pods::runtime_status::timestamp;
use kubelet_runtime::sandbox;
use kubelet_volumes::disk::{DirectoryUsage, Disk};
use kubelet_volumes::usage_cache::directory_usage;
use podsync::pod as spec;
use serde_json::{Value, json};

use super::cgroup::{Pressure, Swap};
use super::kernel::{self, Network};
use super::{CONCURRENT_PODS, ContainerSample, CpuRate, RunningPod, StatsDeps, system_containers, volumes};

/// The node's file systems.
struct Disks {
    node: Disk,
    /// The image filesystem, if the runtime reports it.
    images: Option<Disk>,
    /// The filesystem of writable layers.
    containers: Option<Disk>,
}

/// Builds the summary. Unless `is_full` is set, it is limited to CPU and memory.
pub(crate) async fn summary(deps: &Arc<dyn StatsDeps>, running: &[RunningPod], is_full: bool) -> Value {
    let disks = if is_full { disks(deps.settings(), deps.cri()).await } else { None };
    let node_swap = Swap::of_node();
    let pods = Vec::from_iter(running.iter().map(|running| pod_stats(deps, running, disks.as_ref(), node_swap)));
    let pods: Vec<Value> = stream::iter(pods).buffered(CONCURRENT_PODS).collect().await;
    let node = node_stats(deps.settings(), deps.cpu_rate(), running, disks.as_ref()).await;
    let mut summary = json!({"node": node, "pods": pods});
    summary["node"]["swap"] = swap_stats(node_swap);
    if is_full {
        add_pressure(&mut summary["node"], &|resource| {
            Pressure::parse(&std::fs::read_to_string(format!("/proc/pressure/{resource}")).ok()?)
        });
    }
    drop_nulls(&mut summary);
    summary
}

fn swap_stats(Swap { usage, limit }: Swap) -> Value {
    let available = limit.map(|limit| limit.saturating_sub(usage));
    json!({"time": Timestamp::now(), "swapUsageBytes": usage, "swapAvailableBytes": available})
}

fn add_pressure(stats: &mut Value, read: &dyn Fn(&str) -> Option<Pressure>) {
    for resource in Pressure::RESOURCES {
        if let Some(pressure) = read(resource) {
            stats[resource]["psi"] = json!(pressure);
            stats[resource]["time"] = stats["cpu"]["time"].clone();
        }
    }
}

async fn disks(settings: &Settings, cri: &cri::Client) -> Option<Disks> {
    let node = Disk::at(&settings.root_dir)?;
    let info = cri.image_fs_info(Default::default()).await;
    let info = info
        .inspect_err(|error| tracing::warn!(%error, "failed to get image filesystem stats for the stats summary"))
        .unwrap_or_default();
    let [images, containers] = info
        .primary()
        .map(|usage| Some(Disk::at(usage?.fs_id.as_ref()?.mountpoint.as_ref())?.with_usage(runtime_usage(usage?))));
    Some(Disks { node, images, containers })
}

fn runtime_usage(usage: &cri::v1::FilesystemUsage) -> DirectoryUsage {
    DirectoryUsage {
        bytes: usage.used_bytes.map_or(0, |it| it.value),
        inodes: usage.inodes_used.map_or(0, |it| it.value),
    }
}

pub(crate) fn node_memory(now: Timestamp) -> Value {
    let [total, available, free, anonymous] = meminfo(["MemTotal", "MemAvailable", "MemFree", "AnonPages"]);
    let vmstat = std::fs::read_to_string("/proc/vmstat").unwrap_or_default();
    let count = |name| kernel::cgroup_field(&vmstat, name).map(|count| count as u64);
    json!({
        "time": now,
        "availableBytes": available,
        "workingSetBytes": (total - available).max(0),
        "usageBytes": (total - free.min(available)).max(0),
        "rssBytes": anonymous,
        "pageFaults": count("pgfault"),
        "majorPageFaults": count("pgmajfault"),
    })
}

async fn node_stats(settings: &Settings, cpu_rate: &CpuRate, running: &[RunningPod], disks: Option<&Disks>) -> Value {
    let (now, (busy, booted)) = (Timestamp::now(), kernel::host_cpu_time());
    let mut system = system_containers::collect(&settings.config.container_runtime_endpoint, booted).await;
    let mut pods = sum_container_stats(&Vec::from_iter(running.iter().flat_map(|pod| &pod.containers)));
    (pods["name"], pods["startTime"]) = ("pods".into(), json!(booted));
    system.insert(0, pods);
    let processes = |level: podsync::eviction::SignalLevel| json!({"time": now, "maxpid": level.capacity, "curproc": level.capacity - level.available});
    json!({
        "nodeName": settings.node_name, "startTime": booted, "systemContainers": system,
        "cpu": {"time": now, "usageCoreNanoSeconds": busy, "usageNanoCores": cpu_rate.rate(now, busy)},
        "memory": node_memory(now),
        "network": disks.and_then(|_| Network::of_process("self")),
        "fs": disks.map(|disks| disks.node),
        "runtime": disks.map(|disks| json!({"imageFs": disks.images, "containerFs": disks.containers})),
        "rlimit": disks.and_then(|_| pressure::pids()).map(processes),
    })
}

async fn pod_stats(deps: &Arc<dyn StatsDeps>, running: &RunningPod, disks: Option<&Disks>, node_swap: Swap) -> Value {
    let (RunningPod { entry, pod, .. }, samples) = (running, Vec::from_iter(&running.containers));
    let mut containers = Vec::from_iter(samples.iter().map(|sample| container_stats(sample)));
    let mut stats = sum_container_stats(&samples);
    stats["memory"]["workingSetBytes"] = json!(running.working_set);
    // The working set is part of the usage, so the usage cannot be smaller.
    stats["memory"]["usageBytes"] = json!(stats["memory"]["usageBytes"].as_u64().max(running.working_set));
    stats["podRef"] = json!({"name": spec::name(pod), "namespace": spec::namespace(pod), "uid": entry.uid});
    stats["startTime"] = json!(running.sandbox.as_ref().map(|sandbox| sandbox.created_at));
    let swaps = running.swap(&**deps, node_swap);
    stats["swap"] = swap_stats(Swap { usage: swaps.iter().map(|(_, it)| it.usage).sum(), limit: None });
    for container in &mut containers {
        let own = swaps.iter().find(|(sample, _)| container["name"] == sample.container.name);
        container["swap"] = own.map_or(Value::Null, |(_, it)| swap_stats(*it));
    }
    if let Some(disks) = disks {
        add_pressure(&mut stats, &|resource| {
            Pressure::parse(&deps.cgroups().read_pod_file(pod, resource, &format!("{resource}.pressure"))?)
        });
        let volumes = volumes::of(deps, entry, |_| true).await;
        let mut parts = Vec::from_iter(volumes.iter().filter(|it| it.is_ephemeral_storage).map(|it| it.disk));
        for (sample, container) in samples.iter().zip(&mut containers) {
            add_pressure(container, &|resource| running.pressure(&**deps, sample, resource));
            let layer = sample.stats.writable_layer.as_ref();
            let rootfs = layer.zip(disks.containers).map(|(layer, on)| on.with_usage(runtime_usage(layer)));
            let logs = log_usage(deps.settings(), running, pod, &sample.container.name).await;
            (container["rootfs"], container["logs"]) = (json!(rootfs), json!(logs));
            parts.extend(rootfs.into_iter().chain(logs));
        }
        stats["ephemeral-storage"] = json!(disks.node.with_total_usage(parts.iter()));
        stats["volume"] = json!(Some(volumes).filter(|all| !all.is_empty()));
        stats["network"] = json!(running.network(&**deps));
        stats["process_stats"] = json!({"process_count": deps.cgroups().process_count(pod)});
    }
    stats["containers"] = containers.into();
    stats
}

async fn log_usage(settings: &Settings, running: &RunningPod, pod: &Pod, container: &str) -> Option<Disk> {
    let dir = sandbox::log_dir(settings, pod).join(container);
    running.entry.usage_cache.get(format!("logs/{container}"), directory_usage(dir)).await
}

fn container_stats(sample: &ContainerSample) -> Value {
    let mut stats = sum_container_stats(&[sample]);
    (stats["name"], stats["startTime"]) = (json!(sample.container.name), json!(sample.container.started_at()));
    // Without a limit the runtime reports 0.
    stats["memory"]["availableBytes"] = json!(sample.memory().available_bytes.map(|it| it.value).filter(|it| *it > 0));
    stats
}

fn sum_container_stats(samples: &[&ContainerSample]) -> Value {
    let sum = |read: fn(&ContainerSample) -> Option<cri::v1::UInt64Value>| {
        samples.iter().filter_map(|sample| read(sample)).map(|it| it.value).reduce(u64::saturating_add)
    };
    let time =
        samples.iter().filter_map(|sample| timestamp(sample.cpu().timestamp)).max().unwrap_or_else(Timestamp::now);
    json!({
        "cpu": {
            "time": time,
            "usageCoreNanoSeconds": sum(|it| it.cpu().usage_core_nano_seconds),
            "usageNanoCores": sum(|it| it.cpu().usage_nano_cores),
        },
        "memory": {
            "time": time,
            "workingSetBytes": sum(|it| it.memory().working_set_bytes),
            "usageBytes": sum(|it| it.memory().usage_bytes),
            "rssBytes": sum(|it| it.memory().rss_bytes),
            "pageFaults": sum(|it| it.memory().page_faults),
            "majorPageFaults": sum(|it| it.memory().major_page_faults),
        },
    })
}

/// Removes null fields, so that unknown values are omitted.
fn drop_nulls(value: &mut Value) {
    match value {
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null());
            members.values_mut().for_each(drop_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(drop_nulls),
        _ => {}
    }
}
