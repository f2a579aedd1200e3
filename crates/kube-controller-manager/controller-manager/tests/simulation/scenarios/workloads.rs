//! Users create, update and scale workloads and delete pods, while nodes and devices fail.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::meta;
use serde_json::{Value, json};

use super::{EMPTY, NAMESPACE, NODES, SHORT_LIVED, Scenario, replicated, template};
use crate::convergence::{is_live, items};
use crate::devices;
use crate::kubelet::Nodes;
use crate::verbs::{Api, Patch, of};
use crate::world::{World, named};

pub const SCENARIO: Scenario = Scenario {
    name: "workloads",
    controllers: "deployment replicaset replicationcontroller daemonset statefulset job endpoint endpointslice namespace
        garbagecollector resource-claim-controller device-taint-eviction-controller",
    kinds: "pods nodes leases namespaces services endpoints endpointslices replicationcontrollers deployments replicasets
        statefulsets daemonsets controllerrevisions jobs deviceclasses resourceclaims resourceclaimtemplates resourceslices",
    begin,
    act,
    expectations: &[("services", endpoints)],
    ..EMPTY
};

type Make = fn(&World) -> Value;

const WORKLOADS: [(&str, Make); 7] = [
    ("deployments", deployment),
    ("statefulsets", stateful_set),
    ("daemonsets", daemon_set),
    ("jobs", job),
    ("jobs", indexed_job),
    ("replicasets", |world| replicated("set", world.rng.within(1..5))),
    ("replicationcontrollers", replication_controller),
];

fn begin(world: &Arc<World>, nodes: &Arc<Nodes>) {
    NODES.iter().for_each(|name| nodes.join(name));
    devices::publish(world, &NODES, &[NAMESPACE, SHORT_LIVED]);
    let spec = json!({"clusterIP": "None", "selector": {"app": "web"}, "ports": [{"port": 80}]});
    world.make("services", NAMESPACE, json!({"metadata": {"name": "web"}, "spec": spec}));
    for at in 0..world.rng.within(2..5) {
        let (plural, make) = world.rng.one(WORKLOADS);
        let mut object = make(world);
        // The pods of a DaemonSet cannot share a device of one node.
        if at == 0 && plural != "daemonsets" && world.rng.percent(40) {
            devices::claim(world, &mut object);
        }
        world.make(plural, NAMESPACE, object.clone());
        world.make(plural, SHORT_LIVED, object);
    }
}

fn act(world: &Arc<World>, nodes: &Arc<Nodes>) {
    match world.rng.within(0..11) {
        0..3 => change(world, "workloads scaled", json!({"replicas": world.rng.within(0..6)})),
        3..5 => {
            let annotations = json!({"version": world.rng.next_u64().to_string()});
            change(world, "templates changed", json!({"template": {"metadata": {"annotations": annotations}}}));
        }
        5 => {
            world.count("pods deleted");
            world.delete_any("pods");
        }
        6 => delete_workload(world),
        7 => {
            world.count("namespaces deleted");
            world.delete("namespaces", ("", SHORT_LIVED));
        }
        8 => devices::taint(world),
        _ => nodes.interrupt_any(),
    }
}

fn any_workload(world: &World) -> Option<(usize, Arc<Value>)> {
    let all = WORKLOADS.iter().flat_map(|(plural, _)| world.all(plural).into_iter().map(|one| (of(plural), one)));
    let is_top_level = |one: &Value| meta::namespace(one) == NAMESPACE && meta::controller(one).is_none();
    world.rng.pick(&Vec::from_iter(all.filter(|(_, one)| is_top_level(one) && !meta::is_deleting(one)))).cloned()
}

fn change(world: &World, counter: &'static str, spec: Value) {
    let Some((kind, one)) = any_workload(world) else { return };
    world.count(counter);
    // Some fields of some kinds cannot be changed.
    let _ = world.api.lock().patch(kind, named(&one), "", &Patch::Merge(json!({"spec": spec})));
}

fn delete_workload(world: &World) {
    let Some((kind, one)) = any_workload(world) else { return };
    world.count("workloads deleted");
    let options = json!({"propagationPolicy": world.rng.one(["Background", "Foreground", "Orphan"])});
    world.api.lock().delete(kind, named(&one), &options).expect("the workload is there");
}

fn deployment(world: &World) -> Value {
    let mut object = replicated("web", world.rng.within(1..5));
    object["spec"]["strategy"]["type"] = if world.rng.percent(25) { "Recreate" } else { "RollingUpdate" }.into();
    if object["spec"]["strategy"]["type"] == "RollingUpdate" {
        let (surge, unavailable) = world.rng.one([(0, 1), (1, 0), (2, 1)]);
        object["spec"]["strategy"]["rollingUpdate"] = json!({"maxSurge": surge, "maxUnavailable": unavailable});
    }
    object["spec"]["minReadySeconds"] = world.rng.within(0..3).into();
    object
}

fn daemon_set(world: &World) -> Value {
    let mut object = replicated("agent", 0);
    if world.rng.percent(50) {
        object["spec"]["template"]["metadata"]["labels"]["surges"] = "yes".into();
        object["spec"]["updateStrategy"]["rollingUpdate"] = json!({"maxSurge": 1, "maxUnavailable": 0});
    }
    object
}

fn replication_controller(world: &World) -> Value {
    let mut object = replicated("old", world.rng.within(1..5));
    object["spec"]["selector"] = json!({"app": "old"});
    object
}

fn stateful_set(world: &World) -> Value {
    let mut object = replicated("db", world.rng.within(1..4));
    object["spec"]["podManagementPolicy"] = if world.rng.percent(40) { "Parallel" } else { "OrderedReady" }.into();
    object
}

fn job(world: &World) -> Value {
    json!({"metadata": {"name": "work"}, "spec": {
        "completions": world.rng.within(1..6), "parallelism": world.rng.within(1..4), "backoffLimit": 20,
        "template": template("work", "Never"),
    }})
}

fn indexed_job(world: &World) -> Value {
    let mut object = job(world);
    object["metadata"]["name"] = "shards".into();
    object["spec"]["completionMode"] = "Indexed".into();
    object
}

/// The Service's EndpointSlices and Endpoints must list exactly the ready pods.
fn endpoints(api: &Api, _: &Value) -> Vec<String> {
    fn names<'a>(addresses: impl Iterator<Item = &'a Value>) -> BTreeSet<&'a str> {
        addresses.filter_map(|address| address["targetRef"]["name"].as_str()).collect()
    }
    let takes =
        |pod: &&Value| meta::namespace(pod) == NAMESPACE && meta::label(pod, "app") == Some("web") && is_live(pod);
    let pods = BTreeSet::from_iter(api.store.each("pods").filter(takes).map(meta::name));
    let sliced = api.store.each("endpointslices").flat_map(|slice| items(&slice["endpoints"]));
    let subsets = api.store.each("endpoints").flat_map(|all| items(&all["subsets"]));
    let lists = [
        names(sliced.filter(|endpoint| endpoint["conditions"]["ready"] == true)),
        names(subsets.flat_map(|subset| items(&subset["addresses"]))),
    ];
    lists.iter().filter(|listed| **listed != pods).map(|listed| format!("has {listed:?} for {pods:?}")).collect()
}
