use serde_json::Value;

use super::*;
use crate::plan::Verb;
use crate::testing::{at, event_lines, object, writes};

const UNIQUE: &str = "kubernetes.io/csi/d^h";
/// SHA-256 of `hda`.
const ON_A: &str = "csi-c7e15073db8a31851603fca8ebbbef87d485d00357b279084c86b1900878603f";

/// One volume, identical nodes, and a pod on each node in `pods`.
#[derive(Clone)]
struct World {
    node: Value,
    pods: &'static [&'static str],
    mode: &'static str,
    attach_required: bool,
    may_force: bool,
    /// The PV is bound to `c1`.
    claim_uid: Option<&'static str>,
    handle: &'static str,
}

fn world(pods: &'static [&'static str], status: Value) -> World {
    World {
        node: json!({"metadata": {"annotations": {MANAGED_ANNOTATION: "true"}}, "status": status}),
        pods,
        mode: "ReadWriteOnce",
        attach_required: true,
        may_force: true,
        claim_uid: Some("c1"),
        handle: "h",
    }
}

fn status(is_listed: bool, is_in_use: bool, ready: &str) -> Value {
    let listed = Vec::from_iter(is_listed.then(|| json!({"name": UNIQUE, "devicePath": ""})));
    json!({"volumesAttached": listed, "volumesInUse": Vec::from_iter(is_in_use.then_some(UNIQUE)), "conditions": [{"type": "Ready", "status": ready}]})
}

impl ClusterView for World {
    fn node(&self, name: &str) -> Option<Arc<Node>> {
        let mut node = self.node.clone();
        node["metadata"]["name"] = name.into();
        (name != "gone").then(|| Arc::new(object(node)))
    }

    fn pods_on(&self, node: &str) -> Vec<Arc<Pod>> {
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
        let pod =
            json!({"metadata": {"namespace": "ns"}, "spec": {"containers": [], "nodeName": node, "volumes": volumes}});
        Vec::from_iter(self.pods.contains(&node).then(|| Arc::new(object(pod))))
    }

    fn claim(&self, _: &str, _: &str) -> Option<Arc<PersistentVolumeClaim>> {
        let metadata = json!({"namespace": "ns", "name": "c", "uid": self.claim_uid?, "annotations": {api::volumes::BOUND: "yes"}});
        Some(Arc::new(object(json!({"metadata": metadata, "spec": {"volumeName": "v"}}))))
    }

    fn volume(&self, name: &str) -> Option<Arc<PersistentVolume>> {
        let spec = json!({"accessModes": [self.mode], "csi": {"driver": "d", "volumeHandle": self.handle},
            "claimRef": {"namespace": "ns", "name": "c", "uid": "c1"}});
        (name != "gone").then(|| Arc::new(object(json!({"metadata": {"name": name}, "spec": spec}))))
    }

    fn driver(&self, _: &str) -> Option<Arc<CSIDriver>> {
        Some(Arc::new(object(json!({"spec": {"attachRequired": self.attach_required}}))))
    }
}

impl World {
    fn attached(&self, node: &str, attached: bool) -> Arc<VolumeAttachment> {
        let volume = self.volume("v").expect("there");
        let status = Some(object(json!({"attached": attached})));
        let mut made = new_attachment(&volume, &csi_source(&volume).expect("it is"), node);
        made.metadata.uid = Some("first".into());
        Arc::new(VolumeAttachment { status, ..made })
    }

    /// Returns the volume's plan.
    fn plan(&self, attached_to: &[&str]) -> Plan {
        let attachments = Vec::from_iter(attached_to.iter().map(|node| self.attached(node, true)));
        let users = Vec::from_iter(self.pods.iter().flat_map(|node| self.pods_on(node)));
        plan_volume(
            &ObservedState { volume: &self.volume("v").expect("there"), attachments: &attachments, users: &users },
            self,
        )
    }

    /// Returns the plan for the attachment's node at second 400. An unneeded attachment has been so since `since`.
    fn plan_node(&self, attachment: &Arc<VolumeAttachment>, since: i64) -> Plan {
        let (name, attachments) = (&attachment.spec.node_name, std::slice::from_ref(attachment));
        let mut unneeded =
            DetachState { since: [(attachment.uid().to_owned(), at(since))].into(), ..DetachState::default() };
        plan_node(&NodeAttachments { name, attachments, may_force: self.may_force }, self, &mut unneeded, at(400))
    }

    /// Applies the plan's patch of the Node.
    fn after(&self, plan: &Plan) -> Self {
        let mut next = self.clone();
        if let Some(Verb::Patch { patch, .. }) = plan.ops.last().map(|op| &op.verb) {
            next.node["status"]["volumesAttached"] = patch["status"]["volumesAttached"].clone();
            next.node["metadata"]["annotations"] = match &patch["metadata"]["annotations"][DETACHING] {
                Value::Null => json!({MANAGED_ANNOTATION: "true"}),
                uids => json!({MANAGED_ANNOTATION: "true", DETACHING: uids}),
            };
        }
        next
    }

    /// Whether the second plan deletes the attachment. The first must not, because nothing is recorded yet.
    fn detaches(&self, attachment: &Arc<VolumeAttachment>, since: i64) -> bool {
        let first = self.plan_node(attachment, since);
        assert!(!first.ops.iter().any(Op::is_delete), "the kubelet could still mount it");
        self.after(&first).plan_node(attachment, since).ops.iter().any(Op::is_delete)
    }

    /// Returns the length of node `a`'s `volumesAttached`, if the plan changes it.
    fn list(&self, attached: bool) -> Option<usize> {
        let plan = self.plan_node(&self.attached("a", attached), 400);
        let Verb::Patch { patch, .. } = &plan.ops.first()?.verb else { panic!("it is a patch") };
        patch["status"]["volumesAttached"].as_array().map(Vec::len)
    }
}

#[test]
fn a_volume_goes_to_as_many_nodes_as_its_modes_allow() {
    let once = world(&["a", "b"], json!({}));
    let first = once.plan(&[]);
    assert_eq!(writes(&first), [format!("create volumeattachments/{ON_A}")]);
    assert!(event_lines(&first)[0].starts_with("FailedAttachVolume: Multi-Attach error for volume \"v\""));
    assert!(once.plan(&["a"]).ops.is_empty());
    assert_eq!(World { mode: "ReadWriteMany", ..world(once.pods, json!({})) }.plan(&[]).ops.len(), 2);
    assert!(World { attach_required: false, ..world(once.pods, json!({})) }.plan(&[]).is_empty());
    assert!(World { node: json!({}), ..once }.plan(&[]).is_empty());
}

#[test]
fn a_silent_attacher_is_reported_after_two_minutes() {
    let world = world(&["a", "b"], json!({}));
    let (volume, users) = (world.volume("v").expect("a PV"), [world.pods_on("a"), world.pods_on("b")].concat());
    for (is_attached, age, expected) in [(false, 100, (0, Some(20))), (false, 120, (1, None)), (true, 120, (0, None))] {
        let (attachments, mut plan) = ([world.attached("a", is_attached)], Plan::default());
        let now = after_seconds(attachments[0].created(), age);
        report_timeouts(&ObservedState { volume: &volume, attachments: &attachments, users: &users }, now, &mut plan);
        assert_eq!((plan.events.len(), plan.requeue_after.map(|after| after.as_secs())), expected);
    }
}

#[test]
fn a_node_lists_what_is_attached_while_it_is_needed_or_mounted() {
    assert_eq!(world(&["a"], status(false, false, "True")).list(false), None);
    assert_eq!(world(&["a"], status(false, false, "True")).list(true), Some(1));
    assert_eq!(world(&["a"], status(true, false, "True")).list(true), None);
    assert_eq!(world(&[], status(true, true, "True")).list(true), None);
    assert_eq!(world(&[], status(true, false, "True")).list(true), Some(0));
    assert_eq!(world(&[], status(false, true, "True")).list(true), None, "it is not listed again on its way out");
}

#[test]
fn a_volume_is_detached_when_nobody_can_be_writing_to_it() {
    let goes = |world: &World, since: i64| world.detaches(&world.attached("a", true), since);
    assert!(!goes(&world(&["a"], status(false, false, "True")), 0));
    assert!(goes(&world(&[], status(true, false, "True")), 400));
    assert!(goes(&world(&[], status(false, false, "True")), 400));
    assert!(!goes(&world(&[], status(true, true, "True")), 0));
    let mut silent = world(&[], status(true, true, "Unknown"));
    assert!(goes(&silent, 40) && !goes(&silent, 41));
    assert_eq!(silent.plan_node(&silent.attached("a", true), 41).requeue_after.map(|after| after.as_secs()), Some(1));
    let leaves_gone =
        |world: &World, since: i64| world.plan_node(&world.attached("gone", true), since).ops.iter().any(Op::is_delete);
    assert!(leaves_gone(&silent, 40) && !leaves_gone(&silent, 41) && !leaves_gone(&world(&["gone"], json!({})), 0));
    silent.may_force = false;
    assert!(!goes(&silent, 0) && !leaves_gone(&silent, 0));
    silent.node["spec"] = json!({"taints": [{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]});
    assert!(goes(&silent, 400));
}

#[test]
fn a_pod_keeps_its_attachment_after_the_driver_stops_requiring_it() {
    let used = World { attach_required: false, ..world(&["a"], status(false, false, "True")) };
    let [attached, unfinished] = [true, false].map(|is| used.attached("a", is));
    assert!(!used.detaches(&attached, 0));
    assert_eq!(used.plan_node(&unfinished, 400).requeue_after.map(|after| after.as_secs()), Some(60));
    assert!(used.detaches(&unfinished, 340) && !used.detaches(&unfinished, 341));
    assert!(World { pods: &[], ..used }.detaches(&attached, 400));
}

#[test]
fn the_attachment_of_a_deleted_pv_is_detached_once_unmounted() {
    let goes = |world: World| {
        let mut stray = world.attached("a", true);
        Arc::make_mut(&mut stray).spec.source.persistent_volume_name = Some("gone".into());
        world.detaches(&stray, 400)
    };
    assert!(!goes(world(&[], status(true, true, "True"))));
    assert!(goes(world(&[], status(true, false, "True"))) && goes(world(&[], status(false, false, "True"))));
    assert!(!goes(world(&["a"], status(false, false, "True"))), "another name of the same disk");
    let mut off = world(&[], status(true, true, "Unknown"));
    off.node["spec"] = json!({"taints": [{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]});
    assert!(goes(off));
}

#[test]
fn reusing_the_name_of_a_pv_does_not_detach_its_mounted_disk() {
    let old = world(&[], status(true, true, "True"));
    assert!(World { handle: "other", ..old.clone() }.plan_node(&old.attached("a", true), 0).is_empty());
}

#[test]
fn a_missing_or_recreated_pvc_neither_attaches_nor_detaches() {
    for claim_uid in [None, Some("c2")] {
        let world = World { claim_uid, ..world(&["a"], status(true, true, "Unknown")) };
        assert!(world.plan(&[]).is_empty() && !world.detaches(&world.attached("a", true), 0));
    }
}

#[test]
fn an_ephemeral_volume_does_not_use_the_pvc_of_another_pod() {
    let spec = json!({"containers": [], "volumes": [{"name": "v", "ephemeral": {}}]});
    assert!(volumes_of(&object(json!({"metadata": {"name": "p"}, "spec": spec})), &world(&[], json!({}))).is_empty());
}

#[test]
fn a_manual_attachment_stays_and_blocks_only_other_nodes() {
    let idle = world(&[], status(false, false, "True"));
    let mut manual = [idle.attached("a", true)];
    Arc::make_mut(&mut manual[0]).metadata.name = Some("csi-manual".into());
    assert!(idle.plan_node(&manual[0], 0).is_empty());
    let busy = World { pods: &["a", "b"], ..idle };
    let users = [busy.pods_on("b"), busy.pods_on("a")].concat();
    let observed = ObservedState { volume: &busy.volume("v").expect("a PV"), attachments: &manual, users: &users };
    assert_eq!(writes(&plan_volume(&observed, &busy)), [format!("create volumeattachments/{ON_A}")]);
}

#[test]
fn an_attachment_outlives_its_node_and_its_volume_by_six_minutes() {
    let (world, mut unneeded) = (world(&[], json!({})), DetachState::default());
    let mut stray = world.attached("gone", true);
    Arc::make_mut(&mut stray).spec.source.persistent_volume_name = Some("gone".into());
    let gone = NodeAttachments { name: "gone", attachments: &[stray], may_force: true };
    assert_eq!([0, 359, 360].map(|second| plan_node(&gone, &world, &mut unneeded, at(second)).ops.len()), [0, 0, 1]);
}

#[test]
fn only_the_plan_that_lists_a_volume_detaches_it() {
    let idle = world(&[], status(false, false, "True"));
    assert!(idle.plan(&["a"]).is_empty());
    assert!(idle.detaches(&idle.attached("a", true), 400));
}

#[test]
fn a_new_leader_finishes_a_detachment_and_a_new_pod_waits_for_a_new_attachment() {
    for before in [status(true, false, "True"), status(true, true, "Unknown")] {
        let old = world(&[], before);
        let mut attachment = old.attached("a", true);
        let mut new = World { pods: &["a"], ..old.after(&old.plan_node(&attachment, 0)) };
        assert_eq!(Vec::from_iter(new.plan_node(&attachment, 400).ops.iter().map(Op::is_delete)), [true]);
        Arc::make_mut(&mut attachment).metadata.uid = Some("second".into());
        let node = new.after(&new.plan_node(&attachment, 400)).node("a").expect("a Node");
        assert_eq!((attached_in_status(&node).count(), detaching_uids(&node).len()), (1, 0));
        new.node["status"] = status(true, true, "True");
        assert!(!new.detaches(&old.attached("a", true), 0), "an older release has listed it again");
    }
}

#[test]
fn a_node_that_registers_again_does_not_get_an_attachment_that_is_being_deleted() {
    let (idle, mut unneeded) = (world(&[], json!({})), DetachState::default());
    let attachments = &[idle.attached("a", true)];
    for second in [0, 360] {
        plan_node(&NodeAttachments { name: "gone", attachments, may_force: true }, &idle, &mut unneeded, at(second));
    }
    assert_eq!(unneeded.forced_detaches(), [ON_A]);
    let back = world(&["a"], status(false, true, "True"));
    let plan = plan_node(&NodeAttachments { name: "a", attachments, may_force: true }, &back, &mut unneeded, at(361));
    assert_eq!(Vec::from_iter(back.after(&plan).plan_node(&attachments[0], 400).ops.iter().map(Op::is_delete)), [true]);
}

#[test]
fn a_failed_detachment_does_not_hold_up_the_list() {
    let mut other = world(&[], json!({"volumesAttached": [{"name": format!("{UNIQUE}2"), "devicePath": ""}]}));
    other.node["metadata"]["annotations"][DETACHING] = "first".into();
    let plan = other.plan_node(&other.attached("a", true), 0);
    assert_eq!(Vec::from_iter(plan.ops.iter().map(|op| (op.is_delete(), op.sequence))), [(true, 0), (false, 1)]);
}

#[test]
fn an_unused_pv_with_the_same_handle_is_ignored() {
    let twin = World { mode: "ReadOnlyMany", ..world(&[], json!({})) }.volume("twin").expect("there");
    let once = world(&["a", "b"], json!({}));
    let users = [once.pods_on("a"), once.pods_on("b")].concat();
    let observed = ObservedState { volume: &twin, attachments: &[], users: &users };
    let plan = plan_volume(&observed, &once);
    let made: VolumeAttachment = crate::testing::written(&plan.ops[0]);
    assert_eq!((plan.ops.len(), made.spec.source.persistent_volume_name.as_deref()), (1, Some("v")));
}

#[test]
fn a_deleted_pod_needs_its_volumes_only_while_it_runs() {
    let needs = |state: &str| {
        let status = json!({"containerStatuses": [{"name": "c", "state": {state: {}}}]});
        needs_volumes(&object(json!({"metadata": {"deletionTimestamp": "1970-01-01T00:00:00Z"}, "status": status})))
    };
    assert_eq!(["running", "waiting", "terminated"].map(needs), [true, false, false]);
}

#[test]
fn the_nodes_of_a_shared_volume_do_not_wait_for_each_other() {
    let plan = World { mode: "ReadWriteMany", ..world(&["b", "c"], json!({})) }.plan(&["a"]);
    assert_eq!(Vec::from_iter(plan.ops.iter().map(|op| op.is_independent)), [true; 2]);
}
