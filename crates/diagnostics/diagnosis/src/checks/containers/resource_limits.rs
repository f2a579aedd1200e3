//! Containers that run, but at the limit of their CPU, memory or volumes.

use serde_json::Value;

use crate::cluster::object::Object as _;
use crate::cluster::source::POD_METRICS;
use crate::evidence::investigation::Investigation;
use crate::evidence::program::{self, Program};
use crate::findings::problem::Certainty;
use crate::findings::report::Cause;
use crate::syntax::text::kubectl;

/// Thresholds, as fractions of a limit.
const NEAR_LIMIT: f64 = 0.9;
const VOLUME_FULL: f64 = 0.98;
/// The share of scheduling periods in which a starved container is throttled.
const THROTTLED_SHARE: f64 = 0.5;
/// With fewer CFS periods, the statistics cover only the program's startup.
const MIN_CFS_PERIODS: f64 = 50.0;
/// A CPU limit, in cores, that is too low for most programs.
const TINY_CPU: f64 = 0.01;

pub fn check(cx: &mut Investigation<'_>, program: &Program<'_>) {
    let (pod, name, limits) = (program.pod, program.name, program.spec.at("/resources/limits"));
    if pod.is_finished() {
        return;
    }
    check_volumes(cx, program);
    if !limits.has("/cpu") && !limits.has("/memory") {
        return;
    }
    let metrics = cx.source.get(POD_METRICS, pod.namespace(), pod.name());
    let metrics = metrics.and_then(|metrics| metrics.ok_or_else(|| "the metrics API has no sample".to_owned()));
    let metrics = cx.or_not_examined("CPU and memory use", metrics).unwrap_or_default();
    let usage = metrics.items("/containers").find(|it| it["name"] == name).map_or(&Value::Null, |it| &it["usage"]);
    let used = |resource| {
        let share = usage.quantity(resource)? / limits.quantity(resource).filter(|limit| *limit > 0.0)?;
        (share >= NEAR_LIMIT).then(|| format!("It uses {:.0}% of the limit", 100.0 * share))
    };
    let top = kubectl("top pod --containers", pod.name(), pod.namespace());
    if let Some(evidence) = used("/memory") {
        let summary = format!("Container {name} is close to its memory limit of {}", limits.text("/memory"));
        cx.suspect(Certainty::Latent, Cause::ResourceStarvation, &summary)
            .fact(evidence)
            .fix("Raise resources.limits.memory before the container is OOM-killed.")
            .next(top.clone());
    }
    let Some(limit) = limits.quantity("/cpu").filter(|limit| *limit > 0.0) else { return };
    let evidence = used("/cpu").or_else(|| describe_cpu_throttling(cx, program));
    let (certainty, verb) = match evidence {
        // Batch jobs are expected to reach their CPU limit.
        Some(_) if pod.text("/spec/restartPolicy") != "Always" && limit > TINY_CPU => (Certainty::Advice, "is"),
        Some(_) => (Certainty::Symptom, "is"),
        None if limit <= TINY_CPU && (usage.is_null() || program.symptom.is_some()) => (Certainty::Advice, "may be"),
        None => return,
    };
    let summary = format!("Container {name} {verb} throttled by its CPU limit of {}", limits.text("/cpu"));
    cx.suspect(certainty, Cause::ResourceStarvation, &summary)
        .facts(evidence)
        .fix("Raise or remove resources.limits.cpu.")
        .next(top);
}

/// Reads the kubelet's metrics or statistics. They cover a whole node, so a scan skips them.
fn from_kubelet(cx: &mut Investigation<'_>, pod: &Value, path: &str) -> Option<String> {
    let text = if cx.is_scan() {
        Err("name an object".to_owned())
    } else {
        cx.source.read_kubelet_path(pod.text("/spec/nodeName"), path)
    };
    cx.or_not_examined("CPU throttling and volume use", text)
}

/// A program that works in bursts is throttled although its average use is low.
fn describe_cpu_throttling(cx: &mut Investigation<'_>, program: &Program<'_>) -> Option<String> {
    let metrics = from_kubelet(cx, program.pod, "metrics/cadvisor")?;
    let labels = [("container", program.name), ("pod", program.pod.name()), ("namespace", program.pod.namespace())];
    let labels = labels.map(|(label, value)| format!("{label}=\"{value}\""));
    let counter = |name: &str| {
        let line = metrics.lines().find(|line| line.starts_with(name) && labels.iter().all(|it| line.contains(it)))?;
        line.rsplit_once('}')?.1.split_whitespace().next()?.parse::<f64>().ok()
    };
    let periods = counter("container_cpu_cfs_periods_total").filter(|periods| *periods >= MIN_CFS_PERIODS)?;
    let share = counter("container_cpu_cfs_throttled_periods_total")? / periods;
    (share >= THROTTLED_SHARE)
        .then(|| format!("It was throttled in {:.0}% of the periods in which it ran", 100.0 * share))
}

fn check_volumes(cx: &mut Investigation<'_>, program: &Program<'_>) -> Option<()> {
    let volumes = program.spec.items("/volumeMounts").map(|mount| program::volume(program.pod, mount));
    let bounded =
        Vec::from_iter(volumes.filter(|it| it.has("/persistentVolumeClaim") || it.has("/emptyDir/sizeLimit")));
    bounded.first()?;
    let summary: Value = from_kubelet(cx, program.pod, "stats/summary")?.parse().ok()?;
    let pod = summary.items("/pods").find(|pod| pod.at("/podRef/uid") == program.pod.at("/metadata/uid"))?;
    for volume in bounded {
        let Some(stats) = pod.items("/volume").find(|stats| stats["name"] == volume["name"]) else { continue };
        let (used, limit) = (stats.int("/usedBytes"), volume.quantity("/emptyDir/sizeLimit").filter(|it| *it > 0.0));
        let size = limit.unwrap_or((used + stats.int("/availableBytes")) as f64);
        if size > 0.0 && used as f64 >= VOLUME_FULL * size {
            let bound = if limit.is_some() { "its emptyDir sizeLimit" } else { "its size" };
            cx.suspect(
                Certainty::Symptom,
                Cause::ResourceStarvation,
                &format!("Volume {} is full", volume.text("/name")),
            )
            .fact(format!("It holds {used} bytes, and {bound} is {size}"))
            .fix("Enlarge the volume, or free space.");
        }
    }
    Some(())
}
