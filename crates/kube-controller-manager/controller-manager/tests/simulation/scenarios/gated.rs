//! The features of 1.37: ConfigMaps are migrated, rules taint devices, and pods start and stop using a PVC.

use std::sync::Arc;

use api::{ApiError, meta};
use http::request::Parts;
use serde_json::{Value, json};

use super::{Answer, EMPTY, NAMESPACE, NODES, Scenario, replicated};
use crate::convergence::{is_live, items, unless};
use crate::devices;
use crate::kubelet::Nodes;
use crate::store::{Change, Store};
use crate::verbs::{Api, Patch, of};
use crate::world::World;

pub const SCENARIO: Scenario = Scenario {
    name: "gated",
    controllers: "svm",
    kinds: "pods nodes leases replicasets configmaps storageversionmigrations persistentvolumeclaims persistentvolumes
        deviceclasses resourceclaims resourceclaimtemplates resourceslices devicetaintrules",
    flags: &["--emulated-version=1.37"],
    begin,
    act,
    answers,
    expectations: &[
        ("storageversionmigrations", migration),
        ("devicetaintrules", rule),
        ("persistentvolumeclaims", claim),
    ],
    forbids: early_success,
    ..EMPTY
};

/// Small, so that a migration has several pages.
const PAGE_SIZE: usize = 2;
/// The annotation that stands for an outdated storage version.
const OUTDATED: &str = "outdated";

fn begin(world: &Arc<World>, nodes: &Arc<Nodes>) {
    nodes.join(NODES[0]);
    devices::publish(world, &NODES[..1], &[NAMESPACE]);
    let mut set = replicated("set", 2);
    set["spec"]["template"]["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "own"}]);
    world.make("replicasets", NAMESPACE, set);
    for _ in 0..7 {
        let metadata = json!({"generateName": "map-", "annotations": {OUTDATED: "true"}});
        world.make("configmaps", NAMESPACE, json!({"metadata": metadata}));
    }
    migrate(world);
    let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Gi"}));
    let volume = json!({"accessModes": modes, "capacity": size, "hostPath": {"path": "/v"}});
    world.make("persistentvolumes", "", json!({"metadata": {"name": "data"}, "spec": volume}));
    let claim = json!({"accessModes": modes, "resources": {"requests": size}});
    world.make("persistentvolumeclaims", NAMESPACE, json!({"metadata": {"name": "data"}, "spec": claim}));
}

fn migrate(world: &World) {
    let object = json!({"metadata": {"generateName": "maps-"}, "spec": {"resource": {"resource": "configmaps"}}});
    world.make("storageversionmigrations", "", object);
}

fn act(world: &Arc<World>, _: &Arc<Nodes>) {
    match world.rng.within(0..8) {
        0 => migrate(world),
        1 => world.delete_any("configmaps"),
        2 => world.delete_any("devicetaintrules"),
        3 => world.delete("replicasets", (NAMESPACE, "user")),
        4 => {
            let mut set = replicated("user", 1);
            set["spec"]["template"]["spec"]["volumes"] =
                json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
            world.make("replicasets", NAMESPACE, set);
        }
        _ => {
            let taint = json!({"key": "broken", "effect": world.rng.one(["NoExecute", "NoExecute", "None"])});
            let spec = json!({"deviceSelector": {"device": format!("gpu-{}", world.rng.within(0..3))}, "taint": taint});
            world.make("devicetaintrules", "", json!({"metadata": {"generateName": "rule-"}, "spec": spec}));
        }
    }
}

/// Rewrites a ConfigMap for an empty patch, and lists ConfigMaps in pages whose tokens can expire.
fn answers(world: &World, parts: &Parts, _body: &[u8]) -> Answer {
    let (path, query) = (parts.uri.path(), parts.uri.query().unwrap_or_default());
    if query == "fieldManager=storage-version-migrator-controller" {
        let (name, patch) = (path.rsplit('/').next()?, json!({"metadata": {"annotations": null}}));
        let written = world.api.lock().patch(of("configmaps"), (NAMESPACE, name), "", &Patch::Merge(patch));
        return Some(written.map(|object| Value::clone(&object)));
    }
    if path != "/api/v1/configmaps" || !query.contains("limit=500") || query.contains("Selector") {
        return None;
    }
    let after = query.split('&').find_map(|pair| pair.strip_prefix("continue=")).unwrap_or_default();
    // The token contains the first page's resourceVersion.
    let (version, after) = after.split_once('_').unwrap_or_default();
    if !after.is_empty() && world.has_faults() && world.rng.percent(10) {
        return Some(Err(ApiError::expired("the continue token is too old")));
    }
    let api = world.api.lock();
    let version = version.parse().unwrap_or(api.store.revision()).to_string();
    let page = Vec::from_iter(api.store.each("configmaps").filter(|map| meta::name(map) > after).take(PAGE_SIZE));
    let token = page.get(PAGE_SIZE - 1).map(|last| format!("{version}_{}", meta::name(last)));
    let page = Vec::from_iter(page.iter().map(|map| json!({"metadata": map["metadata"]})));
    Some(Ok(json!({"metadata": {"resourceVersion": version, "continue": token}, "items": page})))
}

fn status<'a>(object: &'a Value, type_: &str) -> Option<&'a str> {
    items(&object["status"]["conditions"]).find(|condition| condition["type"] == type_)?["status"].as_str()
}

fn migration(_: &Api, migration: &Value) -> Vec<String> {
    unless(status(migration, "Succeeded") == Some("True") && status(migration, "Running") == Some("False"), migration)
}

fn rule(api: &Api, rule: &Value) -> Vec<String> {
    let device = &rule["spec"]["deviceSelector"]["device"];
    let has_device = |claim: &Value| claim["status"]["allocation"]["devices"]["results"][0]["device"] == *device;
    let is_pending = rule["spec"]["taint"]["effect"] == "NoExecute" && api.store.each("resourceclaims").any(has_device);
    unless(!is_pending && status(rule, "EvictionInProgress") == Some("False"), rule)
}

fn claim(api: &Api, claim: &Value) -> Vec<String> {
    let is_used = api.store.each("pods").any(|pod| is_live(pod) && pod["spec"]["volumes"].is_array());
    unless(status(claim, "Unused") == Some(if is_used { "False" } else { "True" }), claim)
}

fn early_success(store: &Store, change: &Change, _: &[Change]) -> Option<String> {
    change.written("storageversionmigrations").filter(|it| status(it, "Succeeded") == Some("True"))?;
    let left = store.each("configmaps").find(|map| meta::annotation(map, OUTDATED).is_some())?;
    Some(format!("a migration succeeded without rewriting {}", meta::name(left)))
}
