//! Attaches the volumes of CSI drivers to the nodes whose pods need them, by VolumeAttachments, and tells the kubelets.
//! https://kubernetes-csi.github.io/docs/external-attacher.html
//!
//! A kubelet mounts only what its node's `volumesAttached` lists, and says so in `volumesInUse` before. So a volume leaves
//! that list first, by a write that holds only if it is still not in use, and is detached after that. Both are decided by the
//! node's plan: one that ran beside it could list a volume again while it is being detached.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use api::volumes::{claim_of, is_bound, volume_name};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{CSIPersistentVolumeSource, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;

use crate::meta::{Meta, after_seconds};
use crate::metrics::FORCED_DETACHES;
use crate::plan::{Guard, Op, PatchType, Plan, Target, normal, reference, warning};
use crate::pods;

/// A kubelet that leaves attaching to this controller says so.
const MANAGED: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
/// By this taint somebody vouches that the node is off.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// How long a node that is not ready is waited for to unmount.
const UNMOUNT_SECONDS: i64 = 6 * 60;
/// How long an attacher may stay silent before pods get an event.
const ATTACH_SECONDS: i64 = 2 * 60;
/// How long an attachment stays after its driver stops requiring one, so that a starting pod can still mount the volume.
const OBSOLETE_SECONDS: i64 = 60;
/// How the unique names of CSI volumes begin.
const CSI: &str = "kubernetes.io/csi/";
const FAILED: &str = "FailedAttachVolume";

/// What is looked up.
pub trait Cluster {
    fn node(&self, name: &str) -> Option<Arc<Node>>;
    fn pods_on(&self, node: &str) -> Vec<Arc<Pod>>;
    fn claim(&self, namespace: &str, name: &str) -> Option<Arc<PersistentVolumeClaim>>;
    fn volume(&self, name: &str) -> Option<Arc<PersistentVolume>>;
    fn driver(&self, name: &str) -> Option<Arc<CSIDriver>>;
}

/// What is remembered of a node's attachments, by their uids. Kept by the caller.
#[derive(Default)]
pub struct Unneeded {
    /// Since when no pod needs it.
    since: HashMap<String, Timestamp>,
    /// Its deletion was asked for, and may come true even after an error. Who needs it again gets a new one.
    leaving: HashSet<String>,
}

impl Unneeded {
    pub fn is_empty(&self) -> bool {
        self.since.is_empty()
    }
}

/// The names of the volumes that a pod needs on its node.
pub fn volumes_of(pod: &Pod, cluster: &impl Cluster) -> Vec<String> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let claims = volumes.filter_map(|volume| cluster.claim(pod.namespace(), &claim_of(pod, volume)?));
    claims.filter(|claim| is_bound(claim)).map(|claim| volume_name(&claim).to_owned()).collect()
}

/// One that is deleted while nothing of it runs will not start, and a dead kubelet never says that it has ended.
fn needs_volumes(pod: &Pod) -> bool {
    let lists = pod
        .status
        .iter()
        .flat_map(|of| [&of.init_container_statuses, &of.container_statuses, &of.ephemeral_container_statuses]);
    let mut states = lists.flatten().flatten().map(|container| container.state.as_ref());
    let may_run = states.any(|state| state.is_none_or(|is| is.waiting.is_none() && is.terminated.is_none()));
    !pods::is_terminal(pod) && (may_run || !pod.deleting())
}

fn csi(volume: &PersistentVolume) -> Option<&CSIPersistentVolumeSource> {
    volume.spec.as_ref()?.csi.as_ref()
}

/// As a node's status calls it; several PersistentVolumes may be one volume.
pub fn unique_name(volume: &PersistentVolume) -> Option<String> {
    csi(volume).map(|csi| format!("{CSI}{}^{}", csi.driver, csi.volume_handle))
}

/// The volumes that the pods of a node need attached, by their unique names, with these pods.
type Needed = BTreeMap<String, Vec<Arc<Pod>>>;

fn needed(node: &str, cluster: &impl Cluster) -> Needed {
    let mut needed = Needed::new();
    let pods = cluster.pods_on(node);
    let is_attached = |volume: &Arc<PersistentVolume>| {
        let driver = csi(volume).and_then(|csi| cluster.driver(&csi.driver));
        driver.is_none_or(|driver| driver.spec.attach_required != Some(false))
    };
    for pod in pods.iter().filter(|pod| needs_volumes(pod)) {
        let volumes = volumes_of(pod, cluster).into_iter().filter_map(|name| cluster.volume(&name)).filter(is_attached);
        volumes
            .filter_map(|volume| unique_name(&volume))
            .for_each(|name| needed.entry(name).or_default().push(pod.clone()));
    }
    needed
}

fn is_off(node: &Node) -> bool {
    node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(|taint| taint.key == OUT_OF_SERVICE)
}

fn is_in_use(node: &Node, name: &str) -> bool {
    node.status.iter().flat_map(|status| status.volumes_in_use.iter().flatten()).any(|used| used == name)
}

fn listed(node: &Node) -> impl Iterator<Item = &str> {
    node.status.iter().flat_map(|status| status.volumes_attached.iter().flatten()).map(|volume| &*volume.name)
}

/// A node, which may have gone, and what is attached to it.
pub struct AtNode<'a> {
    pub name: &'a str,
    pub attachments: &'a [Arc<VolumeAttachment>],
    /// Whether a volume is taken in the end from a node that does not say that it has unmounted.
    pub may_force: bool,
}

/// Detaches what a node does not need, and tells it what it has.
pub fn node(at: &AtNode, cluster: &impl Cluster, unneeded: &mut Unneeded, now: Timestamp) -> Plan {
    let (node, known) = (cluster.node(at.name), std::mem::take(unneeded));
    let node = node.as_deref();
    let needed = if at.attachments.is_empty() { Needed::new() } else { needed(at.name, cluster) };
    let mut plan = Plan::default();
    for attachment in at.attachments.iter().filter(|of| !of.deleting()) {
        let name = source(attachment, cluster).and_then(|volume| unique_name(&volume));
        let is_abandoned = node.is_none() && has_lost_its_volume(attachment, cluster);
        // A Node may be deleted while its kubelet runs on.
        let (uid, place) = (attachment.uid(), node.zip(name.as_deref()));
        let is_unlisted = place.is_some_and(|(node, name)| listed(node).all(|listed| listed != name));
        let is_leaving = is_unlisted && known.leaving.contains(uid);
        if !is_leaving && name.as_ref().map_or(!is_abandoned, |name| needed.contains_key(name)) {
            continue;
        }
        let since = *unneeded.since.entry(uid.to_owned()).or_insert(known.since.get(uid).copied().unwrap_or(now));
        let forced = at.may_force.then(|| after_seconds(since, UNMOUNT_SECONDS));
        let due = place.map_or(forced, |(node, name)| detached_at(node, name, forced, now));
        let grace = is_wanted_without_attaching(attachment, cluster).then(|| after_seconds(since, OBSOLETE_SECONDS));
        let due = due.map(|due| grace.map_or(due, |grace| due.max(grace)));
        if is_leaving || due.is_some_and(|due| due <= now) {
            unneeded.leaving.extend(is_unlisted.then(|| uid.to_owned()));
            plan.push(detachment(attachment, place));
        } else if let Some(due) = due {
            plan.requeue_at(due, now);
        }
    }
    // Last, because it changes the version of the node that the others count on.
    if let Some(node) = node.filter(|node| node.annotation(MANAGED).is_some()) {
        let staying = Vec::from_iter(at.attachments.iter().filter(|of| !unneeded.leaving.contains(of.uid())).cloned());
        list(node, &staying, &needed, cluster, &mut plan);
    }
    plan
}

/// Whether a pod on the attachment's node uses the volume, although its driver now has `attachRequired: false`.
fn is_wanted_without_attaching(attachment: &VolumeAttachment, cluster: &impl Cluster) -> bool {
    let Some(volume) = &attachment.spec.source.persistent_volume_name else { return false };
    let uses = |pod: &Arc<Pod>| needs_volumes(pod) && volumes_of(pod, cluster).contains(volume);
    cluster.driver(&attachment.spec.attacher).is_some_and(|driver| driver.spec.attach_required == Some(false))
        && cluster.pods_on(&attachment.spec.node_name).iter().any(uses)
}

fn has_lost_its_volume(of: &VolumeAttachment, cluster: &impl Cluster) -> bool {
    of.name().starts_with("csi-") && of.spec.source.persistent_volume_name.is_some() && source(of, cluster).is_none()
}

/// `place` is the node, if it is there, and its name for the volume.
fn detachment(attachment: &VolumeAttachment, place: Option<(&Node, &str)>) -> Op {
    let node = place.map(|(node, _)| node);
    let as_seen = node.map_or_else(|| Guard::no::<Node>(&attachment.spec.node_name), Guard::unchanged);
    let reason = if node.is_some_and(is_off) { "out-of-service" } else { "timeout" };
    let is_forced = place.is_none_or(|(node, name)| is_in_use(node, name) && listed(node).any(|listed| listed == name));
    let counted = is_forced.then(|| FORCED_DETACHES.of(1).with("reason", reason));
    Op::delete(attachment).aside().guarded(as_seen).counted(counted)
}

/// Keeps `volumesAttached` of a node, given its attachments. What other plugins have there stays.
fn list(node: &Node, attachments: &[Arc<VolumeAttachment>], needed: &Needed, cluster: &impl Cluster, plan: &mut Plan) {
    let mut wanted: Vec<_> = node.status.iter().flat_map(|status| status.volumes_attached.iter().flatten()).collect();
    // A PersistentVolume may have been deleted by force. What is mounted of it stays until it no longer is.
    let strays = Vec::from_iter(attachments.iter().filter(|of| source(of, cluster).is_none()));
    let is_stray = |name: &str| strays.iter().any(|stray| attaches(stray, name));
    wanted.retain(|of| !of.name.starts_with(CSI) || (is_stray(&of.name) && is_in_use(node, &of.name)));
    let idle = strays.iter().filter(|stray| !stray.deleting() && is_idle(stray, node, needed, cluster));
    plan.ops.extend(idle.map(|stray| Op::delete(&***stray).aside().guarded(Guard::unchanged(node))));
    let mut wanted: BTreeMap<String, &str> =
        wanted.iter().map(|volume| (volume.name.clone(), &*volume.device_path)).collect();
    for attachment in attachments.iter().filter(|of| !of.deleting() && super::tally::is_attached(of)) {
        let volume = source(attachment, cluster);
        let Some((name, volume)) = volume.and_then(|volume| Some((unique_name(&volume)?, volume))) else { continue };
        let is_listed = listed(node).any(|listed| listed == name);
        let message = format!("AttachVolume.Attach succeeded for volume {:?} ", volume.name());
        let told = needed.get(&name).into_iter().flatten().filter(|_| !is_listed);
        plan.events.extend(told.map(|pod| normal(&reference(&**pod), "SuccessfulAttachVolume", &message)));
        if needed.contains_key(&name) || (is_listed && is_in_use(node, &name)) {
            wanted.insert(name, "");
        }
    }
    if listed(node).count() != wanted.len() || !listed(node).all(|name| wanted.contains_key(name)) {
        let list = Vec::from_iter(wanted.iter().map(|(name, path)| json!({"name": name, "devicePath": path})));
        let patch = json!({"metadata": {"resourceVersion": node.metadata.resource_version}, "status": {"volumesAttached": list}});
        // Whatever becomes of the detachments.
        plan.push(Op { strand: 1, ..Op::patch_status(Target::of(node), PatchType::Merge, patch) });
    }
}

/// Whether it is for the volume of this unique name.
fn attaches(attachment: &VolumeAttachment, unique_name: &str) -> bool {
    let parts = unique_name.strip_prefix(CSI).and_then(|rest| rest.split_once('^'));
    parts.is_some_and(|(driver, handle)| {
        attachment.name() == attachment_name(driver, handle, &attachment.spec.node_name)
    })
}

/// Whether nobody has a use for an attachment of ours whose PersistentVolume has gone, or is about to have one.
fn is_idle(stray: &VolumeAttachment, node: &Node, needed: &Needed, cluster: &impl Cluster) -> bool {
    let Some(volume) = stray.spec.source.persistent_volume_name.as_ref() else { return false };
    let in_use = node.status.iter().flat_map(|status| status.volumes_in_use.iter().flatten());
    let mounted = in_use.map(String::as_str).chain(listed(node)).filter(|_| !is_off(node));
    let mut names = mounted.chain(needed.keys().map(String::as_str));
    let awaits = |pod: &Arc<Pod>| needs_volumes(pod) && volumes_of(pod, cluster).contains(volume);
    stray.name().starts_with("csi-")
        && !names.any(|name| attaches(stray, name))
        && !cluster.pods_on(node.name()).iter().any(awaits)
}

/// A volume, where it is attached, and the pods that name its claim: by any PersistentVolume with its unique name.
pub struct Observed<'a> {
    /// Any of them.
    pub volume: &'a PersistentVolume,
    pub attachments: &'a [Arc<VolumeAttachment>],
    pub users: &'a [Arc<Pod>],
}

/// Attaches a volume where it is needed.
pub fn volume(observed: &Observed, cluster: &impl Cluster) -> Plan {
    let mut plan = Plan::default();
    let Some(name) = unique_name(observed.volume) else { return plan };
    attach(&name, observed, cluster, &mut plan);
    plan.each_aside()
}

/// Adds events for pods whose VolumeAttachment gets no response, usually because the driver has no attacher.
pub fn report_timeouts(observed: &Observed, now: Timestamp, plan: &mut Plan) {
    for attachment in observed.attachments.iter().filter(|it| !it.deleting()) {
        if attachment.status.as_ref().is_some_and(|status| status.attached || status.attach_error.is_some()) {
            continue;
        }
        let (deadline, spec) = (after_seconds(attachment.created(), ATTACH_SECONDS), &attachment.spec);
        if now < deadline {
            plan.requeue_at(deadline, now);
            continue;
        }
        let message = format!(
            "AttachVolume.Attach failed for volume {:?} : timed out waiting for external-attacher of {} CSI driver",
            spec.source.persistent_volume_name.as_deref().unwrap_or_default(),
            spec.attacher
        );
        let waiting = observed.users.iter().filter(|pod| needs_volumes(pod) && pods::node_name(pod) == spec.node_name);
        plan.events.extend(waiting.map(|pod| warning(&reference(&**pod), FAILED, &message)));
    }
}

/// Each pod gets it by the PersistentVolume of its own claim; a second node only if all that are in use allow it.
fn attach(name: &str, observed: &Observed, cluster: &impl Cluster, plan: &mut Plan) {
    let Observed { attachments, users, .. } = observed;
    let mut nodes: Vec<&str> = attachments.iter().map(|attachment| &*attachment.spec.node_name).collect();
    let mut all_share = attachments.iter().filter_map(|of| source(of, cluster)).all(|volume| is_shared(&volume));
    let is_managed = |node: &str| cluster.node(node).is_some_and(|node| node.annotation(MANAGED).is_some());
    let is_served = |node: &str| is_managed(node) && needed(node, cluster).contains_key(name);
    for pod in users.iter().filter(|pod| needs_volumes(pod) && is_served(pods::node_name(pod))) {
        let mut volumes = volumes_of(pod, cluster).into_iter().filter_map(|volume| cluster.volume(&volume));
        let Some(volume) = volumes.find(|volume| unique_name(volume).as_deref() == Some(name)) else { continue };
        let (node, about) = (pods::node_name(pod), reference(&**pod));
        if !nodes.contains(&node) && (nodes.is_empty() || (all_share && is_shared(&volume))) {
            plan.ops.extend(csi(&volume).map(|csi| Op::create(&attachment(&volume, csi, node)).or_exists()));
            nodes.push(node);
            all_share = is_shared(&volume);
        } else if !nodes.contains(&node) {
            let message =
                format!("Multi-Attach error for volume {:?} {}", volume.name(), in_the_way(pod, users, &nodes));
            plan.events.push(warning(&about, FAILED, message));
        }
        let own = attachments.iter().find(|attachment| attachment.spec.node_name == node);
        if let Some(why) = own.and_then(|own| own.status.as_ref()?.attach_error.as_ref()?.message.as_ref()) {
            let message = format!("AttachVolume.Attach failed for volume {:?} : {why}", volume.name());
            plan.events.push(warning(&about, FAILED, message));
        }
    }
}

fn source(of: &VolumeAttachment, cluster: &impl Cluster) -> Option<Arc<PersistentVolume>> {
    cluster.volume(of.spec.source.persistent_volume_name.as_deref()?)
}

fn is_shared(volume: &PersistentVolume) -> bool {
    volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten()).any(|mode| mode.ends_with("Many"))
}

/// Pods of other namespaces are not named.
fn in_the_way(pod: &Pod, users: &[Arc<Pod>], attached_to: &[&str]) -> String {
    let holds = |other: &&Arc<Pod>| needs_volumes(other) && attached_to.contains(&pods::node_name(other));
    let (near, far): (Vec<_>, Vec<_>) =
        users.iter().filter(holds).partition(|other| other.namespace() == pod.namespace());
    let near = Vec::from_iter(near.iter().map(|other| other.name())).join(", ");
    match (&*near, far.len()) {
        ("", 0) => "Volume is already exclusively attached to one node and can't be attached to another".to_owned(),
        ("", far) => format!("Volume is already used by {far} pod(s) in different namespaces"),
        (_, 0) => format!("Volume is already used by pod(s) {near}"),
        (_, far) => format!("Volume is already used by pod(s) {near} and {far} pod(s) in different namespaces"),
    }
}

/// When a volume that nobody needs may be taken from a node; `None`: when the node has changed.
fn detached_at(node: &Node, name: &str, forced: Option<Timestamp>, now: Timestamp) -> Option<Timestamp> {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    if node.annotation(MANAGED).is_none() {
        None
    } else if is_off(node) {
        Some(now)
    } else if !is_in_use(node, name) {
        listed(node).all(|listed| listed != name).then_some(now)
    } else {
        let is_ready = conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True");
        forced.filter(|_| !is_ready)
    }
}

/// Kubelets and attachers work it out for themselves.
fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, format!("{handle}{driver}{node}").as_bytes());
    let hex: String = hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    format!("csi-{hex}")
}

fn attachment(volume: &PersistentVolume, csi: &CSIPersistentVolumeSource, node: &str) -> VolumeAttachment {
    let name = attachment_name(&csi.driver, &csi.volume_handle, node);
    let source =
        VolumeAttachmentSource { persistent_volume_name: volume.metadata.name.clone(), inline_volume_spec: None };
    VolumeAttachment {
        metadata: ObjectMeta { name: Some(name), ..ObjectMeta::default() },
        spec: VolumeAttachmentSpec { attacher: csi.driver.clone(), node_name: node.to_owned(), source },
        status: None,
    }
}

#[cfg(test)]
mod tests;
