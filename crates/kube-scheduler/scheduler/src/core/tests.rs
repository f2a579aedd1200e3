use std::sync::Arc;
use std::time::Duration;

use scheduling::devices::Step;
use scheduling::post_filter::Nomination;
use scheduling::{NodeInfo, PodInfo};
use serde_json::{Value, json};

use super::*;
use crate::testing::{on, pod};

mod extension_points;
mod groups;
mod volume_binding;

const SECOND: Duration = Duration::from_secs(1);

/// A core and a clock that only moves when told to.
struct Rig {
    core: Core,
    now: Instant,
}

impl Rig {
    fn new(nodes: &[&str]) -> Self {
        let metrics = Metrics::new(&daemon::metrics::Metrics::default());
        let core = Core::new(vec![Profile::default()], Backoff::default(), 1, metrics);
        let mut rig = Rig { core, now: Instant::now() };
        nodes.iter().for_each(|name| rig.node(name, json!({})));
        rig
    }

    fn node(&mut self, name: &str, spec: Value) {
        let status = json!({"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "10"}});
        let node = json!({"metadata": {"name": name}, "spec": spec, "status": status});
        self.core.node_changed(&NodeInfo::new(&serde_json::from_value(node).expect("a node")), self.now);
    }

    fn step(&mut self) -> Option<Effect> {
        self.core.step(self.now)
    }

    fn binding(&mut self) -> Binding {
        match self.step() {
            Some(Effect::Bind(binding)) => binding,
            other => panic!("expected a binding: {other:?}"),
        }
    }

    fn report(&mut self) -> Report {
        match self.step() {
            Some(Effect::Report(report)) => report,
            other => panic!("expected a report: {other:?}"),
        }
    }

    fn pod(&mut self, pod: &Arc<PodInfo>) {
        self.core.pod_changed(pod.clone(), self.now);
    }

    fn milli_cpu(&self, node: &str) -> i64 {
        self.core.snapshot.node(node).map_or(0, |n| n.requested.milli_cpu)
    }
}

#[test]
fn what_extenders_choose_must_still_fit() {
    let mut rig = Rig::new(&["a", "b"]);
    rig.core.extenders = vec![crate::extender::ExtenderConfig::default()];
    let consult = |rig: &mut Rig, name: &str| {
        rig.pod(&pod(name, 600, 0));
        match rig.step() {
            Some(Effect::FilterNodes(asked)) => asked,
            other => panic!("expected a consultation: {other:?}"),
        }
    };
    let (first, second) = (consult(&mut rig, "first"), consult(&mut rig, "second"));
    assert_eq!((first.candidates.len(), second.candidates.len()), (2, 2));
    let chosen = rig.core.chosen(first, Choice::Nodes([("a".into(), 0)].into()), rig.now);
    assert!(matches!(&chosen, Some(Effect::Bind(binding)) if &*binding.node == "a"), "{chosen:?}");
    assert!(
        rig.core.chosen(second, Choice::Nodes([("a".into(), 0)].into()), rig.now).is_none(),
        "it has no room any more"
    );
    assert_eq!(rig.core.waiting(Place::Backoff), 1);
}

#[test]
fn extenders_are_asked_again_when_annotations_change() {
    let mut rig = Rig::new(&["n"]);
    rig.core.extenders = vec![crate::extender::ExtenderConfig::default()];
    let refuse = |rig: &mut Rig| {
        let Some(Effect::FilterNodes(asked)) = rig.step() else { panic!("expected a consultation") };
        rig.core.chosen(asked, Choice::Unfit(Default::default()), rig.now);
        assert!(rig.step().is_none());
    };
    rig.pod(&pod("p", 100, 0));
    refuse(&mut rig);
    let noted = NodeInfo { annotations: 1, ..NodeInfo::clone(rig.core.snapshot.node("n").expect("it is there")) };
    rig.core.node_changed(&noted, rig.now);
    refuse(&mut rig);
    rig.pod(&Arc::new(PodInfo { annotations: 1, ..(*pod("p", 100, 0)).clone() }));
    refuse(&mut rig);
    rig.core.extenders.clear();
    rig.pod(&pod("p", 100, 0));
    assert!(rig.step().is_none(), "nobody else reads them");
}

#[test]
fn an_assumed_pod_counts_until_it_is_seen_bound() {
    let mut rig = Rig::new(&["n"]);
    let first = pod("first", 600, 0);
    rig.pod(&first);
    let binding = rig.binding();
    assert_eq!((&*binding.node, rig.milli_cpu("n")), ("n", 600));
    rig.core.bound(&binding, rig.now);
    rig.pod(&on(&first, "n"));
    assert_eq!(rig.milli_cpu("n"), 600);
    rig.pod(&pod("second", 600, 0));
    assert_eq!(
        rig.report().message,
        "0/1 nodes are available: 1 Insufficient cpu. \
         preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod."
    );
    assert!(rig.step().is_none());
}

#[test]
fn a_failed_binding_gives_the_place_back_and_is_retried() {
    let mut rig = Rig::new(&["n"]);
    rig.pod(&pod("a", 600, 0));
    let binding = rig.binding();
    rig.pod(&pod("b", 600, 0));
    rig.report();
    rig.core.not_bound(&binding, false, rig.now);
    assert_eq!(rig.milli_cpu("n"), 0);
    // b was woken by what a gave back; a itself backs off.
    assert_eq!(&*rig.binding().pod.name, "b");
    assert!(rig.step().is_none());
    assert_eq!(rig.core.deadline(), Some(rig.now + SECOND));
    rig.now += SECOND;
    assert_eq!(&*rig.report().pod.name, "a");
}

#[test]
fn a_pod_that_was_bound_counts_until_it_is_deleted() {
    let mut rig = Rig::new(&["n"]);
    rig.pod(&pod("a", 600, 0));
    let binding = rig.binding();
    rig.core.bound(&binding, rig.now);
    rig.now += Duration::from_secs(3600);
    assert!(rig.step().is_none());
    assert_eq!(rig.milli_cpu("n"), 600);
    rig.core.pod_deleted(&binding.pod, rig.now);
    assert_eq!(rig.milli_cpu("n"), 0);
}

#[test]
fn what_happens_wakes_only_whom_it_can_help() {
    let mut rig = Rig::new(&[]);
    rig.pod(&pod("a", 600, 0));
    assert_eq!(rig.report().message, "no nodes available to schedule pods");
    rig.node("n", json!({"unschedulable": true}));
    assert!(rig.report().message.starts_with("0/1 nodes are available: 1 node(s) were unschedulable."));
    rig.node("n", json!({"unschedulable": true, "taints": [{"key": "k", "effect": "NoSchedule"}]}));
    assert!(rig.step().is_none());
    rig.node("n", json!({}));
    assert_eq!(&*rig.binding().node, "n");
}

#[test]
fn preemption_evicts_promises_and_then_binds() {
    let mut rig = Rig::new(&["n"]);
    let low = on(&pod("low", 800, 1), "n");
    rig.pod(&low);
    let high = pod("high", 800, 9);
    rig.pod(&high);
    let report = rig.report();
    assert_eq!(report.nomination, Nomination::Set("n".into()));
    assert_eq!(report.victims.iter().map(|v| &*v.name).collect::<Vec<_>>(), ["low"]);
    // The room is promised: nobody of lower priority slips in between.
    rig.pod(&pod("sneaky", 800, 5));
    rig.core.pod_deleted(&low, rig.now);
    assert_eq!(&*rig.report().pod.name, "sneaky");
    let binding = rig.binding();
    assert_eq!(&*binding.pod.name, "high");
}

#[test]
fn a_nomination_is_cleared_when_the_last_node_is_deleted() {
    let mut rig = Rig::new(&["n"]);
    let low = on(&pod("low", 800, 1), "n");
    rig.pod(&low);
    rig.pod(&pod("high", 800, 9));
    assert_eq!(rig.report().nomination, Nomination::Set("n".into()));
    rig.core.node_deleted("n", rig.now);
    rig.core.pod_deleted(&low, rig.now);
    rig.now += 2 * SECOND;
    assert_eq!(rig.report().nomination, Nomination::Clear);
}

#[test]
fn a_higher_promise_takes_over_a_lower_one() {
    let mut rig = Rig::new(&["n"]);
    rig.pod(&on(&pod("victim", 800, 1), "n"));
    rig.pod(&pod("mid", 800, 5));
    assert_eq!(rig.report().victims.len(), 1);
    rig.pod(&pod("top", 800, 9));
    let report = rig.report();
    assert_eq!(report.demoted.iter().map(|p| &*p.name).collect::<Vec<_>>(), ["mid"]);
}

#[test]
fn room_that_was_kept_for_a_demoted_pod_goes_to_others() {
    let mut rig = Rig::new(&["n"]);
    rig.pod(&on(&pod("victim", 600, 1), "n"));
    let mid = pod("mid", 900, 5);
    rig.pod(&Arc::new(PodInfo { nominated_node: "n".into(), ..(*mid).clone() }));
    rig.report();
    rig.pod(&pod("small", 300, 3));
    assert!(rig.report().victims.is_empty());
    rig.pod(&pod("top", 500, 9));
    assert_eq!(rig.report().demoted.len(), 1);
    rig.pod(&mid);
    assert_eq!(rig.core.queue.place("small"), Some(Place::Backoff));
}

#[test]
fn pods_of_others_and_finished_pods_are_left_alone() {
    let mut rig = Rig::new(&["n"]);
    let foreign = PodInfo { scheduler_name: "other".into(), ..(*pod("a", 1, 0)).clone() };
    rig.pod(&Arc::new(foreign));
    let leaving = PodInfo { terminating: true, ..(*pod("b", 1, 0)).clone() };
    rig.pod(&Arc::new(leaving));
    assert!(rig.step().is_none());
    let running = on(&pod("c", 500, 0), "n");
    rig.pod(&running);
    assert_eq!(rig.milli_cpu("n"), 500);
    rig.pod(&Arc::new(PodInfo { finished: true, ..(*running).clone() }));
    assert_eq!(rig.milli_cpu("n"), 0);
}

#[test]
fn a_pod_deleted_while_being_bound_leaves_nothing_behind() {
    let mut rig = Rig::new(&["n"]);
    let a = pod("a", 600, 0);
    rig.pod(&a);
    let binding = rig.binding();
    rig.core.pod_deleted(&a, rig.now);
    rig.core.not_bound(&binding, true, rig.now);
    assert_eq!((rig.milli_cpu("n"), rig.core.deadline()), (0, None));
    assert_eq!(rig.core.cache_sizes(), (1, 0, 0));
}

#[test]
fn the_same_seed_makes_the_same_choices() {
    let run = || {
        let mut rig = Rig::new(&["a", "b", "c"]);
        let names = ["1", "2", "3", "4", "5", "6"];
        names.iter().for_each(|name| rig.pod(&pod(name, 100, 0)));
        names.map(|_| rig.binding().node.to_string())
    };
    assert_eq!(run(), run());
}

/// A pod for two fifths of a node, with a claim that has this status.
fn claiming(rig: &mut Rig, name: &str, status: Value) -> Arc<PodInfo> {
    let claim = json!({"metadata": {"namespace": "default", "name": "c", "uid": "c"}, "spec": {}, "status": status});
    let claim = Arc::new(serde_json::from_value(claim).expect("a claim"));
    rig.core.device_claim_changed(&("default".into(), "c".into()), Some(claim), rig.now);
    let spec = json!({"resourceClaims": [{"name": "c", "resourceClaimName": "c"}],
        "containers": [{"name": "c", "resources": {"requests": {"cpu": "400m"}}}]});
    let pod = json!({"metadata": {"namespace": "default", "name": name, "uid": name}, "spec": spec});
    let pod = Arc::new(PodInfo::new(&serde_json::from_value(pod).expect("a pod")));
    rig.pod(&pod);
    pod
}

#[test]
fn a_pod_is_not_tried_while_its_claim_is_being_released() {
    let mut rig = Rig::new(&["a"]);
    claiming(&mut rig, "p", json!({"allocation": {"nodeSelector": {"nodeSelectorTerms": []}}}));
    assert!(rig.report().release.is_some());
    rig.node("b", json!({}));
    assert!(rig.step().is_none());
}

#[test]
fn pods_that_share_a_claim_write_it_in_turn_and_room_that_was_kept_comes_free() {
    let mut rig = Rig::new(&["a"]);
    let pods = ["p", "q", "r"].map(|name| claiming(&mut rig, name, json!({"allocation": {}})));
    let steps = [rig.step(), rig.step()].map(|effect| match effect {
        Some(Effect::Claim(mut claiming)) => claiming.steps.remove(0),
        other => panic!("expected steps: {other:?}"),
    });
    assert!(matches!(steps, [Step::Reserve(_), Step::Await(_)]), "{steps:?}");
    assert!(rig.report().message.contains("Insufficient cpu"));
    rig.core.pod_deleted(&pods[1], rig.now);
    assert!(matches!(rig.step(), Some(Effect::Claim(claiming)) if claiming.pod.uid == pods[2].uid));
}

#[test]
fn pods_that_are_with_extenders_together_still_spread() {
    let mut rig = Rig::new(&["a", "b", "c"]);
    rig.core.extenders = vec![crate::extender::ExtenderConfig::default()];
    ["1", "2", "3", "4"].iter().for_each(|name| rig.pod(&pod(name, 300, 0)));
    let asked = [(); 4].map(|()| match rig.step() {
        Some(Effect::FilterNodes(asked)) => asked,
        other => panic!("expected a consultation: {other:?}"),
    });
    let [taken @ .., refused] = asked;
    for asked in taken {
        let all = Choice::Nodes(asked.candidates.iter().map(|node| (node.clone(), 0)).collect());
        rig.core.chosen(asked, all, rig.now);
    }
    assert_eq!(["a", "b", "c"].map(|node| rig.milli_cpu(node)), [300; 3]);
    rig.core.chosen(refused, Choice::Unfit([].into()), rig.now);
    assert!(rig.step().is_some(), "the cluster has changed while they were asked");
}

#[test]
fn a_victim_that_lives_on_is_evicted_again() {
    let mut rig = Rig::new(&["n"]);
    rig.pod(&on(&pod("low", 800, 1), "n"));
    rig.pod(&pod("high", 800, 9));
    let report = rig.report();
    rig.core.back_off(&report.pod, rig.now);
    assert!(rig.step().is_none());
    rig.now += 2 * SECOND;
    assert_eq!(rig.report().victims.len(), 1);
}

#[test]
fn a_pod_whose_devices_cannot_be_written_gives_its_room_back() {
    let mut rig = Rig::new(&["a"]);
    claiming(&mut rig, "p", json!({"allocation": {}}));
    let Some(Effect::Claim(claiming)) = rig.step() else { panic!("expected steps") };
    assert_eq!(rig.milli_cpu("a"), 400);
    rig.core.claimed(&claiming, vec![ClaimWriteResult { claim: None, error: Some("denied".into()) }], rig.now);
    assert_eq!(rig.milli_cpu("a"), 0);
}

#[test]
fn a_pod_that_is_told_to_go_while_it_is_being_bound_is_not_tried_again() {
    let mut rig = Rig::new(&["n"]);
    rig.pod(&pod("a", 600, 0));
    let binding = rig.binding();
    rig.pod(&Arc::new(PodInfo { terminating: true, ..(*binding.pod).clone() }));
    rig.core.not_bound(&binding, false, rig.now);
    assert_eq!((rig.milli_cpu("n"), rig.core.deadline()), (0, None));
}

#[test]
fn room_is_made_elsewhere_when_extenders_refuse_the_free_nodes() {
    let mut rig = Rig::new(&["free", "full"]);
    rig.core.extenders = vec![crate::extender::ExtenderConfig::default()];
    rig.pod(&on(&pod("small", 100, 0), "free"));
    rig.pod(&on(&pod("low", 800, 1), "full"));
    rig.pod(&pod("high", 800, 9));
    let Some(Effect::FilterNodes(asked)) = rig.step() else { panic!("extenders are asked") };
    let no = Choice::Unfit([("free".into(), scheduling::Rejection::unschedulable("no"))].into());
    let Some(Effect::Report(report)) = rig.core.chosen(asked, no, rig.now) else { panic!("it has no node yet") };
    assert_eq!(Vec::from_iter(report.victims.iter().map(|victim| &*victim.name)), ["low"]);
}

#[test]
fn of_all_victims_only_its_own_last_wakes_a_preemptor() {
    let mut rig = Rig::new(&["a", "b"]);
    for (name, node) in [("1", "a"), ("2", "a"), ("3", "b"), ("4", "b")] {
        rig.pod(&on(&pod(name, 500, 0), node));
    }
    ["x", "y"].iter().for_each(|name| rig.pod(&pod(name, 900, 9)));
    for report in [rig.report(), rig.report()] {
        for victim in &report.victims {
            assert!(rig.step().is_none());
            rig.pod(&Arc::new(PodInfo { terminating: true, preempted: true, ..(**victim).clone() }));
            rig.core.pod_deleted(victim, rig.now);
        }
        assert_eq!(rig.binding().pod.uid, report.pod.uid);
    }
}

#[test]
fn a_pod_that_could_evict_but_for_its_claim_is_woken_by_that() {
    let mut rig = Rig::new(&["a"]);
    let class = json!({"provisioner": api::volumes::NO_PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer"});
    rig.core.snapshot.storage.classes.insert("late".into(), Arc::new(serde_json::from_value(class).expect("a class")));
    let claim = |rig: &mut Rig, claim: Value| {
        let claim = Arc::new(serde_json::from_value(claim).expect("a claim"));
        rig.core.claim_changed(("default".into(), "data".into()), Some(claim), rig.now);
    };
    claim(&mut rig, json!({"spec": {"storageClassName": "late"}}));
    rig.pod(&Arc::new(PodInfo { node_name: "a".into(), ..(*pod("low", 600, 0)).clone() }));
    rig.pod(&Arc::new(PodInfo { claims: ["data".into()].into(), ..(*pod("high", 600, 10)).clone() }));
    assert!(matches!(rig.step(), Some(Effect::Report(report)) if report.victims.is_empty()));
    rig.core.snapshot.storage.volumes.insert("v".into(), Arc::default());
    claim(&mut rig, json!({"metadata": {"annotations": {api::volumes::BOUND: "yes"}}, "spec": {"volumeName": "v"}}));
    rig.now += 2 * SECOND;
    assert!(matches!(rig.step(), Some(Effect::Report(report)) if report.victims.len() == 1));
}

#[test]
fn a_cel_runtime_error_is_a_scheduler_error() {
    let mut rig = Rig::new(&["good", "bad"]);
    let class = json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "x.io/gpu",
        "selectors": [{"cel": {"expression": "device.attributes['d.io'].good"}}]}});
    rig.core.device_class_changed("gpu", Some(&serde_json::from_value(class).expect("a class")), rig.now);
    for node in ["good", "bad"] {
        let slice = json!({"spec": {"driver": "d.io", "nodeName": node,
            "pool": {"name": node, "generation": 1, "resourceSliceCount": 1},
            "devices": [{"name": "x", "attributes": {node: {"bool": true}}}]}});
        rig.core.snapshot.devices.set_slice(None, Some(&Arc::new(serde_json::from_value(slice).expect("a slice"))));
    }
    let pod = json!({"metadata": {"name": "p", "namespace": "default", "uid": "p"},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"x.io/gpu": "1"}}}]}});
    rig.pod(&Arc::new(PodInfo::new(&serde_json::from_value(pod).expect("a pod"))));
    let report = rig.report();
    let why = "class gpu: selector #0: CEL runtime error: no such key: good";
    assert_eq!(report.message, format!("running \"DynamicResources\" filter plugin: {why}"));
    assert_eq!((report.reason, rig.core.waiting(Place::Backoff)), ("SchedulerError", 1));
    assert!(rig.step().is_none(), "the pod waits for its back-off");
}

#[test]
fn a_pod_level_resize_frees_resources_once_it_is_actuated() {
    let resized = |wanted: &str, actual: &str| {
        let pod = json!({"metadata": {"name": "big", "namespace": "default", "uid": "big"},
            "spec": {"nodeName": "n", "containers": [{"name": "c"}], "resources": {"requests": {"cpu": wanted}}},
            "status": {"allocatedResources": {"cpu": wanted}, "resources": {"requests": {"cpu": actual}}}});
        Arc::new(PodInfo::new(&serde_json::from_value(pod).expect("a pod")))
    };
    let mut rig = Rig::new(&["n"]);
    rig.pod(&resized("800m", "200m"));
    rig.pod(&pod("waiting", 500, 0));
    assert!(rig.report().message.contains("Insufficient cpu"));
    rig.pod(&resized("200m", "800m"));
    assert!(rig.step().is_none());
    rig.pod(&resized("200m", "200m"));
    assert_eq!(&*rig.binding().pod.name, "waiting");
}
