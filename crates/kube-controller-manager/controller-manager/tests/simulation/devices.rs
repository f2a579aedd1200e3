//! Simulates DRA. Nodes publish devices, some workloads claim them, and no device may be allocated twice.

use std::collections::HashMap;

use api::meta;
use serde_json::{Value, json};

use crate::verbs::{Api, of};
use crate::world::{World, named};

const EXTENDED: &str = "example.com/gpu";
/// The number of devices per node. It is enough for a workload's pods and their replacements in two namespaces.
const DEVICES: usize = 9;

pub fn publish(world: &World, nodes: &[&str], namespaces: &[&str]) {
    let mut api = world.api.lock();
    let class = json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": EXTENDED}});
    api.create(of("deviceclasses"), "", class).expect("a class");
    for node in nodes {
        let devices = Vec::from_iter((0..DEVICES).map(|n| json!({"name": format!("gpu-{n}")})));
        let pool = json!({"name": node, "generation": 1, "resourceSliceCount": 1});
        let spec = json!({"driver": "gpu.example.com", "nodeName": node, "pool": pool, "devices": devices});
        api.create(of("resourceslices"), "", json!({"metadata": {"name": node}, "spec": spec})).expect("a slice");
    }
    let spec = json!({"devices": {"requests": [{"name": "one", "exactly": {"deviceClassName": "gpu"}}]}});
    for namespace in namespaces {
        let template = json!({"metadata": {"name": "own"}, "spec": {"spec": spec}});
        api.create(of("resourceclaimtemplates"), namespace, template).expect("a template");
        let shared = json!({"metadata": {"name": "shared"}, "spec": spec});
        api.create(of("resourceclaims"), namespace, shared).expect("a claim");
    }
}

/// Makes each pod of the workload use its own claim, a shared claim, or an extended resource.
pub fn claim(world: &World, workload: &mut Value) {
    if world.rng.percent(35) {
        workload["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"][EXTENDED] = "1".into();
        return;
    }
    let entry = match world.rng.percent(60) {
        true => json!({"name": "gpu", "resourceClaimTemplateName": "own"}),
        false => json!({"name": "gpu", "resourceClaimName": "shared"}),
    };
    workload["spec"]["template"]["spec"]["resourceClaims"] = json!([entry]);
}

/// Taints the first device of a random node with NoExecute.
pub fn taint(world: &World) {
    let slice = world.any("resourceslices").expect("each node has one");
    let mut devices = slice["spec"]["devices"].clone();
    devices[0]["taints"] = json!([{"key": "example.com/broken", "effect": "NoExecute"}]);
    world.patch("resourceslices", named(&slice), json!({"spec": {"devices": devices}}));
}

fn is_tainted(api: &Api, (pool, name): (&str, &str)) -> bool {
    let first = &api.store.named("resourceslices", &pool.into()).expect("slices stay")["spec"]["devices"][0];
    first["name"] == name && first["taints"].is_array()
}

fn device(claim: &Value) -> Option<(&str, &str)> {
    let result = claim.pointer("/status/allocation/devices/results/0")?;
    result["pool"].as_str().zip(result["device"].as_str())
}

fn counts_device(pod: &Value) -> bool {
    pod["spec"]["containers"][0]["resources"]["limits"][EXTENDED].is_string()
}

fn wants_device(pod: &Value) -> bool {
    pod["spec"]["resourceClaims"].is_array() || counts_device(pod)
}

fn is_reserved(claim: &Value, pod: &Value) -> bool {
    claim["status"]["reservedFor"].as_array().into_iter().flatten().any(|consumer| consumer["uid"] == meta::uid(pod))
}

/// Checks that no device was in two claims at once, and that no pod was bound before it had a device on that node.
/// Returns the number of pods bound with a device.
pub fn bound(api: &Api) -> Result<usize, String> {
    let (mut claims, mut bound) = (HashMap::<&str, &Value>::new(), 0);
    for change in &api.store.log {
        let (old, new) = (change.old.as_deref(), change.new.as_deref());
        if change.kind == of("resourceclaims") {
            old.map(|old| claims.remove(meta::uid(old)));
            let Some(new) = new else { continue };
            if device(new).is_some() && claims.values().any(|other| device(other) == device(new)) {
                return Err(format!("at revision {}: {:?} is given twice", change.revision, device(new)));
            }
            claims.insert(meta::uid(new), new);
        }
        let Some((old, pod)) = old.zip(new).filter(|(_, new)| wants_device(new)) else { continue };
        if let Some(node) = pod["spec"]["nodeName"].as_str().filter(|_| old["spec"]["nodeName"].is_null()) {
            bound += 1;
            let named = &pod["status"]["extendedResourceClaimStatus"]["resourceClaimName"];
            let mut own = claims.values().filter(|claim| !counts_device(pod) || *named == meta::name(claim));
            if !own.any(|claim| is_reserved(claim, pod) && device(claim).is_some_and(|of| of.0 == node)) {
                return Err(format!("at revision {}: {} has no device on {node}", change.revision, meta::name(pod)));
            }
        }
    }
    Ok(bound)
}

/// In a converged cluster, a claim is allocated if and only if an unfinished pod uses it.
pub fn left_over(api: &Api, claim: &Value) -> Vec<String> {
    let runs = |pod: &Value| !matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    let users = api.store.list(of("pods")).filter(|pod| runs(pod) && is_reserved(claim, pod)).count();
    let listed = claim["status"]["reservedFor"].as_array().map_or(0, Vec::len);
    let is_used = users > 0;
    let is_right = users == listed
        && device(claim).is_some() == is_used
        && !device(claim).is_some_and(|device| is_tainted(api, device))
        && meta::finalizers(claim).is_empty() != is_used
        && (is_used || meta::controller(claim).is_none());
    Vec::from_iter((!is_right).then(|| format!("{users} pods use it: {claim}")))
}
