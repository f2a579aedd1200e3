//! Benchmarks the scheduler without an API server: its queue, snapshot and plugins run on one thread, fed with watch
//! events.
//!
//! The workloads and thresholds are those of upstream's `scheduler_perf`. A threshold is the throughput below which
//! upstream considers its scheduler, with an API server and etcd, to have regressed.

pub(crate) mod loads;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Parser;
use daemon::metrics::Metrics as Registry;
use scheduler::config::Config;
use scheduler::core::{Binding, Core, Effect};
use scheduler::metrics::Metrics;
use scheduling::{NodeInfo, PodInfo};
use serde_json::{Value, json};

use crate::growth::{self, Point};
use loads::{LOADS, PodBatch, Workload, scaled_to_nodes};

/// Benchmark scheduler throughput in pods per second
#[derive(Debug, Parser)]
#[command(name = "scheduler-bench")]
pub struct Flags {
    /// Comma-separated node counts; each is benchmarked separately
    #[arg(long, value_delimiter = ',', default_value = "100,1000,5000")]
    pub nodes: Vec<usize>,
    /// Comma-separated workloads to run (default: all)
    #[arg(long, value_delimiter = ',')]
    pub only: Vec<String>,
    /// Random seed for breaking ties between nodes with equal scores
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Write an SVG chart of scheduling time per pod against node count to this file
    #[arg(long, value_name = "FILE")]
    pub chart: Option<PathBuf>,
}

/// With churn, a node and an unschedulable pod are added or removed after this many decisions.
const CHURN_INTERVAL: usize = 100;

struct WorkloadResult {
    pods: usize,
    bound: usize,
    elapsed: Duration,
    slowest: Duration,
}

impl WorkloadResult {
    fn rate(&self) -> f64 {
        self.pods as f64 / self.elapsed.as_secs_f64()
    }
}

pub fn run(flags: &Flags) -> anyhow::Result<()> {
    println!("load                nodes    pods     pods/s  threshold   ratio    max ms");
    let (mut lines, mut points) = (Vec::new(), Vec::new());
    for load in LOADS.iter().filter(|load| flags.only.is_empty() || flags.only.iter().any(|only| only == load.name)) {
        for nodes in &flags.nodes {
            let measured = measure(load, *nodes, flags.seed)?;
            lines.push(report(load, *nodes, &measured));
            points.push(Point { name: load.name, size: *nodes, figure: 1e6 / measured.rate() });
        }
    }
    lines.iter().for_each(|line| println!("{line}"));
    let Some(file) = &flags.chart else { return Ok(()) };
    let chart = growth::svg("time of the scheduler for one pod, in µs", "nodes", &points);
    std::fs::write(file, chart).with_context(|| format!("cannot write {}", file.display()))
}

/// Prints the row of the table; returns the same as JSON.
fn report(load: &Workload, nodes: usize, measured: &WorkloadResult) -> Value {
    let (name, pods, rate) = (load.name, measured.pods, measured.rate());
    let threshold = load.threshold.filter(|_| nodes == loads::NODES);
    let ratio = threshold.map(|threshold| (rate / threshold * 10.0).round() / 10.0);
    let slowest = measured.slowest.as_secs_f64() * 1e3;
    let [shown, times] = [threshold, ratio].map(|figure| figure.map_or("-".to_owned(), |figure| figure.to_string()));
    println!("{name:<18} {nodes:>6} {pods:>7} {rate:>10.0} {shown:>10} {times:>7} {slowest:>9.2}");
    json!({
        "bench": "scheduler", "load": name, "nodes": nodes, "pods": pods, "bound": measured.bound, "ours": rate.round(),
        "peer": threshold, "ratio": ratio, "unit": "1/s", "max_ms": (slowest * 100.0).round() / 100.0,
    })
}

fn measure(load: &Workload, nodes: usize, seed: u64) -> anyhow::Result<WorkloadResult> {
    let config = Config::load(None, Default::default())?;
    let mut core = Core::new(config.profiles, config.backoff, seed, Metrics::new(&Registry::default()));
    let now = Instant::now();
    for index in 0..nodes {
        core.node_changed(&node(index)?, now);
    }
    // The initial pods are scheduled the same way, but not measured.
    schedule_all(&mut core, pods("before", scaled_to_nodes(load.before, nodes))?, None, now)?;
    let unschedulable = PodInfo { priority: loads::HIGH, ..pods("stranger", (1, loads::oversized_pod))?.remove(0) };
    let churn = load.churns.then_some((node(nodes)?, Arc::new(unschedulable)));
    schedule_all(&mut core, pods("pod", scaled_to_nodes(load.measured, nodes))?, churn, now)
}

/// Schedules until no pod can make progress. The clock does not advance, because an idle scheduler waits for no
/// backoff.
fn schedule_all(
    core: &mut Core,
    pods: Vec<PodInfo>,
    churn: Option<(NodeInfo, Arc<PodInfo>)>,
    now: Instant,
) -> anyhow::Result<WorkloadResult> {
    let mut measured = WorkloadResult { pods: pods.len(), bound: 0, elapsed: Duration::ZERO, slowest: Duration::ZERO };
    let started = Instant::now();
    pods.into_iter().for_each(|pod| core.pod_changed(Arc::new(pod), now));
    for decisions in 0.. {
        if let Some((node, pod)) = churn.as_ref().filter(|_| decisions % CHURN_INTERVAL == 0) {
            toggle_churn_objects(core, node, pod, now);
        }
        let begun = Instant::now();
        let effect = core.run_next_cycle(now);
        measured.slowest = measured.slowest.max(begun.elapsed());
        match effect {
            Some(Effect::Bind(binding)) => {
                measured.bound += 1;
                confirm_binding(core, &binding, now);
            }
            Some(Effect::Report(report)) => report.victims.iter().for_each(|victim| core.pod_deleted(victim, now)),
            Some(_) => anyhow::bail!("the benchmark does not support PVCs, ResourceClaims or extenders"),
            None => break,
        }
    }
    Ok(WorkloadResult { elapsed: started.elapsed(), ..measured })
}

fn toggle_churn_objects(core: &mut Core, node: &NodeInfo, pod: &Arc<PodInfo>, now: Instant) {
    if core.snapshot.node(&node.name).is_some() {
        core.node_deleted(&node.name, now);
        core.pod_deleted(pod, now);
    } else {
        core.node_changed(node, now);
        core.pod_changed(pod.clone(), now);
    }
}

/// Reports a binding to the scheduler, as its watch would.
fn confirm_binding(core: &mut Core, binding: &Binding, now: Instant) {
    core.binding_succeeded(binding, now);
    let pod = PodInfo { node_name: (&*binding.node).into(), ..(*binding.pod).clone() };
    core.pod_changed(Arc::new(pod), now);
}

fn node(index: usize) -> anyhow::Result<NodeInfo> {
    let (name, zone) = (format!("node-{index}"), format!("zone-{}", index % 3));
    let room = json!({"cpu": "4", "memory": "32Gi", "pods": "110"});
    let node = json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}},
        "status": {"allocatable": room, "capacity": room},
    });
    Ok(NodeInfo::new(&serde_json::from_value(node)?))
}

fn pods(name: &str, (count, make): PodBatch) -> anyhow::Result<Vec<PodInfo>> {
    let pod = |index| {
        let mut pod = make(index);
        pod["metadata"]["name"] = json!(format!("{name}-{index}"));
        pod["metadata"]["uid"] = json!(format!("{name}-{index}"));
        pod["metadata"]["namespace"] = json!("default");
        Ok(PodInfo::new(&serde_json::from_value(pod)?))
    };
    (0..count).map(pod).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_load_can_be_placed() {
        for load in LOADS {
            let measured = measure(load, 50, 1).expect("it runs");
            let expected = if load.name == "unschedulable" { 0 } else { measured.pods };
            assert_eq!(measured.bound, expected, "{}", load.name);
        }
    }
}
