//! The workloads, with upstream's sizes for 5,000 nodes. With fewer nodes, there are proportionally fewer pods.

use serde_json::{Value, json};

pub const NODES: usize = 5_000;

pub struct Workload {
    pub name: &'static str,
    /// Upstream's minimum throughput, in pods per second.
    pub threshold: Option<f64>,
    pub before: PodBatch,
    pub measured: PodBatch,
    /// Whether nodes and unschedulable pods are added and removed meanwhile.
    pub churns: bool,
}

/// A number of pods, and the function that builds each from its index.
pub type PodBatch = (usize, fn(usize) -> Value);

pub fn scaled_to_nodes((count, make): PodBatch, nodes: usize) -> PodBatch {
    ((count * nodes / NODES).max(1), make)
}

/// The priority of pods that may preempt others.
pub const HIGH: i32 = 10;

const ZONE: &str = "topology.kubernetes.io/zone";
const HOST: &str = "kubernetes.io/hostname";

const fn workload(name: &'static str, threshold: Option<f64>, before: PodBatch, measured: PodBatch) -> Workload {
    Workload { name, threshold, before, measured, churns: false }
}

pub const LOADS: &[Workload] = &[
    workload("basic", Some(680.0), (1_000, plain_pod), (10_000, plain_pod)),
    workload("basic-50k", None, (1_000, plain_pod), (50_000, plain_pod)),
    workload("node-affinity", Some(220.0), (5_000, plain_pod), (10_000, node_affinity)),
    workload("pod-affinity", Some(70.0), (5_000, pod_affinity), (5_000, pod_affinity)),
    workload("pod-anti-affinity", Some(60.0), (1_000, anti_affinity), (2_000, anti_affinity)),
    workload("spreading", Some(460.0), (5_000, plain_pod), (5_000, topology_spread_pod)),
    workload("preemption", Some(570.0), (20_000, low_priority_pod), (5_000, high_priority_pod)),
    workload("daemonset", None, (1_000, plain_pod), (NODES, pinned_to_node)),
    Workload { churns: true, ..workload("churn", None, (1_000, plain_pod), (10_000, plain_pod)) },
    workload("unschedulable", None, (1_000, plain_pod), (10_000, oversized_pod)),
    workload("backlog", None, (10_000, oversized_pod), (10_000, plain_pod)),
];

pub fn pod_requesting(cpu: &str, priority: i32) -> Value {
    let requests = json!({"cpu": cpu, "memory": "500Mi"});
    json!({"metadata": {"labels": {"app": "load"}}, "spec": {"priority": priority,
        "containers": [{"name": "main", "image": "main", "resources": {"requests": requests}}]}})
}

fn plain_pod(_: usize) -> Value {
    pod_requesting("100m", 0)
}

pub fn low_priority_pod(_: usize) -> Value {
    pod_requesting("900m", 0)
}

pub fn high_priority_pod(_: usize) -> Value {
    pod_requesting("3000m", HIGH)
}

pub fn oversized_pod(_: usize) -> Value {
    pod_requesting("9", 0)
}

fn node_affinity(_: usize) -> Value {
    let mut pod = plain_pod(0);
    let terms = json!([{"matchExpressions": [{"key": ZONE, "operator": "In", "values": ["zone-0", "zone-1"]}]}]);
    let required = json!({"nodeSelectorTerms": terms});
    pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] = required;
    pod
}

fn with_affinity(kind: &str, key: &str) -> Value {
    let mut pod = plain_pod(0);
    let term = json!({"labelSelector": {"matchLabels": {"app": "load"}}, "topologyKey": key});
    pod["spec"]["affinity"][kind]["requiredDuringSchedulingIgnoredDuringExecution"] = json!([term]);
    pod
}

fn pod_affinity(_: usize) -> Value {
    with_affinity("podAffinity", ZONE)
}

fn anti_affinity(_: usize) -> Value {
    with_affinity("podAntiAffinity", HOST)
}

fn topology_spread_pod(_: usize) -> Value {
    let mut pod = plain_pod(0);
    pod["spec"]["topologySpreadConstraints"] = json!([{"maxSkew": 5, "topologyKey": ZONE,
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"app": "load"}}}]);
    pod
}

fn pinned_to_node(index: usize) -> Value {
    let mut pod = plain_pod(0);
    let terms =
        json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [format!("node-{index}")]}]}]);
    pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
        json!({"nodeSelectorTerms": terms});
    pod
}
