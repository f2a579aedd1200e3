//! PVCs are bound, provisioned, expanded and deleted, and CSI volumes move between nodes with their pods.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::meta;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{EMPTY, NAMESPACE, NODES, Scenario, replicated};
use crate::convergence::{condition, items, unless};
use crate::kubelet::{Nodes, is_finished};
use crate::store::{Change, Store};
use crate::verbs::{Api, of};
use crate::world::{World, named};

pub const SCENARIO: Scenario = Scenario {
    name: "volumes",
    controllers:
        "persistentvolume-binder persistentvolume-expander ephemeral-volume pvc-protection pv-protection attachdetach
        volumeattributesclass-protection-controller",
    kinds: "pods nodes leases replicasets statefulsets controllerrevisions persistentvolumes persistentvolumeclaims
        storageclasses volumeattachments csidrivers volumeattributesclasses",
    begin,
    act,
    end: |world, _| world.delete_any("volumeattributesclasses"),
    expectations: &[(CLAIMS, claim), (VOLUMES, volume), ("nodes", node)],
    forbids: |then, change, _| {
        data_lost(then, change).or_else(|| unsafe_attachment(then, change)).or_else(|| disk_unlisted(change))
    },
    ..EMPTY
};

const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";
const ATTACHMENTS: &str = "volumeattachments";
const DRIVER: &str = "disks.example.com";
/// The Node annotation with the UIDs of the default-class PVs that have a directory there.
const LOCAL_VOLUMES: &str = "local.coxswain.io/volumes";

fn begin(world: &Arc<World>, nodes: &Arc<Nodes>) {
    NODES[..2].iter().for_each(|name| nodes.join(name));
    let (late, either) = ("WaitForFirstConsumer", world.rng.one(["WaitForFirstConsumer", "Immediate"]));
    for (name, by, mode) in [("local", "coxswain.io/local", late), ("disks", "kubernetes.io/no-provisioner", either)] {
        world.make(
            "storageclasses",
            "",
            json!({"metadata": {"name": name}, "provisioner": by, "volumeBindingMode": mode}),
        );
    }
    let metadata = json!({"name": "fast", "finalizers": ["kubernetes.io/vac-protection"]});
    world.make(
        "volumeattributesclasses",
        "",
        json!({"metadata": metadata, "driverName": DRIVER, "parameters": {"a": "b"}}),
    );
    (0..3).for_each(|_| add_disk(world));
    let (plural, workload) = workload(world);
    world.make(plural, NAMESPACE, workload);
    tokio::spawn(drive(world.clone(), nodes.clone()));
}

fn workload(world: &World) -> (&'static str, Value) {
    let spec = |class| json!({"storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let (mut object, sort) = (replicated("db", 1), world.rng.within(0..5));
    object["spec"]["template"]["spec"]["volumes"] = match sort {
        0 => json!([{"name": "data", "ephemeral": {"volumeClaimTemplate": {"spec": spec("local")}}}]),
        1 | 2 => {
            world.make(CLAIMS, NAMESPACE, json!({"metadata": {"name": "only"}, "spec": spec("disks")}));
            json!([{"name": "data", "persistentVolumeClaim": {"claimName": "only"}}])
        }
        _ => {
            let (class, policy) = if sort == 3 { ("local", "Delete") } else { ("disks", "Retain") };
            let mut set = replicated("db", 2);
            set["spec"]["podManagementPolicy"] = "Parallel".into();
            set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": spec(class)}]);
            set["spec"]["persistentVolumeClaimRetentionPolicy"] = json!({"whenScaled": policy});
            return ("statefulsets", set);
        }
    };
    ("replicasets", object)
}

fn add_disk(world: &World) {
    let name = format!("disk-{}", world.api.lock().store.revision());
    let spec = json!({"storageClassName": "disks", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
        "csi": {"driver": DRIVER, "volumeHandle": name}});
    world.make(VOLUMES, "", json!({"metadata": {"name": name}, "spec": spec}));
}

fn act(world: &Arc<World>, nodes: &Arc<Nodes>) {
    let (Some(claim), Some(pod)) = (world.any(CLAIMS), world.any("pods")) else { return };
    match world.rng.within(0..7) {
        0 => nodes.interrupt_any(),
        1 => world.patch("statefulsets", (NAMESPACE, "db"), json!({"spec": {"replicas": world.rng.within(1..4)}})),
        2 if claim["spec"]["storageClassName"] == "local" && claim["status"]["phase"] == "Bound" => {
            world.patch(CLAIMS, named(&claim), json!({"spec": {"resources": {"requests": {"storage": "2Gi"}}}}));
        }
        // A StatefulSet pod is recreated with an empty volume.
        3 if meta::label(&pod, "apps.kubernetes.io/pod-index").is_some() => {
            add_disk(world);
            world.delete(CLAIMS, (NAMESPACE, &format!("data-{}", meta::name(&pod))));
            world.delete("pods", named(&pod));
        }
        4 => drop(world.api.lock().delete(of("pods"), named(&pod), &json!({"gracePeriodSeconds": 0}))),
        _ => world.delete("pods", named(&pod)),
    }
}

/// Simulates the CSI attacher and the kubelets' volume reports, with random delays.
async fn drive(world: Arc<World>, nodes: Arc<Nodes>) {
    loop {
        sleep(world.rng.millis(100..5_000)).await;
        for asked in world.all(ATTACHMENTS).iter().filter(|one| one["status"]["attached"] != true) {
            world.patch(ATTACHMENTS, named(asked), json!({"status": {"attached": true}}));
        }
        for node in world.all("nodes").iter().filter(|node| nodes.runs(meta::name(node))) {
            let used = needed(&world.api.lock().store, node);
            if !items(&node["status"]["volumesInUse"]).eq(&used) {
                world.patch("nodes", named(node), json!({"status": {"volumesInUse": used}}));
            }
            let mut here = world.all(VOLUMES);
            here.retain(|volume| volume["status"]["phase"] == "Bound" && *node_of(volume) == meta::name(node));
            let uids = Vec::from_iter(here.iter().map(|volume| meta::uid(volume))).join(",");
            if node["metadata"]["annotations"][LOCAL_VOLUMES] != uids {
                world.patch("nodes", named(node), json!({"metadata": {"annotations": {LOCAL_VOLUMES: uids}}}));
            }
        }
    }
}

/// Returns the node name of a default-class PV.
fn node_of(volume: &Value) -> &Value {
    &volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchFields"][0]["values"][0]
}

fn claim_name(pod: &Value) -> Value {
    let named = &pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"];
    if named.is_null() { format!("{}-data", meta::name(pod)).into() } else { named.clone() }
}

fn unique_name(volume: &Value) -> Option<String> {
    volume.as_str().filter(|name| name.starts_with("disk-")).map(|name| format!("kubernetes.io/csi/{DRIVER}^{name}"))
}

fn disk(attachment: &Value) -> Option<String> {
    unique_name(&attachment["spec"]["source"]["persistentVolumeName"])
}

fn needed(store: &Store, node: &Value) -> BTreeSet<String> {
    let pods = store.each("pods").filter(|pod| pod["spec"]["nodeName"] == meta::name(node) && !is_finished(pod));
    pods.filter_map(|pod| unique_name(&store.named(CLAIMS, &claim_name(pod))?["spec"]["volumeName"])).collect()
}

fn claim(api: &Api, claim: &Value) -> Vec<String> {
    let is_used = api.store.each("pods").any(|pod| claim_name(pod) == meta::name(claim));
    let has_all = claim["status"]["capacity"] == claim["spec"]["resources"]["requests"];
    unless(!is_used || claim["status"]["phase"] == "Bound" && has_all, claim)
}

fn volume(api: &Api, volume: &Value) -> Vec<String> {
    let uid = &volume["spec"]["claimRef"]["uid"];
    let phase = match api.store.each(CLAIMS).find(|claim| *uid == meta::uid(claim)) {
        Some(claim) if claim["spec"]["volumeName"] == meta::name(volume) => "Bound",
        None if uid.is_null() => "Available",
        None if volume["spec"]["storageClassName"] == "disks" => "Released",
        None if api
            .store
            .named("nodes", node_of(volume))
            .is_some_and(|node| condition(node, "Ready", "True").is_none()) =>
        {
            "Released"
        }
        _ => return unless(false, volume),
    };
    unless(volume["status"]["phase"] == phase, volume)
}

fn node(api: &Api, node: &Value) -> Vec<String> {
    let needed = needed(&api.store, node);
    let here = api.store.each(ATTACHMENTS).filter(|one| one["spec"]["nodeName"] == meta::name(node));
    let listed = items(&node["status"]["volumesAttached"]).map(|volume| &volume["name"]);
    unless(needed == here.filter_map(disk).collect() && listed.eq(&needed), node)
}

/// A PVC must keep its PV, and must exist while a pod that started before its deletion is running.
fn data_lost(then: &Store, change: &Change) -> Option<String> {
    if let Some(claim) = change.removed(CLAIMS) {
        let deleted = meta::text(claim, "deletionTimestamp");
        let ran = |pod: &Value| pod["status"]["startTime"].as_str().is_some_and(|start| start < deleted);
        let user =
            then.each("pods").find(|pod| claim_name(pod) == meta::name(claim) && ran(pod) && !is_finished(pod))?;
        return Some(format!("{} has lost its claim", meta::name(user)));
    }
    if let Some(volume) = change.removed(VOLUMES)
        && volume["metadata"]["annotations"]["local.coxswain.io/created"].is_string()
        && let Some(node) = then.named("nodes", node_of(volume))
        && node["metadata"]["annotations"][LOCAL_VOLUMES]
            .as_str()
            .is_some_and(|uids| uids.split(',').any(|uid| uid == meta::uid(volume)))
    {
        return Some(format!("{} is deleted before its directory", meta::name(volume)));
    }
    let is_kept = |claim: &&Value| {
        let is_own =
            |of: &Value| of["spec"]["claimRef"]["uid"] == meta::uid(claim) && of["status"]["phase"] != "Released";
        claim["status"]["phase"] != "Lost" && then.named(VOLUMES, &claim["spec"]["volumeName"]).is_some_and(is_own)
    };
    let mut bound = then.each(CLAIMS).filter(|claim| claim["spec"]["volumeName"].is_string());
    bound.find(|claim| !is_kept(claim)).map(|claim| format!("{} has lost its volume", meta::name(claim)))
}

/// A volume must be attached to one node at a time, and must not be detached while the kubelet may still mount it.
fn unsafe_attachment(then: &Store, change: &Change) -> Option<String> {
    if let Some(new) = change.made(ATTACHMENTS) {
        let count = then.each(ATTACHMENTS).filter(|other| disk(other) == disk(new)).count();
        return disk(new).filter(|_| count > 1).map(|name| format!("{name} is attached twice"));
    }
    let gone = change.removed(ATTACHMENTS)?;
    let (node, name) = (then.named("nodes", &gone["spec"]["nodeName"])?, disk(gone)?);
    let is_listed = items(&node["status"]["volumesAttached"]).any(|listed| listed["name"] == name);
    is_listed.then(|| format!("{name} is detached while its Node lists it"))
}

/// A volume that a ready node has mounted must stay in its `volumesAttached`.
fn disk_unlisted(change: &Change) -> Option<String> {
    let (old, new) = change.old.as_ref().zip(change.new.as_ref()).filter(|_| change.kind == of("nodes"))?;
    let lists = |node: &Value, name: &Value| items(&node["status"]["volumesAttached"]).any(|it| it["name"] == *name);
    let name = items(&new["status"]["volumesInUse"]).find(|name| lists(old, name) && !lists(new, name))?;
    condition(new, "Ready", "True").map(|_| format!("{name} is detached while mounted"))
}
