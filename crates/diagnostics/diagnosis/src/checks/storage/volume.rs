//! PersistentVolumeClaims and PersistentVolumes.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::checks::storage::volume_node;
use crate::cluster::object::{Object as _, decode};
use crate::cluster::source::{EVENT, POD, PV, PVC, STORAGE_CLASS};
use crate::cluster::table::Key;
use crate::evidence::events::{Event, Events};
use crate::evidence::investigation::{Investigation, Lookup};
use crate::evidence::missing;
use crate::findings::problem::Certainty;
use crate::findings::report::{Cause, Reference};
use crate::syntax::text::{self, kubectl};

/// A provisioner that reports no error has this long to create a volume.
const PROVISION_SECONDS: i64 = 30;
const MAX_MISMATCHES: usize = 5;

/// The StorageClass of a PVC or PersistentVolume.
pub fn class_name(object: &Value) -> &str {
    let legacy = object.at("/metadata/annotations/volume.beta.kubernetes.io~1storage-class");
    legacy.as_str().unwrap_or(object.text("/spec/storageClassName"))
}

fn claim_name(pod: &Value, volume: &Value) -> Option<String> {
    let ephemeral = volume.has("/ephemeral").then(|| format!("{}-{}", pod.name(), volume.text("/name")));
    volume.at("/persistentVolumeClaim/claimName").as_str().map(str::to_owned).or(ephemeral)
}

pub fn pods_using_claim(cx: &mut Investigation<'_>, claim: &Value) -> Option<Vec<Value>> {
    let is_ephemeral = claim.text("/metadata/ownerReferences/0/kind") == "Pod";
    let key =
        if is_ephemeral { Key::Name(claim.text("/metadata/ownerReferences/0/name")) } else { Key::Uses(claim.name()) };
    cx.select_by(POD.within(claim.namespace()), &[key], &|pod| {
        pod.items("/spec/volumes").filter_map(|volume| claim_name(pod, volume)).any(|name| name == claim.name())
    })
}

pub fn check_pod(cx: &mut Investigation<'_>, pod: &Value) {
    let namespace = pod.namespace();
    for volume in pod.items("/spec/volumes") {
        let Some(name) = claim_name(pod, volume) else { continue };
        match cx.get(PVC, namespace, &name) {
            Lookup::Found(claim) if claim.is_deleted() => _ = cx.follow(&claim),
            Lookup::Found(claim) => _ = cx.with_object(&claim, |cx| check_for_pod(cx, &claim, pod)),
            Lookup::Missing if is_being_replaced(cx, namespace, &name) => {
                cx.report(Cause::VolumeFailed, &format!("PVC {name} is being replaced by a volume move")).fix(&format!(
                    "Wait for the move. If its command has ended, run `kubeadm volumes move {namespace}/{name}` to finish it."
                ));
            }
            Lookup::Missing => {
                let events = Events::of(cx, pod);
                missing::report(cx, Cause::MissingPVC, PVC, namespace, &name)
                    .fact(format!("Required by volume {}", volume.text("/name")))
                    .facts(events.unresolved(&["FailedBinding"], &[]).map(Event::describe))
                    .fix("Create the PVC, or correct the volume.")
                    .next(kubectl("get", "pvc", namespace));
            }
            Lookup::Unchecked => {}
        }
    }
}

fn is_being_replaced(cx: &mut Investigation<'_>, namespace: &str, name: &str) -> bool {
    let reserves = |volume: &Value| {
        volume.text("/spec/claimRef/name") == name
            && decode(volume).is_ok_and(|it| local_volumes::moves::reserved_pvc_name(&it) == Some((namespace, name)))
    };
    cx.select(PV.within(""), &reserves).is_some_and(|found| !found.is_empty())
}

/// Describes the nodes to which a pod's bound volumes tie it.
pub fn describe_volume_nodes(cx: &mut Investigation<'_>, pod: &Value) -> Vec<String> {
    let describe = |name: String| {
        let claim = cx.get(PVC, pod.namespace(), &name).found()?;
        let volume =
            cx.get(PV, "", claim.text("/spec/volumeName")).found().filter(|it| it.has("/spec/nodeAffinity"))?;
        Some(format!(
            "PVC {name} is bound to PersistentVolume {}, which requires {}",
            volume.name(),
            volume_node::describe_node_affinity(&volume)
        ))
    };
    pod.items("/spec/volumes").filter_map(|volume| claim_name(pod, volume)).filter_map(describe).collect()
}

fn check_for_pod(cx: &mut Investigation<'_>, claim: &Value, pod: &Value) {
    if check_binding(cx, claim) == BindingState::WaitsForPod && pod.has("/spec/nodeName") {
        cx.report(
            Cause::UnboundPVC,
            &format!("PVC {} waits for the scheduler, but its pod sets nodeName", claim.name()),
        )
        .fix("Use a nodeSelector instead of spec.nodeName with WaitForFirstConsumer.");
    }
}

pub fn check_claim(cx: &mut Investigation<'_>, claim: &Value) {
    let [wanted, size] = ["/spec/resources/requests/storage", "/status/capacity/storage"];
    if claim.has(size) && claim.quantity(wanted) > claim.quantity(size) {
        let event = Events::of(cx, claim).latest(|_| true).map(Event::describe);
        let summary = format!(
            "The resize of PVC {} from {} to {} has not finished",
            claim.name(),
            claim.text(size),
            claim.text(wanted)
        );
        cx.suspect(Certainty::Latent, Cause::VolumeFailed, &summary)
            .facts(claim.items("/status/conditions").filter(|it| it["type"] != "Unused").map(text::condition))
            .facts(event);
    }
    if check_binding(cx, claim) != BindingState::WaitsForPod {
        return;
    }
    let Some(mut pods) = pods_using_claim(cx, claim) else { return };
    pods.retain(|pod| !pod.is_finished());
    if pods.is_empty() {
        cx.note("is Pending until a pod uses it, because its StorageClass has WaitForFirstConsumer");
    } else if !cx.follow_all(&pods) {
        cx.note_unexplained("is waiting for its pod to be scheduled");
    }
}

#[derive(PartialEq)]
enum BindingState {
    WaitsForPod,
    Checked,
}

fn check_binding(cx: &mut Investigation<'_>, claim: &Value) -> BindingState {
    let (name, class, volume) = (claim.name(), class_name(claim), claim.text("/spec/volumeName"));
    match claim.phase() {
        "Bound" => {
            cx.optional(|cx| volume_node::check_claim(cx, claim));
            cx.optional(|cx| check_local_volume(cx, claim));
        }
        "Lost" => {
            cx.report(Cause::UnboundPVC, &format!("PVC {name} lost its PersistentVolume {volume}"))
                .fix("Restore the PersistentVolume, or recreate the PVC.");
        }
        _ if class.is_empty() || !volume.is_empty() => check_static(cx, claim),
        _ => match cx.get(STORAGE_CLASS, "", class) {
            Lookup::Found(class) => return check_class(cx, claim, &class),
            Lookup::Missing => {
                let hint = missing::hint(cx, STORAGE_CLASS, "", class);
                // Static volumes need no StorageClass object.
                let has_class = |volume: &Value| class_name(volume) == class;
                if cx.select(PV.within(""), &has_class).is_some_and(|volumes| !volumes.is_empty()) {
                    check_static(cx, claim);
                    return BindingState::Checked;
                }
                cx.report(Cause::UnboundPVC, &format!("PVC {name} needs StorageClass {class}, which does not exist")).group_by(class).blame([Reference::named(STORAGE_CLASS, "", class)]).facts(hint)
                    .fix("Create the StorageClass or a matching PersistentVolume, or recreate the PVC with another class.")
                    .next(kubectl("get", "storageclasses", ""));
            }
            Lookup::Unchecked => check_provisioning(cx, claim, None),
        },
    }
    BindingState::Checked
}

/// Follows the PVCs of a healthy pod or workload that hold more than they request.
pub fn check_usage(cx: &mut Investigation<'_>, workload: &Value) {
    let (pod, namespace) = (workload["spec"].get("template").unwrap_or(workload), workload.namespace());
    let names = Vec::from_iter(pod.items("/spec/volumes").filter_map(|volume| claim_name(pod, volume)));
    let prefix = |template: &Value| format!("{}-{}-", template.name(), workload.name());
    let prefixes = Vec::from_iter(workload.items("/spec/volumeClaimTemplates").map(prefix));
    if names.is_empty() && prefixes.is_empty() {
        return;
    }
    let is_own = |name: &String| {
        names.contains(name)
            || prefixes.iter().any(|it| name.strip_prefix(it).is_some_and(|n| n.parse::<u32>().is_ok()))
    };
    let events = cx.select(EVENT.within(namespace).fields("reason=VolumeOverRequest"), &|_| true).unwrap_or_default();
    for name in BTreeSet::from_iter(events.iter().map(|event| event.scalar("/involvedObject/name")).filter(is_own)) {
        cx.get(PVC, namespace, &name).found().inspect(|claim| _ = cx.follow(claim));
    }
}

/// Checks a bound PVC of a built-in class for an unfinished move, and for the kubelet's warning that it is too full.
fn check_local_volume(cx: &mut Investigation<'_>, claim: &Value) {
    let volume = cx.get(PV, "", claim.text("/spec/volumeName")).found().and_then(|volume| decode(&volume).ok());
    let Some(volume) = volume.filter(local_volumes::is_provisioned) else { return };
    let (name, command) = (claim.name(), format!("`kubeadm volumes move {}/{}", claim.namespace(), claim.name()));
    if let Some(why) = local_volumes::moves::blocking_reason(&volume) {
        cx.report(Cause::VolumeFailed, &format!("PVC {name} {why}"))
            .fix(&format!("Wait for the move. If its command has ended, run {command}` to finish it."));
    }
    let events = Events::notable_of(cx, claim);
    if let Some(event) = events.unresolved(&["VolumeOverRequest"], &["VolumeWithinRequest"]) {
        cx.report(
            Cause::VolumeOverRequest,
            &format!("PVC {name} holds more than it requests, and can fill its node's disk"),
        )
        .fact(event.describe())
        .fix(&format!(
            "Raise its storage request if the disk has room, or free space in it. To enforce a size, run {command} \
                 --to-class local-limited --size SIZE`."
        ));
    }
}

fn check_class(cx: &mut Investigation<'_>, claim: &Value, class: &Value) -> BindingState {
    let has_node = claim.has("/metadata/annotations/volume.kubernetes.io~1selected-node");
    match class.text("/provisioner") {
        "kubernetes.io/no-provisioner" if cx.path_has_kind("Pod") && cx.optional(|cx| check_static(cx, claim)) => {}
        _ if class["volumeBindingMode"] == "WaitForFirstConsumer" && !has_node => return BindingState::WaitsForPod,
        "kubernetes.io/no-provisioner" => check_static(cx, claim),
        provisioner => check_provisioning(cx, claim, Some(provisioner)),
    }
    BindingState::Checked
}

fn check_provisioning(cx: &mut Investigation<'_>, claim: &Value, provisioner: Option<&str>) {
    let (events, age) = (Events::of(cx, claim), cx.age(claim, "/metadata/creationTimestamp"));
    if let Some(event) = events.unresolved(&["ProvisioningFailed", "FailedBinding"], &["ProvisioningSucceeded"]) {
        cx.report(Cause::UnboundPVC, &format!("No volume could be provided for PVC {}", claim.name()))
            .fact(event.describe());
    } else if let Some(provisioner) = provisioner.filter(|_| age >= PROVISION_SECONDS) {
        cx.report(
            Cause::UnboundPVC,
            &format!("Provisioner {provisioner} has not created a volume for PVC {}", claim.name()),
        )
        .fact(format!("The PVC has been Pending for {}", text::duration(age)))
        .facts(events.latest(|_| true).map(Event::describe))
        .fix("Check that the provisioner is installed and running, and read its log.");
    } else {
        cx.note_unexplained("is not bound yet");
    }
}

/// Checks a PVC that can only bind to an existing PersistentVolume.
fn check_static(cx: &mut Investigation<'_>, claim: &Value) {
    let (wanted, mut mismatches, mut matching) = (claim.text("/spec/volumeName"), Vec::new(), Vec::new());
    let listed = cx.list(PV.within(""), &mut |volume| {
        if volume.name() == wanted
            || (wanted.is_empty() && (volume.phase() != "Bound" || class_name(&volume) == class_name(claim)))
        {
            match binding_mismatch(&volume, claim) {
                Some(reason) => mismatches.push(format!("PersistentVolume {}: {reason}", volume.name())),
                None => matching.extend((matching.len() < MAX_MISMATCHES).then_some(volume)),
            }
            mismatches.truncate(MAX_MISMATCHES);
        }
    });
    if listed.is_none() {
        return check_provisioning(cx, claim, None);
    }
    if let [only] = &matching[..]
        && cx.with_object(only, |cx| volume_node::check(cx, only))
    {
        return;
    }
    if !matching.is_empty() {
        return cx.note_unexplained("is not bound yet, although a PersistentVolume matches");
    }
    let problem = match wanted {
        "" => "matches no PersistentVolume, and has no StorageClass that provisions one".to_owned(),
        _ if mismatches.is_empty() => format!("needs PersistentVolume {wanted}, which does not exist"),
        _ => format!("cannot bind to PersistentVolume {wanted}"),
    };
    let modes = text::list(claim.items("/spec/accessModes").map(|mode| mode.text("")));
    cx.report(Cause::UnboundPVC, &format!("PVC {} {problem}", claim.name()))
        .fact(format!("It requests {} with {modes}", claim.text("/spec/resources/requests/storage")))
        .facts(mismatches)
        .fix("Create a matching PersistentVolume, or recreate the PVC with a StorageClass that has a provisioner.")
        .next(kubectl("get", "pv,storageclasses", ""));
}

fn binding_mismatch(volume: &Value, claim: &Value) -> Option<String> {
    let (typed_volume, typed_claim) = (decode(volume).ok()?, decode(claim).ok()?);
    if volume.has("/spec/claimRef") && !api::volumes::is_promised(&typed_volume, &typed_claim) {
        return Some(format!("{} and reserved for PVC {}", volume.phase(), volume.text("/spec/claimRef/name")));
    }
    let selector = api::selector::Selector::from_value(claim.at("/spec/selector")).ok()?;
    let is_excluded = !selector.is_nothing() && !volume.is_selected_by(&selector);
    let reason = api::volumes::mismatch_reason(&typed_volume, &typed_claim);
    reason.or(is_excluded.then_some("labels do not match the selector")).map(str::to_owned)
}

pub fn check_volume(cx: &mut Investigation<'_>, volume: &Value) {
    match volume.phase() {
        "Failed" => {
            cx.report(Cause::VolumeFailed, "The PersistentVolume could not be reclaimed")
                .fact(text::reason(&volume["status"]));
        }
        "Released" => cx.note("is Released: its PVC was deleted, and it cannot bind again while it has spec.claimRef"),
        "Pending" => cx.note_unexplained("is Pending"),
        _ => {}
    }
}
