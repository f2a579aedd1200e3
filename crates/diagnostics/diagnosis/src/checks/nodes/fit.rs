//! Runs the scheduler's filters on every node, and finds the smallest change that lets the pod fit.

use api::quantity::{Format, Quantity};
use scheduling::explain::{Reason, explain};
use scheduling::profile::ProfileConfig;
use scheduling::resources::{CPU, EPHEMERAL_STORAGE, MEMORY};
use scheduling::taints::{Taint, UNSCHEDULABLE};
use scheduling::{NodeInfo, PodInfo, Profile, Snapshot};

use crate::syntax::text;

/// Plugins whose inputs the snapshot lacks. The scheduler's own message covers them.
const SKIPPED_PLUGINS: [&str; 3] = ["DefaultPreemption", "DynamicResources", "NodeVolumeLimits"];
const MAX_REASON_LINES: usize = 10;
const MIB: i64 = 1 << 20;

// These costs rank the changes that would let the pod fit; the cheapest is suggested.
// Lowering a request costs `EDIT` plus the percentage that is cut.
const UNCORDON_COST: f64 = 100.0;
const EDIT: f64 = 200.0;
const RESTORE_NODE: f64 = 310.0;
const ADD_TOLERATION_COST: f64 = 330.0;
const OVERRIDE_PLACEMENT_COST: f64 = 350.0;
const ADD_CAPACITY_COST: f64 = 400.0;

pub struct FitAnalysis {
    /// Why nodes are rejected, closest node first.
    pub reasons: Vec<String>,
    pub closest: Option<ClosestFitNode>,
}

pub struct ClosestFitNode {
    pub node: String,
    pub advice: String,
    pub is_down: bool,
    /// The taint of a node condition, such as `DiskPressure`, keeps the pod off the node.
    pub has_pressure: bool,
    pub obstacles: usize,
}

struct Obstacle {
    reason: String,
    change: String,
    cost: f64,
}

fn obstacle(reason: &str, change: &str, cost: f64) -> Obstacle {
    Obstacle { reason: reason.to_owned(), change: change.to_owned(), cost }
}

pub fn analyze(snapshot: &Snapshot, pod: &PodInfo) -> Result<FitAnalysis, String> {
    let mut config = ProfileConfig::default();
    config.multi_point.disabled = SKIPPED_PLUGINS.map(str::to_owned).into();
    let explanation = explain(&Profile::new(&config).map_err(|error| error.to_string())?, snapshot, pod, Some(0));
    if !explanation.anywhere.is_empty() {
        let reasons = explanation.anywhere.iter().map(|(_, reason)| format!("All nodes: {reason}")).collect();
        return Ok(FitAnalysis { reasons, closest: None });
    }
    let mut nodes = Vec::from_iter(explanation.nodes.into_iter().filter_map(|opinion| {
        let node = &**snapshot.node(&opinion.node)?;
        Some((node, Vec::from_iter(opinion.against.iter().flat_map(|objection| obstacles(objection, pod, node)))))
    }));
    let cost = |obstacles: &[Obstacle]| obstacles.iter().map(|obstacle| obstacle.cost).sum::<f64>();
    nodes.sort_by(|(_, a), (_, b)| cost(a).total_cmp(&cost(b)));
    let closest = nodes.first().filter(|(_, obstacles)| !obstacles.is_empty()).map(|(node, obstacles)| {
        let changes = Vec::from_iter(obstacles.iter().map(|obstacle| &*obstacle.change)).join("; and ");
        let advice = format!("Smallest change, to fit on {}: {changes}.", node.name);
        ClosestFitNode {
            node: node.name.to_string(),
            advice,
            obstacles: obstacles.len(),
            is_down: node.taints.iter().any(is_not_ready_taint),
            has_pressure: obstacles.iter().any(|it| it.reason.contains("taint node.kubernetes.io/")),
        }
    });
    Ok(FitAnalysis { reasons: group_rejection_reasons(&nodes), closest })
}

fn group_rejection_reasons(nodes: &[(&NodeInfo, Vec<Obstacle>)]) -> Vec<String> {
    let (mut groups, mut omitted) = (Vec::<(String, Vec<&str>)>::new(), 0);
    for (node, obstacles) in nodes {
        let reason = match obstacles.as_slice() {
            [] => "passes the default filters now (devices and volume limits were not evaluated)".to_owned(),
            some => Vec::from_iter(some.iter().map(|obstacle| &*obstacle.reason)).join("; "),
        };
        match groups.iter().position(|(known, _)| *known == reason) {
            Some(index) => groups[index].1.push(&node.name),
            None if groups.len() < MAX_REASON_LINES => groups.push((reason, vec![&node.name])),
            None => omitted += 1,
        }
    }
    let lines = groups.iter().map(|(reason, names)| format!("{}: {reason}", text::list(names)));
    lines.chain((omitted > 0).then(|| format!("Nodes not shown: {omitted}"))).collect()
}

fn obstacles((plugin, message): &Reason, pod: &PodInfo, node: &NodeInfo) -> Vec<Obstacle> {
    let reason = message.trim_start_matches("node(s) ");
    vec![match *plugin {
        "NodeResourcesFit" => return resources(pod, node),
        "TaintToleration" => return taints(pod, node),
        "NodeAffinity" => return node_affinity(pod, node),
        "NodeUnschedulable" => obstacle("cordoned", "uncordon the node", UNCORDON_COST),
        "NodePorts" => {
            let used = || node.pods.iter().flat_map(|other| &other.host_ports);
            let taken = pod.host_ports.iter().filter(|port| used().any(|used| used.conflicts_with(port)));
            let ports = text::list(taken.map(|port| port.port));
            obstacle(&format!("hostPort {ports} is in use"), &format!("change or remove hostPort {ports}"), EDIT)
        }
        "InterPodAffinity" => obstacle(reason, "make the required pod affinity or anti-affinity preferred", EDIT),
        "PodTopologySpread" => obstacle(reason, "set whenUnsatisfiable: ScheduleAnyway on the spread constraint", EDIT),
        "VolumeBinding" | "VolumeZone" => {
            obstacle(reason, "provide a PersistentVolume that the node can use", ADD_CAPACITY_COST)
        }
        "VolumeRestrictions" => obstacle(reason, "stop the other pod that uses the volume", ADD_CAPACITY_COST),
        _ => obstacle(reason, &format!("satisfy the {plugin} filter"), ADD_CAPACITY_COST),
    }]
}

fn resources(pod: &PodInfo, node: &NodeInfo) -> Vec<Obstacle> {
    let mut all = Vec::new();
    if node.pods.len() as i64 >= node.allowed_pods {
        all.push(obstacle("at its pod limit", "remove a pod from the node or raise maxPods", ADD_CAPACITY_COST));
    }
    for (name, wanted) in pod.requests.exact.iter() {
        let free = node.allocatable.get(name).saturating_sub(node.requested.get(name)).max(0);
        if wanted <= free {
            continue;
        }
        let cut = 100.0 * (wanted - free) as f64 / wanted as f64;
        let [wanted, most, total] = [wanted, free, node.allocatable.get(name)].map(|value| format_amount(name, value));
        let reason = format!("insufficient {name} (requested {wanted}, free {most} of {total})");
        all.push(match free {
            0 => obstacle(&reason, &format!("make {wanted} {name} available on the node"), ADD_CAPACITY_COST),
            _ => obstacle(&reason, &format!("lower the pod's {name} request from {wanted} to {most}"), EDIT + cut),
        });
    }
    all
}

/// Bytes are rounded down to MiB, so that a suggested request fits.
fn format_amount(resource: &str, value: i64) -> String {
    let is_bytes = matches!(resource, MEMORY | EPHEMERAL_STORAGE) || resource.starts_with("hugepages-");
    match resource {
        CPU => Quantity::from_milli(value, Format::DecimalSi).to_string(),
        _ if is_bytes && value >= MIB => Quantity::from_value(value / MIB * MIB, Format::BinarySi).to_string(),
        _ => value.to_string(),
    }
}

fn is_not_ready_taint(taint: &Taint) -> bool {
    matches!(&*taint.key, "node.kubernetes.io/not-ready" | "node.kubernetes.io/unreachable")
}

fn taints(pod: &PodInfo, node: &NodeInfo) -> Vec<Obstacle> {
    let blocks =
        |taint: &&Taint| taint.effect.prevents_scheduling() && !pod.tolerations.iter().any(|it| it.tolerates(taint));
    let (down, others): (Vec<_>, Vec<_>) =
        node.taints.iter().filter(blocks).partition(|taint| is_not_ready_taint(taint));
    let mut all = Vec::from_iter(down.first().map(|_| obstacle("not Ready", "restore the node", RESTORE_NODE)));
    for Taint { key, value, effect } in others {
        let taint = format!("{key}{}{value}:{effect:?}", if value.is_empty() { "" } else { "=" });
        let reason = format!("untolerated taint {taint}");
        match key.strip_prefix("node.kubernetes.io/") {
            // NodeUnschedulable reports the cordon.
            _ if node.unschedulable && &**key == UNSCHEDULABLE => {}
            Some(condition) => all.push(obstacle(&reason, &format!("resolve the node's {condition}"), RESTORE_NODE)),
            None => all.push(obstacle(&reason, &format!("tolerate the taint {taint}"), ADD_TOLERATION_COST)),
        }
    }
    all
}

/// The reasons why a node's labels, and its taints, exclude a pod.
pub fn label_and_taint_reasons(pod: &PodInfo, node: &NodeInfo) -> (Vec<String>, Vec<String>) {
    [node_affinity(pod, node), taints(pod, node)].map(|all| all.into_iter().map(|it| it.reason).collect()).into()
}

/// The reasons why a pod would not fit on an empty node, even if the node were healthy and uncordoned.
pub fn permanent_obstacles(pod: &PodInfo, empty: &NodeInfo) -> Vec<String> {
    let taints = taints(pod, empty).into_iter().filter(|it| it.cost >= ADD_TOLERATION_COST);
    resources(pod, empty).into_iter().chain(node_affinity(pod, empty)).chain(taints).map(|it| it.reason).collect()
}

fn node_affinity(pod: &PodInfo, node: &NodeInfo) -> Vec<Obstacle> {
    let Some(affinity) = &pod.node_affinity else { return Vec::new() };
    let lacking = affinity.selector.equalities().filter(|(key, value)| node.labels.get(key) != Some(value));
    let mut all = Vec::from_iter(lacking.map(|(key, value)| {
        let alternative = if node.labels.contains(key) { "" } else { ", or add that label to the node" };
        let change = format!("remove {key}={value} from the nodeSelector{alternative}");
        let actual = node.labels.get(key).map(|actual| format!(" (it has {key}={actual})")).unwrap_or_default();
        obstacle(&format!("lacks label {key}={value}{actual}"), &change, OVERRIDE_PLACEMENT_COST)
    }));
    if let Some(terms) = &affinity.required
        && !terms.iter().any(|term| term.matches(&node.name, &node.labels))
    {
        // A DaemonSet's pod is of no use on another node.
        let is_pinned = pod.owner.as_ref().is_some_and(|owner| &*owner.kind == "DaemonSet");
        let cost = if is_pinned { f64::INFINITY } else { OVERRIDE_PLACEMENT_COST };
        all.push(obstacle("does not match the required node affinity", "relax the required node affinity", cost));
    }
    all
}
