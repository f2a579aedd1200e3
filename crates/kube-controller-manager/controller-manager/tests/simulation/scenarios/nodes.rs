//! Nodes join, are deleted, or fail permanently. There are more nodes than pod CIDRs.

use std::sync::Arc;

use api::meta;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::{EMPTY, NAMESPACE, NODES, Scenario, replicated};
use crate::convergence::{condition, items, unless};
use crate::kubelet::Nodes;
use crate::store::{Change, Store};
use crate::verbs::Api;
use crate::world::World;

pub const SCENARIO: Scenario = Scenario {
    name: "nodes",
    controllers: "nodelifecycle taint-eviction nodeipam podgc ttl",
    kinds: "pods nodes leases replicasets",
    flags: &["--allocate-node-cidrs", "--cluster-cidr=10.0.0.0/23"],
    begin,
    act,
    expectations: &[("nodes", node), ("pods", pod)],
    forbids: |then, change, _| allocated_twice(then, change).or_else(|| wrongly_collected(then, change)),
    ..EMPTY
};

const NETWORKS: usize = 2;
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

fn begin(world: &Arc<World>, nodes: &Arc<Nodes>) {
    NODES.iter().for_each(|name| nodes.join(name));
    world.make("replicasets", NAMESPACE, replicated("set", 3));
}

fn act(world: &Arc<World>, nodes: &Arc<Nodes>) {
    let name = world.rng.one([NODES[1], NODES[2]]);
    nodes.switch_off(name);
    if world.rng.percent(30) {
        let taints = json!([{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]);
        return world.patch("nodes", ("", name), json!({"spec": {"taints": taints}}));
    }
    world.delete("nodes", ("", name));
    if world.rng.percent(60) {
        nodes.join(name);
    }
}

fn taints(node: &Value, key: &str) -> usize {
    items(&node["spec"]["taints"]).filter(|taint| taint["key"] == key).count()
}

fn node(api: &Api, node: &Value) -> Vec<String> {
    let has_network = |node: &&Value| node["spec"]["podCIDR"].is_string();
    let is_served = has_network(&node) || api.store.each("nodes").filter(has_network).count() == NETWORKS;
    let (ready, unreachable) = if taints(node, OUT_OF_SERVICE) > 0 { ("Unknown", 2) } else { ("True", 0) };
    let is_marked = taints(node, "node.kubernetes.io/unreachable") == unreachable;
    let has_ttl = meta::annotation(node, controllers::node_ttl::ANNOTATION) == Some("0");
    unless(is_served && has_ttl && is_marked && condition(node, "Ready", ready).is_some(), node)
}

fn pod(api: &Api, pod: &Value) -> Vec<String> {
    unless(
        api.store.named("nodes", &pod["spec"]["nodeName"]).is_some_and(|node| taints(node, OUT_OF_SERVICE) == 0),
        pod,
    )
}

fn allocated_twice(then: &Store, change: &Change) -> Option<String> {
    let network = change.written("nodes")?["spec"]["podCIDR"].as_str()?;
    let holders = Vec::from_iter(then.each("nodes").filter(|node| node["spec"]["podCIDR"] == network).map(meta::name));
    (holders.len() > 1).then(|| format!("{holders:?} have {network}"))
}

/// The pod GC must not treat a pod as orphaned if its node has existed for longer than a sync takes.
fn wrongly_collected(then: &Store, change: &Change) -> Option<String> {
    let is_marked =
        |pod: &Value| condition(pod, "DisruptionTarget", "True").is_some_and(|why| why["reason"] == "DeletionByPodGC");
    let pod = change.written("pods").filter(|pod| is_marked(pod) && !change.old.as_deref().is_some_and(is_marked))?;
    let since: Timestamp =
        meta::text(then.named("nodes", &pod["spec"]["nodeName"])?, "creationTimestamp").parse().ok()?;
    (change.at.duration_since(since).as_secs() > 10)
        .then(|| format!("{} is given up, but its node is there", meta::name(pod)))
}
