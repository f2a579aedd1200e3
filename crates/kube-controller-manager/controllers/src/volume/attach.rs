//! Creates and deletes the VolumeAttachments of CSI volumes, and lists attached volumes in the Node status.
//! https://kubernetes-csi.github.io/docs/external-attacher.html
//!
//! A kubelet mounts a volume only if its Node lists it in both `volumesInUse` and `volumesAttached`. Detaching, forced
//! or not, therefore has two steps. One conditional write removes the volume from `volumesAttached` and records the
//! VolumeAttachment's UID on the Node. Then that UID is deleted. No leader lists a recorded attachment again, so a new
//! pod waits for a new one, which a delayed request cannot delete.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use api::volumes::{claim_of, claim_ref, is_bound, is_promised, volume_name};
use csi_translation::Plugin;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod,
};
use k8s_openapi::api::storage::v1::{CSIDriver, VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;

use crate::meta::{Meta, after_seconds, delay_end};
use crate::metrics::{FORCED_DETACHES, Sample};
use crate::node_lifecycle::is_ready;
use crate::plan::{Guard, Op, PatchType, Plan, Target, normal, reference, warning};
use crate::pods;

/// The Node annotation by which a kubelet leaves attaching to this controller.
const MANAGED_ANNOTATION: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
/// The Node annotation with the comma-separated UIDs of the VolumeAttachments that are to be deleted.
const DETACHING: &str = "volumes.coxswain.io/detaching";
/// The taint by which an administrator confirms that a node is shut down.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// How long to wait for an unready node to unmount a volume before a forced detach.
const UNMOUNT_TIMEOUT_SECONDS: i64 = 6 * 60;
/// How long an attacher may take to respond before pods get an Event.
const ATTACH_TIMEOUT_SECONDS: i64 = 2 * 60;
/// How long an unfinished attachment stays after its driver stops requiring one, in case a starting pod depends on it.
const OBSOLETE_SECONDS: i64 = 60;
/// The prefix of the unique names of CSI volumes.
const CSI_PREFIX: &str = "kubernetes.io/csi/";
const FAILED_ATTACH_REASON: &str = "FailedAttachVolume";

/// Lookups in the informer caches.
pub trait ClusterView {
    fn node(&self, name: &str) -> Option<Arc<Node>>;
    fn pods_on(&self, node: &str) -> Vec<Arc<Pod>>;
    fn claim(&self, namespace: &str, name: &str) -> Option<Arc<PersistentVolumeClaim>>;
    fn volume(&self, name: &str) -> Option<Arc<PersistentVolume>>;
    fn driver(&self, name: &str) -> Option<Arc<CSIDriver>>;
}

/// The detach state of a node's attachments, by UID. The caller keeps it between syncs.
#[derive(Default)]
pub struct DetachState {
    /// When each attachment stopped being needed.
    since: HashMap<String, Timestamp>,
    /// Attachments whose deletion was requested while there was no Node to record that on.
    leaving: HashSet<String>,
    forced: Vec<String>,
}

impl DetachState {
    pub fn is_empty(&self) -> bool {
        self.since.is_empty() && self.leaving.is_empty()
    }

    /// Returns the VolumeAttachments that the last plan starts to detach although they may be mounted.
    ///
    /// Before executing such a plan, check that the cache has all of the node's pods.
    pub fn forced_detaches(&self) -> &[String] {
        &self.forced
    }
}

/// Returns the names of the PVs that a pod needs and is entitled to.
pub fn volumes_of(pod: &Pod, cluster: &impl ClusterView) -> Vec<String> {
    let claims = pods::volumes(pod).filter_map(|volume| {
        let claim = cluster.claim(pod.namespace(), &claim_of(pod, volume)?)?;
        let is_owned = claim.meta().owner_references.iter().flatten().any(|owner| owner.uid == pod.uid());
        // A recreated or restored PVC can name a PV that belongs to another PVC.
        let is_foreign = |pv: Arc<PersistentVolume>| claim_ref(&pv).is_some() && !is_promised(&pv, &claim);
        let is_foreign = cluster.volume(volume_name(&claim)).is_some_and(is_foreign);
        (is_bound(&claim) && !is_foreign && (is_owned || volume.ephemeral.is_none())).then_some(claim)
    });
    claims.map(|claim| volume_name(&claim).to_owned()).collect()
}

/// A terminating pod without running containers needs no volumes: it will not start, and a dead kubelet never reports
/// it as finished.
fn needs_volumes(pod: &Pod) -> bool {
    let lists = pod
        .status
        .iter()
        .flat_map(|of| [&of.init_container_statuses, &of.container_statuses, &of.ephemeral_container_statuses]);
    let mut states = lists.flatten().flatten().map(|container| container.state.as_ref());
    let may_run = states.any(|state| state.is_none_or(|is| is.waiting.is_none() && is.terminated.is_none()));
    !pods::is_terminal(pod) && (may_run || !pod.deleting())
}

/// Returns a pod's migrated in-tree volumes, as PVs without a name. The kubelet reports those that cannot be translated.
pub fn inline_volumes(pod: &Pod) -> impl Iterator<Item = Arc<PersistentVolume>> {
    let specs = pods::volumes(pod).filter_map(|volume| csi_translation::inline(volume, pod.namespace()).ok()?);
    specs.map(|spec| Arc::new(PersistentVolume { spec: Some(spec), ..PersistentVolume::default() }))
}

/// Returns the volume of an attachment that was created for one of the [`inline_volumes`].
pub fn inline_source(of: &VolumeAttachment) -> Option<Arc<PersistentVolume>> {
    let is_migrated = || Plugin::ALL.iter().any(|plugin| plugin.driver() == of.spec.attacher);
    let spec = of.spec.source.inline_volume_spec.as_ref().filter(|_| is_migrated())?;
    Some(Arc::new(PersistentVolume { spec: Some(spec.clone()), ..PersistentVolume::default() }))
}

fn all_volumes(pod: &Pod, cluster: &impl ClusterView) -> impl Iterator<Item = Arc<PersistentVolume>> {
    volumes_of(pod, cluster).into_iter().filter_map(|name| cluster.volume(&name)).chain(inline_volumes(pod))
}

fn csi_source(volume: &PersistentVolume) -> Option<Cow<'_, CSIPersistentVolumeSource>> {
    csi_translation::source(volume).ok()?
}

/// Names a volume in events: by its PV, or by its handle if it is inline.
fn display_name<'a>(pv_name: Option<&'a str>, spec: Option<&'a PersistentVolumeSpec>) -> &'a str {
    pv_name.or_else(|| Some(&*spec?.csi.as_ref()?.volume_handle)).unwrap_or_default()
}

fn source_name(of: &VolumeAttachment) -> &str {
    display_name(of.spec.source.persistent_volume_name.as_deref(), of.spec.source.inline_volume_spec.as_ref())
}

/// Returns the volume's name in the Node status. Several PVs can have the same one.
pub fn unique_name(volume: &PersistentVolume) -> Option<String> {
    csi_source(volume).map(|csi| format!("{CSI_PREFIX}{}^{}", csi.driver, csi.volume_handle))
}

/// The volumes that the pods of a node need attached, by their unique names, with these pods.
type Needed = BTreeMap<String, Vec<Arc<Pod>>>;

fn needed_volumes(node: &str, cluster: &impl ClusterView) -> Needed {
    let mut needed = Needed::new();
    let pods = cluster.pods_on(node);
    let is_attached = |volume: &Arc<PersistentVolume>| {
        let driver = csi_source(volume).and_then(|csi| cluster.driver(&csi.driver));
        driver.is_none_or(|driver| driver.spec.attach_required != Some(false))
    };
    for pod in pods.iter().filter(|pod| needs_volumes(pod)) {
        let volumes = all_volumes(pod, cluster).filter(is_attached);
        volumes
            .filter_map(|volume| unique_name(&volume))
            .for_each(|name| needed.entry(name).or_default().push(pod.clone()));
    }
    needed
}

fn is_out_of_service(node: &Node) -> bool {
    node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(|taint| taint.key == OUT_OF_SERVICE)
}

fn in_use(node: &Node) -> impl Iterator<Item = &str> {
    node.status.iter().flat_map(|status| status.volumes_in_use.iter().flatten()).map(String::as_str)
}

fn attached_in_status(node: &Node) -> impl Iterator<Item = &str> {
    node.status.iter().flat_map(|status| status.volumes_attached.iter().flatten()).map(|volume| &*volume.name)
}

/// A node, which may have been deleted, and its VolumeAttachments.
pub struct NodeAttachments<'a> {
    pub name: &'a str,
    pub attachments: &'a [Arc<VolumeAttachment>],
    /// Whether a volume is force-detached after a timeout if the node does not report it as unmounted.
    pub may_force: bool,
}

/// A VolumeAttachment of this controller, and what its node says about the volume.
struct AttachmentState<'a> {
    attachment: &'a VolumeAttachment,
    /// The volume's unique name. It is unknown if the PV is gone and nothing on the node refers to the volume.
    name: Option<String>,
    is_listed: bool,
    /// Also true without a Node, which can be deleted while its kubelet runs.
    is_in_use: bool,
}

impl<'a> AttachmentState<'a> {
    fn new(attachment: &'a VolumeAttachment, node: Option<&Node>, needed: &Needed, cluster: &impl ClusterView) -> Self {
        // The PV may be gone, or recreated for another disk.
        let of_pv = attachment_volume(attachment, cluster).and_then(|volume| unique_name(&volume));
        let on_node = node.into_iter().flat_map(|node| attached_in_status(node).chain(in_use(node)));
        let mut names = of_pv.iter().chain(needed.keys()).map(String::as_str).chain(on_node);
        let name = names.find(|name| is_attachment_of(attachment, name));
        Self {
            attachment,
            name: name.map(str::to_owned),
            is_listed: node.is_some_and(|node| attached_in_status(node).any(|listed| Some(listed) == name)),
            is_in_use: node.is_none_or(|node| in_use(node).any(|used| Some(used) == name)),
        }
    }

    fn pv_name(&self) -> &str {
        self.attachment.spec.source.persistent_volume_name.as_deref().unwrap_or_default()
    }

    /// Whether a pod on the node may depend on a volume that is not among the needed ones.
    ///
    /// That happens if its PV or PVC is missing, or if its driver no longer requires attaching.
    fn may_be_used_by_pod(&self, cluster: &impl ClusterView) -> bool {
        let volume = attachment_volume(self.attachment, cluster);
        let owner = volume.as_deref().and_then(claim_ref).filter(|_| self.is_in_use);
        let owner = owner.and_then(|owner| owner.namespace.as_deref().zip(owner.name.as_deref()));
        let is_rebound = |claim: Arc<PersistentVolumeClaim>| is_bound(&claim) && volume_name(&claim) != self.pv_name();
        let owner = owner.filter(|(namespace, name)| !cluster.claim(namespace, name).is_some_and(is_rebound));
        cluster.pods_on(&self.attachment.spec.node_name).iter().filter(|pod| needs_volumes(pod)).any(|pod| {
            volumes_of(pod, cluster).iter().any(|name| name == self.pv_name())
                || inline_volumes(pod).any(|volume| unique_name(&volume) == self.name)
                || crate::protection::pvc_names(pod).any(|name| owner == Some((pod.namespace(), &*name)))
        })
    }

    /// Returns when a volume that has been unneeded `since` may be detached, or `None` if the Node has to change first.
    fn detach_time(&self, node: Option<&Node>, may_force: bool, since: Timestamp) -> Option<Timestamp> {
        if !self.is_in_use || node.is_some_and(is_out_of_service) {
            return Some(since);
        }
        (may_force && !node.is_some_and(is_ready)).then(|| after_seconds(since, UNMOUNT_TIMEOUT_SECONDS))
    }
}

/// Detaches the volumes that a node does not need, and lists the others in its status.
pub fn plan_node(at: &NodeAttachments, cluster: &impl ClusterView, unneeded: &mut DetachState, now: Timestamp) -> Plan {
    let (node, known, mut plan) = (cluster.node(at.name), std::mem::take(unneeded), Plan::default());
    let node = node.as_deref();
    if node.is_some_and(|node| node.annotation(MANAGED_ANNOTATION).is_none()) {
        return plan;
    }
    let needed = if at.attachments.is_empty() { Needed::new() } else { needed_volumes(at.name, cluster) };
    let (mut staying, mut detaching) = (Vec::new(), BTreeSet::new());
    for attachment in at.attachments.iter().filter(|of| !of.deleting() && is_managed_attachment(of)) {
        let (it, uid) = (AttachmentState::new(attachment, node, &needed, cluster), attachment.uid());
        // If the volume is in `volumesAttached` again, its recorded UID does not count. A controller that ignores the
        // annotation may have listed it, for example after a rollback.
        if let Some(node) = node.filter(|node| !it.is_listed && detaching_uids(node).contains(uid)) {
            plan.push(Op::delete(it.attachment).independent().guarded(Guard::unchanged(node)));
            detaching.insert(uid);
            continue;
        }
        let since = known.since.get(uid).map_or(now, |since| now.min(*since));
        let was_leaving = !it.is_listed && known.leaving.contains(uid);
        unneeded.leaving.extend(was_leaving.then(|| uid.to_owned()));
        let is_needed = it.name.as_ref().is_some_and(|name| needed.contains_key(name));
        let has_user = is_needed || it.may_be_used_by_pod(cluster);
        let due = if was_leaving && node.is_some() {
            Some(now)
        } else if !has_user {
            it.detach_time(node, at.may_force, since)
        } else if !is_needed && is_obsolete(attachment, cluster) {
            it.detach_time(node, at.may_force, since).map(|due| due.max(after_seconds(since, OBSOLETE_SECONDS)))
        } else {
            staying.push(it);
            continue;
        };
        unneeded.since.insert(uid.to_owned(), since);
        if due.is_none_or(|due| due > now) {
            due.into_iter().for_each(|due| plan.requeue_at(due, now));
            staying.push(it);
            continue;
        }
        unneeded.forced.extend(it.is_in_use.then(|| attachment.name().to_owned()));
        detaching.insert(uid);
        if node.is_none() {
            unneeded.leaving.insert(uid.to_owned());
            plan.push(
                Op::delete(it.attachment)
                    .independent()
                    .guarded(Guard::absent::<Node>(at.name))
                    .with_samples([forced_detach(None)]),
            );
        }
    }
    // The Node is patched last, because that changes the resourceVersion that the deletions check.
    if let Some(node) = node {
        let patch = node_patch(node, &volumes_attached(node, &staying, &needed, &mut plan), &detaching);
        plan.ops.extend(patch.map(|op| op.with_samples(unneeded.forced.iter().map(|_| forced_detach(Some(node))))));
    }
    plan
}

/// Whether a VolumeAttachment has the form that this controller creates. Others are never listed or deleted.
fn is_managed_attachment(of: &VolumeAttachment) -> bool {
    let is_hash = |hash: &str| hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    of.name().strip_prefix("csi-").is_some_and(is_hash)
        && (of.spec.source.persistent_volume_name.is_some() || inline_source(of).is_some())
}

/// Whether the volume has not been attached, and its driver now has `attachRequired: false`.
fn is_obsolete(of: &VolumeAttachment, cluster: &impl ClusterView) -> bool {
    !super::metrics::is_attached(of)
        && cluster.driver(&of.spec.attacher).is_some_and(|driver| driver.spec.attach_required == Some(false))
}

fn detaching_uids(node: &Node) -> BTreeSet<&str> {
    node.annotation(DETACHING).into_iter().flat_map(|uids| uids.split(',')).collect()
}

fn forced_detach(node: Option<&Node>) -> Sample {
    FORCED_DETACHES.of(1).with("reason", if node.is_some_and(is_out_of_service) { "out-of-service" } else { "timeout" })
}

/// Returns the names and device paths for `volumesAttached`, and adds events for new ones. Other plugins' entries stay.
fn volumes_attached<'a>(
    node: &'a Node,
    staying: &'a [AttachmentState],
    needed: &Needed,
    plan: &mut Plan,
) -> BTreeMap<&'a str, &'a str> {
    let all = node.status.iter().flat_map(|status| status.volumes_attached.iter().flatten());
    let mut wanted =
        BTreeMap::from_iter(all.filter(|of| !of.name.starts_with(CSI_PREFIX)).map(|of| (&*of.name, &*of.device_path)));
    for it in staying.iter().filter(|it| super::metrics::is_attached(it.attachment)) {
        let Some(name) = &it.name else { continue };
        let message = format!("AttachVolume.Attach succeeded for volume {:?} ", source_name(it.attachment));
        let pods_to_notify = needed.get(name).into_iter().flatten().filter(|_| !it.is_listed);
        plan.events.extend(pods_to_notify.map(|pod| normal(&reference(&**pod), "SuccessfulAttachVolume", &message)));
        if it.is_listed || needed.contains_key(name) {
            wanted.insert(name, "");
        }
    }
    wanted
}

/// Writes `volumesAttached` and the record of detachments together, if either has changed.
fn node_patch(node: &Node, wanted: &BTreeMap<&str, &str>, detaching: &BTreeSet<&str>) -> Option<Op> {
    let has_list = attached_in_status(node).count() == wanted.len()
        && attached_in_status(node).all(|name| wanted.contains_key(name));
    if has_list && detaching_uids(node) == *detaching {
        return None;
    }
    let list = Vec::from_iter(wanted.iter().map(|(name, path)| json!({"name": name, "devicePath": path})));
    let uids = (!detaching.is_empty()).then(|| Vec::from_iter(detaching.iter().copied()).join(","));
    let metadata = json!({"resourceVersion": node.metadata.resource_version, "annotations": {DETACHING: uids}});
    let patch = json!({"metadata": metadata, "status": {"volumesAttached": list}});
    // The patch has its own sequence of writes, so that it runs even after a failed deletion.
    Some(Op { sequence: 1, ..Op::patch_status(Target::of(node), PatchType::Merge, patch) })
}

/// Whether the attachment is for the volume with this unique name.
fn is_attachment_of(attachment: &VolumeAttachment, unique_name: &str) -> bool {
    attachment_on(unique_name, &attachment.spec.node_name).is_some_and(|name| name == attachment.name())
}

/// Returns the name that the VolumeAttachment of a CSI volume has on a node, whichever PV it was created for.
pub fn attachment_on(unique_name: &str, node: &str) -> Option<String> {
    let (driver, handle) = unique_name.strip_prefix(CSI_PREFIX)?.split_once('^')?;
    Some(attachment_name(driver, handle, node))
}

/// A volume with its attachments and pods, across all PVs that have its unique name.
pub struct ObservedState<'a> {
    /// Any one of the PVs with that unique name.
    pub volume: &'a PersistentVolume,
    pub attachments: &'a [Arc<VolumeAttachment>],
    pub users: &'a [Arc<Pod>],
}

/// Attaches a volume where it is needed.
pub fn plan_volume(observed: &ObservedState, cluster: &impl ClusterView) -> Plan {
    let mut plan = Plan::default();
    let Some(name) = unique_name(observed.volume) else { return plan };
    attach(&name, observed, cluster, &mut plan);
    plan.all_independent()
}

/// Adds events for pods whose VolumeAttachment gets no response, usually because the driver has no attacher.
pub fn report_timeouts(observed: &ObservedState, now: Timestamp, plan: &mut Plan) {
    for attachment in observed.attachments.iter().filter(|it| !it.deleting()) {
        if attachment.status.as_ref().is_some_and(|status| status.attached || status.attach_error.is_some()) {
            continue;
        }
        let (deadline, spec) = (delay_end(attachment.created(), ATTACH_TIMEOUT_SECONDS, now), &attachment.spec);
        if now < deadline {
            plan.requeue_at(deadline, now);
            continue;
        }
        let message = format!(
            "AttachVolume.Attach failed for volume {:?} : timed out waiting for external-attacher of {} CSI driver",
            source_name(attachment),
            spec.attacher
        );
        let waiting = observed.users.iter().filter(|pod| needs_volumes(pod) && pods::node_name(pod) == spec.node_name);
        plan.events.extend(waiting.map(|pod| warning(&reference(&**pod), FAILED_ATTACH_REASON, &message)));
    }
}

/// Attaches through the PV of each pod's own PVC. A second node gets an attachment only if all PVs in use allow
/// multi-attach.
fn attach(name: &str, observed: &ObservedState, cluster: &impl ClusterView, plan: &mut Plan) {
    let ObservedState { attachments, users, .. } = observed;
    let mut nodes: Vec<&str> = attachments.iter().map(|attachment| &*attachment.spec.node_name).collect();
    // A kubelet cannot use an attachment with another name.
    let mut served =
        Vec::from_iter(attachments.iter().filter(|of| is_attachment_of(of, name)).map(|of| &*of.spec.node_name));
    let mut all_share =
        attachments.iter().filter_map(|of| attachment_volume(of, cluster)).all(|volume| is_multi_attach(&volume));
    let is_managed = |node: &str| cluster.node(node).is_some_and(|node| node.annotation(MANAGED_ANNOTATION).is_some());
    let is_served = |node: &str| is_managed(node) && needed_volumes(node, cluster).contains_key(name);
    for pod in users.iter().filter(|pod| needs_volumes(pod) && is_served(pods::node_name(pod))) {
        let mut volumes = all_volumes(pod, cluster);
        let Some(volume) = volumes.find(|volume| unique_name(volume).as_deref() == Some(name)) else { continue };
        let (node, about) = (pods::node_name(pod), reference(&**pod));
        let shown = display_name(volume.metadata.name.as_deref(), volume.spec.as_ref());
        if !served.contains(&node)
            && (nodes.iter().all(|other| *other == node) || (all_share && is_multi_attach(&volume)))
        {
            plan.ops.extend(
                csi_source(&volume).map(|csi| Op::create(&new_attachment(&volume, &csi, node)).tolerate_exists()),
            );
            nodes.push(node);
            served.push(node);
            all_share &= is_multi_attach(&volume);
        } else if !served.contains(&node) {
            let message =
                format!("Multi-Attach error for volume {shown:?} {}", multi_attach_detail(pod, users, &nodes));
            plan.events.push(warning(&about, FAILED_ATTACH_REASON, message));
        }
        let own = attachments.iter().find(|attachment| attachment.spec.node_name == node);
        if let Some(why) = own.and_then(|own| own.status.as_ref()?.attach_error.as_ref()?.message.as_ref()) {
            let message = format!("AttachVolume.Attach failed for volume {shown:?} : {why}");
            plan.events.push(warning(&about, FAILED_ATTACH_REASON, message));
        }
    }
}

fn attachment_volume(of: &VolumeAttachment, cluster: &impl ClusterView) -> Option<Arc<PersistentVolume>> {
    inline_source(of).or_else(|| cluster.volume(of.spec.source.persistent_volume_name.as_deref()?))
}

fn is_multi_attach(volume: &PersistentVolume) -> bool {
    let Ok(volume) = csi_translation::translate_pv(volume) else { return false };
    volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten()).any(|mode| mode.ends_with("Many"))
}

/// Returns the detail of a Multi-Attach error. Pods in other namespaces are only counted.
fn multi_attach_detail(pod: &Pod, users: &[Arc<Pod>], attached_to: &[&str]) -> String {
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

/// Returns the VolumeAttachment name, which kubelets and attachers compute in the same way.
fn attachment_name(driver: &str, handle: &str, node: &str) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, format!("{handle}{driver}{node}").as_bytes());
    format!("csi-{}", hex::encode(hash))
}

fn new_attachment(volume: &PersistentVolume, csi: &CSIPersistentVolumeSource, node: &str) -> VolumeAttachment {
    let name = attachment_name(&csi.driver, &csi.volume_handle, node);
    let source = VolumeAttachmentSource {
        persistent_volume_name: volume.metadata.name.clone(),
        inline_volume_spec: volume.spec.as_ref().filter(|_| volume.metadata.name.is_none()).cloned(),
    };
    VolumeAttachment {
        metadata: ObjectMeta { name: Some(name), ..ObjectMeta::default() },
        spec: VolumeAttachmentSpec { attacher: csi.driver.clone(), node_name: node.to_owned(), source },
        status: None,
    }
}

#[cfg(test)]
mod tests;
