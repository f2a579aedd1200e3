//! The state to which a cluster must converge after the faults have stopped.

use std::collections::{BTreeSet, HashSet};

use api::meta;
use serde_json::Value;

use crate::verbs::{Api, kind, of};
use crate::world::World;

/// Returns the ways in which an object differs from its expected state.
pub type Check = fn(&Api, &Value) -> Vec<String>;

/// Returns the expectations that are not met yet.
pub fn missing(world: &World) -> Vec<String> {
    let api = &*world.api.lock();
    let mut found: Vec<String> = Vec::new();
    let checks: [(&str, Check); 9] = [
        ("nodes", node),
        ("deployments", deployment),
        ("replicasets", replica_set),
        ("replicationcontrollers", replica_set),
        ("statefulsets", stateful_set),
        ("daemonsets", daemon_set),
        ("jobs", job),
        ("pods", pod),
        ("resourceclaims", crate::devices::left_over),
    ];
    for (plural, check) in checks.iter().chain(world.scenario.expectations) {
        for object in api.store.list(of(plural)) {
            let name = format!("{plural} {}/{}", meta::namespace(object), meta::name(object));
            found.extend(check(api, object).into_iter().map(|what| format!("{name}: {what}")));
        }
    }
    found.extend(terminating_or_orphaned(api));
    found
}

/// Collects mismatches.
#[derive(Default)]
pub struct Mismatches(pub Vec<String>);

impl Mismatches {
    pub fn equal(&mut self, what: &str, found: &Value, expected: i64) {
        let found = found.as_i64().unwrap_or(0);
        if found != expected {
            self.0.push(format!("{what} is {found}, not {expected}"));
        }
    }

    fn count(&mut self, what: &str, found: usize, expected: i64) {
        self.equal(what, &found.into(), expected);
    }
}

pub fn owned<'a>(api: &'a Api, plural: &str, owner: &'a Value) -> Vec<&'a Value> {
    let controlled = |object: &&Value| meta::controller(object).is_some_and(|by| by["uid"] == meta::uid(owner));
    api.store.each(plural).filter(controlled).collect()
}

/// Reports the whole object unless `holds` is true.
pub fn unless(holds: bool, object: &Value) -> Vec<String> {
    Vec::from_iter((!holds).then(|| format!("is {object}")))
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The condition of this type, if it has this status.
pub fn condition<'a>(object: &'a Value, kind: &str, status: &str) -> Option<&'a Value> {
    items(&object["status"]["conditions"]).find(|one| one["type"] == kind && one["status"] == status)
}

pub fn is_live(pod: &Value) -> bool {
    !meta::is_deleting(pod) && !matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"))
}

fn live_pods<'a>(api: &'a Api, owner: &'a Value) -> Vec<&'a Value> {
    owned(api, "pods", owner).into_iter().filter(|pod| is_live(pod)).collect()
}

fn observed(wanted: &mut Mismatches, object: &Value) {
    wanted.equal("observedGeneration", &object["status"]["observedGeneration"], meta::generation(object));
}

fn deployment(api: &Api, object: &Value) -> Vec<String> {
    let replicas = object["spec"]["replicas"].as_i64().unwrap_or(1);
    let mut wanted = Mismatches::default();
    observed(&mut wanted, object);
    for field in ["replicas", "updatedReplicas", "availableReplicas", "readyReplicas"] {
        wanted.equal(field, &object["status"][field], replicas);
    }
    let sets = owned(api, "replicasets", object);
    let in_use = sets.iter().filter(|set| set["spec"]["replicas"].as_i64().unwrap_or(1) > 0).count();
    wanted.count("ReplicaSets in use", in_use, replicas.min(1));
    wanted.0
}

fn replica_set(api: &Api, object: &Value) -> Vec<String> {
    let replicas = object["spec"]["replicas"].as_i64().unwrap_or(1);
    let mut wanted = Mismatches::default();
    observed(&mut wanted, object);
    wanted.equal("availableReplicas", &object["status"]["availableReplicas"], replicas);
    wanted.count("pods", live_pods(api, object).len(), replicas);
    wanted.0
}

fn stateful_set(api: &Api, object: &Value) -> Vec<String> {
    let replicas = object["spec"]["replicas"].as_i64().unwrap_or(1);
    let mut wanted = Mismatches::default();
    observed(&mut wanted, object);
    for field in ["replicas", "readyReplicas", "updatedReplicas", "availableReplicas"] {
        wanted.equal(field, &object["status"][field], replicas);
    }
    let names: BTreeSet<&str> = live_pods(api, object).into_iter().map(meta::name).collect();
    let expected: BTreeSet<String> = (0..replicas).map(|at| format!("{}-{at}", meta::name(object))).collect();
    if !names.iter().copied().eq(expected.iter().map(String::as_str)) {
        wanted.0.push(format!("its pods are {names:?}"));
    }
    wanted.0
}

fn daemon_set(api: &Api, object: &Value) -> Vec<String> {
    let nodes = api.store.list(of("nodes")).count();
    let expected = i64::try_from(nodes).expect("few nodes");
    let mut wanted = Mismatches::default();
    observed(&mut wanted, object);
    for field in ["desiredNumberScheduled", "numberReady", "updatedNumberScheduled", "numberAvailable"] {
        wanted.equal(field, &object["status"][field], expected);
    }
    let pods = live_pods(api, object);
    let on: HashSet<&str> = pods.iter().filter_map(|pod| pod["spec"]["nodeName"].as_str()).collect();
    wanted.count("pods", pods.len(), expected);
    wanted.count("nodes with a pod", on.len(), expected);
    wanted.0
}

fn job(api: &Api, object: &Value) -> Vec<String> {
    let mut wanted = Mismatches::default();
    let is = |kind| condition(object, kind, "True").is_some();
    if is("Complete") {
        let completions = object["spec"]["completions"].as_i64().unwrap_or(1);
        wanted.equal("succeeded", &object["status"]["succeeded"], completions);
    } else if !is("Failed") {
        wanted.0.push("not finished".to_owned());
    }
    wanted.equal("active", &object["status"]["active"], 0);
    wanted.count("live pods", live_pods(api, object).len(), 0);
    let uncounted = &object["status"]["uncountedTerminatedPods"];
    if ["succeeded", "failed"].iter().any(|list| uncounted[list].as_array().is_some_and(|pods| !pods.is_empty())) {
        wanted.0.push(format!("not counted yet: {uncounted}"));
    }
    wanted.0
}

fn node(_: &Api, node: &Value) -> Vec<String> {
    unless(condition(node, "Ready", "True").is_none() || items(&node["spec"]["taints"]).next().is_none(), node)
}

fn pod(_: &Api, object: &Value) -> Vec<String> {
    let mut wanted = Mismatches::default();
    if !meta::finalizers(object).is_empty() {
        wanted.0.push(format!("finalizers {:?}", meta::finalizers(object)));
    }
    if is_live(object) && object["status"]["phase"] != "Running" {
        wanted.0.push("does not run".to_owned());
    }
    // The process that set the condition died before deleting the pod. The condition is reset after two minutes.
    if is_live(object) && condition(object, "DisruptionTarget", "True").is_some() {
        wanted.0.push("is marked for a disruption that does not come".to_owned());
    }
    wanted.0
}

fn terminating_or_orphaned(api: &Api) -> Vec<String> {
    let uids: HashSet<&str> = api.store.all().map(|(_, object)| meta::uid(object)).collect();
    let mut found = Vec::new();
    for (at, object) in api.store.all() {
        let name = format!("{} {}/{}", kind(at).row.plural, meta::namespace(object), meta::name(object));
        if meta::is_deleting(object) {
            found.push(format!("{name}: still being deleted, with {:?}", meta::finalizers(object)));
        }
        let owners = object["metadata"]["ownerReferences"].as_array().into_iter().flatten();
        if let Some(owner) = owners.clone().find(|owner| !uids.contains(owner["uid"].as_str().unwrap_or_default())) {
            found.push(format!("{name}: its owner {} is gone", owner["name"]));
        }
    }
    found
}
