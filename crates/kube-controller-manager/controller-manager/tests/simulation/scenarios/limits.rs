//! An HPA scales with a changing load, and a ResourceQuota and a PodDisruptionBudget track the pods.

use std::sync::Arc;

use api::meta;
use http::request::Parts;
use serde_json::{Value, json};

use super::{Answer, EMPTY, NAMESPACE, NODES, Scenario, replicated};
use crate::clock;
use crate::convergence::{Mismatches, is_live, unless};
use crate::kubelet::Nodes;
use crate::store::{Change, Store};
use crate::verbs::{Api, Patch, of};
use crate::world::World;

pub const SCENARIO: Scenario = Scenario {
    name: "limits",
    controllers: "horizontalpodautoscaling resourcequota disruption podgroup-protection-controller",
    kinds: "pods nodes leases replicasets horizontalpodautoscalers resourcequotas poddisruptionbudgets configmaps podgroups",
    // No admission charges the quota here.
    flags: &["--horizontal-pod-autoscaler-downscale-stabilization=30s", "--resource-quota-sync-period=1m"],
    begin,
    act,
    end: |world, _| world.delete_any("podgroups"),
    answers,
    expectations: &[("replicasets", scaled), ("resourcequotas", quota), ("poddisruptionbudgets", budget)],
    forbids: beyond_bounds,
    ..EMPTY
};

const SET: (&str, &str) = (NAMESPACE, "set");
const MOST: i64 = 3;
/// The HPA's target usage per pod, in millicores.
const EACH: i64 = 60;

fn begin(world: &Arc<World>, nodes: &Arc<Nodes>) {
    nodes.join(NODES[0]);
    world.make("replicasets", NAMESPACE, replicated(SET.1, 2));
    let make = |plural, spec: Value| world.make(plural, NAMESPACE, json!({"metadata": {"name": SET.1}, "spec": spec}));
    let cpu = json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": EACH}});
    let target = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": SET.1});
    let metrics = json!([{"type": "Resource", "resource": cpu}]);
    make("horizontalpodautoscalers", json!({"scaleTargetRef": target, "maxReplicas": MOST, "metrics": metrics}));
    make("resourcequotas", json!({"hard": {"pods": "99", "requests.cpu": "99", "count/configmaps": "99"}}));
    make("poddisruptionbudgets", json!({"minAvailable": "50%", "selector": {}}));
    make("podgroups", json!({"schedulingPolicy": {"basic": {}}}));
    world.patch("podgroups", SET, json!({"metadata": {"finalizers": ["scheduling.k8s.io/podgroup-protection"]}}));
}

fn act(world: &Arc<World>, _: &Arc<Nodes>) {
    match world.rng.within(0..6) {
        0 => world.delete_any("pods"),
        1 | 2 => world.make("configmaps", NAMESPACE, json!({"metadata": {"generateName": "map-"}})),
        3 => world.delete_any("configmaps"),
        _ => {
            let load = world.rng.within(1..5).to_string();
            world.patch("replicasets", SET, json!({"metadata": {"annotations": {"load": load}}}));
        }
    }
}

/// Returns the number of pods that the load needs.
fn load(set: &Value) -> i64 {
    meta::annotation(set, "load").map_or(2, |load| load.parse().expect("a number"))
}

fn answers(world: &World, parts: &Parts, body: &[u8]) -> Answer {
    if parts.uri.path().starts_with("/apis/metrics.k8s.io/") {
        return Some(Ok(usage(world)));
    }
    parts.uri.path().strip_suffix("/scale")?;
    let api = &mut *world.api.lock();
    let set = match serde_json::from_slice::<Value>(body) {
        Ok(to) => api.patch(
            of("replicasets"),
            SET,
            "",
            &Patch::Merge(json!({"metadata": to["metadata"], "spec": to["spec"]})),
        ),
        Err(_) => api.read(of("replicasets"), SET.0, SET.1),
    };
    Some(set.map(|set| {
        json!({"metadata": {"uid": meta::uid(&set), "resourceVersion": meta::resource_version(&set)},
            "spec": {"replicas": set["spec"]["replicas"]}, "status": {"replicas": set["status"]["replicas"], "selector": "app=set"}})
    }))
}

/// Returns pod metrics in which the running pods share the load equally.
fn usage(world: &World) -> Value {
    let mut pods = world.all("pods");
    pods.retain(|pod| is_live(pod) && pod["status"]["phase"] == "Running");
    let each = load(&world.all("replicasets")[0]) * EACH / i64::try_from(pods.len().max(1)).expect("few");
    let reading = |pod: &Arc<Value>| {
        json!({"metadata": {"name": meta::name(pod)}, "timestamp": meta::format_time(clock::now()), "window": "5s",
            "containers": [{"name": "main", "usage": {"cpu": format!("{each}m")}}]})
    };
    json!({"items": Vec::from_iter(pods.iter().map(reading))})
}

fn scaled(_: &Api, set: &Value) -> Vec<String> {
    unless(set["spec"]["replicas"] == load(set).min(MOST), set)
}

fn quota(api: &Api, quota: &Value) -> Vec<String> {
    let [pods, maps] = ["pods", "configmaps"].map(|plural| api.store.each(plural).count().to_string());
    let used = json!({"pods": pods, "requests.cpu": format!("{pods}00m"), "count/configmaps": maps});
    unless(quota["status"]["used"] == used, quota)
}

fn budget(api: &Api, budget: &Value) -> Vec<String> {
    let (pods, mut wanted) = (i64::try_from(api.store.each("pods").count()).expect("few"), Mismatches::default());
    for (field, count) in [("expectedPods", pods), ("currentHealthy", pods), ("disruptionsAllowed", pods / 2)] {
        wanted.equal(field, &budget["status"][field], count);
    }
    wanted.0
}

fn beyond_bounds(_: &Store, change: &Change, _: &[Change]) -> Option<String> {
    let replicas = change.written("replicasets")?["spec"]["replicas"].as_i64()?;
    (!(1..=MOST).contains(&replicas)).then(|| format!("scaled to {replicas}"))
}
