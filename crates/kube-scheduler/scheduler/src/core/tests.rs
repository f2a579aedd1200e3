use std::sync::Arc;
use std::time::Duration;

use scheduling::devices::ClaimStep;
use scheduling::post_filter::Nomination;
use scheduling::{NodeInfo, PodInfo};
use serde_json::{Value, json};

use super::*;
use crate::devices::ClaimWriteResult;
use crate::extender::nodes::FilterResponse;
use crate::queue::State;
use crate::report::Report;
use crate::testing::{on, pod};

mod extension_points;
mod group_claims;
mod groups;
mod stalled_preemption;
mod volume_binding;

const SECOND: Duration = Duration::from_secs(1);

/// A core and a clock that only moves when told to.
struct Fixture {
    core: Core,
    now: Instant,
}

impl Fixture {
    fn new(nodes: &[&str]) -> Self {
        let metrics = Metrics::new(&daemon::metrics::Metrics::default());
        let core = Core::new(vec![Profile::default()], Backoff::default(), 1, metrics);
        let mut fixture = Fixture { core, now: Instant::now() };
        nodes.iter().for_each(|name| fixture.node(name, json!({})));
        fixture
    }

    fn node(&mut self, name: &str, spec: Value) {
        let status = json!({"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "10"}});
        let node = json!({"metadata": {"name": name}, "spec": spec, "status": status});
        self.core.node_changed(&NodeInfo::new(&serde_json::from_value(node).expect("a node")), self.now);
    }

    fn step(&mut self) -> Option<Effect> {
        self.core.run_next_cycle(self.now)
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
    let mut fixture = Fixture::new(&["a", "b"]);
    fixture.core.extenders = vec![crate::extender::ExtenderConfig::default()];
    let consult = |fixture: &mut Fixture, name: &str| {
        fixture.pod(&pod(name, 600, 0));
        match fixture.step() {
            Some(Effect::FilterNodes(request)) => request,
            other => panic!("expected a consultation: {other:?}"),
        }
    };
    let (first, second) = (consult(&mut fixture, "first"), consult(&mut fixture, "second"));
    assert_eq!((first.candidates.len(), second.candidates.len()), (2, 2));
    let effect = fixture.core.nodes_filtered(first, FilterResponse::Nodes([("a".into(), 0)].into()), fixture.now);
    assert!(matches!(&effect, Some(Effect::Bind(binding)) if &*binding.node == "a"), "{effect:?}");
    assert!(
        fixture.core.nodes_filtered(second, FilterResponse::Nodes([("a".into(), 0)].into()), fixture.now).is_none(),
        "it has no room any more"
    );
    assert_eq!(fixture.core.queue.count(State::Backoff), 1);
}

#[test]
fn extenders_are_asked_again_when_annotations_change() {
    let mut fixture = Fixture::new(&["n"]);
    fixture.core.extenders = vec![crate::extender::ExtenderConfig::default()];
    let refuse = |fixture: &mut Fixture| {
        let Some(Effect::FilterNodes(request)) = fixture.step() else { panic!("expected a consultation") };
        fixture.core.nodes_filtered(request, FilterResponse::Unfit(Default::default()), fixture.now);
        assert!(fixture.step().is_none());
    };
    fixture.pod(&pod("p", 100, 0));
    refuse(&mut fixture);
    let noted = NodeInfo { annotations: 1, ..NodeInfo::clone(fixture.core.snapshot.node("n").expect("it is there")) };
    fixture.core.node_changed(&noted, fixture.now);
    refuse(&mut fixture);
    fixture.pod(&Arc::new(PodInfo { annotations: 1, ..(*pod("p", 100, 0)).clone() }));
    refuse(&mut fixture);
    fixture.core.extenders.clear();
    fixture.pod(&pod("p", 100, 0));
    assert!(fixture.step().is_none(), "nobody else reads them");
}

#[test]
fn an_assumed_pod_counts_until_it_is_seen_bound() {
    let mut fixture = Fixture::new(&["n"]);
    let first = pod("first", 600, 0);
    fixture.pod(&first);
    let binding = fixture.binding();
    assert_eq!((&*binding.node, fixture.milli_cpu("n")), ("n", 600));
    fixture.core.binding_succeeded(&binding, fixture.now);
    fixture.pod(&on(&first, "n"));
    assert_eq!(fixture.milli_cpu("n"), 600);
    fixture.pod(&pod("second", 600, 0));
    assert_eq!(
        fixture.report().message,
        "0/1 nodes are available: 1 Insufficient cpu. \
         preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod."
    );
    assert!(fixture.step().is_none());
}

#[test]
fn a_failed_binding_releases_the_node_and_is_retried() {
    let mut fixture = Fixture::new(&["n"]);
    fixture.pod(&pod("a", 600, 0));
    let binding = fixture.binding();
    fixture.pod(&pod("b", 600, 0));
    fixture.report();
    fixture.core.binding_failed(&binding, false, fixture.now);
    assert_eq!(fixture.milli_cpu("n"), 0);
    // The resources that `a` released requeue `b`, while `a` backs off.
    assert_eq!(&*fixture.binding().pod.name, "b");
    assert!(fixture.step().is_none());
    assert_eq!(fixture.core.next_wakeup(), Some(fixture.now + SECOND));
    fixture.now += SECOND;
    assert_eq!(&*fixture.report().pod.name, "a");
}

#[test]
fn a_pod_that_was_bound_counts_until_it_is_deleted() {
    let mut fixture = Fixture::new(&["n"]);
    fixture.pod(&pod("a", 600, 0));
    let binding = fixture.binding();
    fixture.core.binding_succeeded(&binding, fixture.now);
    fixture.now += Duration::from_secs(3600);
    assert!(fixture.step().is_none());
    assert_eq!(fixture.milli_cpu("n"), 600);
    fixture.core.pod_deleted(&binding.pod, fixture.now);
    assert_eq!(fixture.milli_cpu("n"), 0);
}

#[test]
fn an_event_requeues_only_pods_that_it_can_help() {
    let mut fixture = Fixture::new(&[]);
    fixture.pod(&pod("a", 600, 0));
    assert_eq!(fixture.report().message, "no nodes available to schedule pods");
    fixture.node("n", json!({"unschedulable": true}));
    assert!(fixture.report().message.starts_with("0/1 nodes are available: 1 node(s) were unschedulable."));
    fixture.node("n", json!({"unschedulable": true, "taints": [{"key": "k", "effect": "NoSchedule"}]}));
    assert!(fixture.step().is_none());
    fixture.node("n", json!({}));
    assert_eq!(&*fixture.binding().node, "n");
}

#[test]
fn preemption_evicts_nominates_and_then_binds() {
    let mut fixture = Fixture::new(&["n"]);
    let low = on(&pod("low", 800, 1), "n");
    fixture.pod(&low);
    let high = pod("high", 800, 9);
    fixture.pod(&high);
    let report = fixture.report();
    assert_eq!(report.nomination, Nomination::Set("n".into()));
    assert_eq!(report.victims.iter().map(|v| &*v.name).collect::<Vec<_>>(), ["low"]);
    // The nomination keeps a pod of lower priority from taking the freed resources.
    fixture.pod(&pod("sneaky", 800, 5));
    fixture.core.pod_deleted(&low, fixture.now);
    assert_eq!(&*fixture.report().pod.name, "sneaky");
    let binding = fixture.binding();
    assert_eq!(&*binding.pod.name, "high");
}

#[test]
fn a_nomination_is_cleared_when_the_last_node_is_deleted() {
    let mut fixture = Fixture::new(&["n"]);
    let low = on(&pod("low", 800, 1), "n");
    fixture.pod(&low);
    fixture.pod(&pod("high", 800, 9));
    assert_eq!(fixture.report().nomination, Nomination::Set("n".into()));
    fixture.core.node_deleted("n", fixture.now);
    fixture.core.pod_deleted(&low, fixture.now);
    fixture.now += 2 * SECOND;
    assert_eq!(fixture.report().nomination, Nomination::Clear);
}

#[test]
fn a_higher_priority_nomination_replaces_a_lower_one() {
    let mut fixture = Fixture::new(&["n"]);
    fixture.pod(&on(&pod("victim", 800, 1), "n"));
    fixture.pod(&pod("mid", 800, 5));
    assert_eq!(fixture.report().victims.len(), 1);
    fixture.pod(&pod("top", 800, 9));
    let report = fixture.report();
    assert_eq!(report.demoted.iter().map(|p| &*p.name).collect::<Vec<_>>(), ["mid"]);
}

#[test]
fn room_that_was_kept_for_a_demoted_pod_goes_to_others() {
    let mut fixture = Fixture::new(&["n"]);
    fixture.pod(&on(&pod("victim", 600, 1), "n"));
    let mid = pod("mid", 900, 5);
    fixture.pod(&Arc::new(PodInfo { nominated_node: "n".into(), ..(*mid).clone() }));
    fixture.report();
    fixture.pod(&pod("small", 300, 3));
    assert!(fixture.report().victims.is_empty());
    fixture.pod(&pod("top", 500, 9));
    assert_eq!(fixture.report().demoted.len(), 1);
    fixture.pod(&mid);
    assert_eq!(fixture.core.queue.state("small"), Some(State::Backoff));
}

#[test]
fn pods_of_others_and_finished_pods_are_left_alone() {
    let mut fixture = Fixture::new(&["n"]);
    let foreign = PodInfo { scheduler_name: "other".into(), ..(*pod("a", 1, 0)).clone() };
    fixture.pod(&Arc::new(foreign));
    let leaving = PodInfo { terminating: true, ..(*pod("b", 1, 0)).clone() };
    fixture.pod(&Arc::new(leaving));
    assert!(fixture.step().is_none());
    let running = on(&pod("c", 500, 0), "n");
    fixture.pod(&running);
    assert_eq!(fixture.milli_cpu("n"), 500);
    fixture.pod(&Arc::new(PodInfo { finished: true, ..(*running).clone() }));
    assert_eq!(fixture.milli_cpu("n"), 0);
}

#[test]
fn a_pod_deleted_while_being_bound_leaves_nothing_behind() {
    let mut fixture = Fixture::new(&["n"]);
    let a = pod("a", 600, 0);
    fixture.pod(&a);
    let binding = fixture.binding();
    fixture.core.pod_deleted(&a, fixture.now);
    fixture.core.binding_failed(&binding, true, fixture.now);
    assert_eq!((fixture.milli_cpu("n"), fixture.core.next_wakeup()), (0, None));
    assert_eq!(fixture.core.cache_sizes(), (1, 0, 0));
}

#[test]
fn the_same_seed_makes_the_same_choices() {
    let run = || {
        let mut fixture = Fixture::new(&["a", "b", "c"]);
        let names = ["1", "2", "3", "4", "5", "6"];
        names.iter().for_each(|name| fixture.pod(&pod(name, 100, 0)));
        names.map(|_| fixture.binding().node.to_string())
    };
    assert_eq!(run(), run());
}

/// A pod for two fifths of a node, with a claim that has this status.
fn pod_with_claim(fixture: &mut Fixture, name: &str, status: Value) -> Arc<PodInfo> {
    let claim = json!({"metadata": {"namespace": "default", "name": "c", "uid": "c"}, "spec": {}, "status": status});
    let claim = Arc::new(serde_json::from_value(claim).expect("a claim"));
    fixture.core.device_claim_changed(&("default".into(), "c".into()), Some(claim), fixture.now);
    let spec = json!({"resourceClaims": [{"name": "c", "resourceClaimName": "c"}],
        "containers": [{"name": "c", "resources": {"requests": {"cpu": "400m"}}}]});
    let pod = json!({"metadata": {"namespace": "default", "name": name, "uid": name}, "spec": spec});
    let pod = Arc::new(PodInfo::new(&serde_json::from_value(pod).expect("a pod")));
    fixture.pod(&pod);
    pod
}

#[test]
fn a_pod_is_not_tried_while_its_claim_is_being_released() {
    let mut fixture = Fixture::new(&["a"]);
    pod_with_claim(&mut fixture, "p", json!({"allocation": {"nodeSelector": {"nodeSelectorTerms": []}}}));
    assert!(fixture.report().release.is_some());
    fixture.node("b", json!({}));
    assert!(fixture.step().is_none());
}

#[test]
fn pods_that_share_a_claim_write_it_in_turn_and_room_that_was_kept_comes_free() {
    let mut fixture = Fixture::new(&["a"]);
    let pods = ["p", "q", "r"].map(|name| pod_with_claim(&mut fixture, name, json!({"allocation": {}})));
    let steps = [fixture.step(), fixture.step()].map(|effect| match effect {
        Some(Effect::WriteClaims(mut writes)) => writes.steps.remove(0),
        other => panic!("expected steps: {other:?}"),
    });
    assert!(matches!(steps, [ClaimStep::Reserve(_), ClaimStep::Await(_)]), "{steps:?}");
    assert!(fixture.report().message.contains("Insufficient cpu"));
    fixture.core.pod_deleted(&pods[1], fixture.now);
    assert!(matches!(fixture.step(), Some(Effect::WriteClaims(writes)) if writes.pod.uid == pods[2].uid));
}

#[test]
fn pods_that_are_with_extenders_together_still_spread() {
    let mut fixture = Fixture::new(&["a", "b", "c"]);
    fixture.core.extenders = vec![crate::extender::ExtenderConfig::default()];
    ["1", "2", "3", "4"].iter().for_each(|name| fixture.pod(&pod(name, 300, 0)));
    let requests = [(); 4].map(|()| match fixture.step() {
        Some(Effect::FilterNodes(request)) => request,
        other => panic!("expected a consultation: {other:?}"),
    });
    let [accepted @ .., refused] = requests;
    for request in accepted {
        let all = FilterResponse::Nodes(request.candidates.iter().map(|node| (node.clone(), 0)).collect());
        fixture.core.nodes_filtered(request, all, fixture.now);
    }
    assert_eq!(["a", "b", "c"].map(|node| fixture.milli_cpu(node)), [300; 3]);
    fixture.core.nodes_filtered(refused, FilterResponse::Unfit([].into()), fixture.now);
    assert!(fixture.step().is_some(), "the cluster has changed while they were asked");
}

#[test]
fn a_victim_that_lives_on_is_evicted_again() {
    let mut fixture = Fixture::new(&["n"]);
    fixture.pod(&on(&pod("low", 800, 1), "n"));
    fixture.pod(&pod("high", 800, 9));
    let report = fixture.report();
    fixture.core.back_off(&report.pod, fixture.now);
    assert!(fixture.step().is_none());
    fixture.now += 2 * SECOND;
    assert_eq!(fixture.report().victims.len(), 1);
}

#[test]
fn a_pod_whose_devices_cannot_be_written_gives_its_room_back() {
    let mut fixture = Fixture::new(&["a"]);
    pod_with_claim(&mut fixture, "p", json!({"allocation": {}}));
    let Some(Effect::WriteClaims(writes)) = fixture.step() else { panic!("expected steps") };
    assert_eq!(fixture.milli_cpu("a"), 400);
    fixture.core.claims_written(
        &writes,
        vec![ClaimWriteResult { claim: None, error: Some("denied".into()) }],
        fixture.now,
    );
    assert_eq!(fixture.milli_cpu("a"), 0);
}

#[test]
fn a_pod_deleted_during_binding_is_not_retried() {
    let mut fixture = Fixture::new(&["n"]);
    fixture.pod(&pod("a", 600, 0));
    let binding = fixture.binding();
    fixture.pod(&Arc::new(PodInfo { terminating: true, ..(*binding.pod).clone() }));
    fixture.core.binding_failed(&binding, false, fixture.now);
    assert_eq!((fixture.milli_cpu("n"), fixture.core.next_wakeup()), (0, None));
}

#[test]
fn room_is_made_elsewhere_when_extenders_refuse_the_free_nodes() {
    let mut fixture = Fixture::new(&["free", "full"]);
    fixture.core.extenders = vec![crate::extender::ExtenderConfig::default()];
    fixture.pod(&on(&pod("small", 100, 0), "free"));
    fixture.pod(&on(&pod("low", 800, 1), "full"));
    fixture.pod(&pod("high", 800, 9));
    let Some(Effect::FilterNodes(request)) = fixture.step() else { panic!("extenders are asked") };
    let no = FilterResponse::Unfit([("free".into(), scheduling::Rejection::unschedulable("no"))].into());
    let Some(Effect::Report(report)) = fixture.core.nodes_filtered(request, no, fixture.now) else {
        panic!("it has no node yet")
    };
    assert_eq!(Vec::from_iter(report.victims.iter().map(|victim| &*victim.name)), ["low"]);
}

#[test]
fn of_all_victims_only_its_own_last_wakes_a_preemptor() {
    let mut fixture = Fixture::new(&["a", "b"]);
    for (name, node) in [("1", "a"), ("2", "a"), ("3", "b"), ("4", "b")] {
        fixture.pod(&on(&pod(name, 500, 0), node));
    }
    ["x", "y"].iter().for_each(|name| fixture.pod(&pod(name, 900, 9)));
    for report in [fixture.report(), fixture.report()] {
        for victim in &report.victims {
            assert!(fixture.step().is_none());
            fixture.pod(&Arc::new(PodInfo { terminating: true, preempted: true, ..(**victim).clone() }));
            fixture.core.pod_deleted(victim, fixture.now);
        }
        assert_eq!(fixture.binding().pod.uid, report.pod.uid);
    }
}

#[test]
fn a_pod_that_could_evict_but_for_its_claim_is_woken_by_that() {
    let mut fixture = Fixture::new(&["a"]);
    let class = json!({"provisioner": api::volumes::NO_PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer"});
    fixture
        .core
        .snapshot
        .storage
        .classes
        .insert("late".into(), Arc::new(serde_json::from_value(class).expect("a class")));
    let claim = |fixture: &mut Fixture, claim: Value| {
        let claim = Arc::new(serde_json::from_value(claim).expect("a claim"));
        fixture.core.claim_changed(("default".into(), "data".into()), Some(claim), fixture.now);
    };
    claim(&mut fixture, json!({"spec": {"storageClassName": "late"}}));
    fixture.pod(&Arc::new(PodInfo { node_name: "a".into(), ..(*pod("low", 600, 0)).clone() }));
    fixture.pod(&Arc::new(PodInfo { claims: ["data".into()].into(), ..(*pod("high", 600, 10)).clone() }));
    assert!(matches!(fixture.step(), Some(Effect::Report(report)) if report.victims.is_empty()));
    fixture.core.snapshot.storage.volumes.insert("v".into(), Arc::default());
    claim(
        &mut fixture,
        json!({"metadata": {"annotations": {api::volumes::BOUND: "yes"}}, "spec": {"volumeName": "v"}}),
    );
    fixture.now += 2 * SECOND;
    assert!(matches!(fixture.step(), Some(Effect::Report(report)) if report.victims.len() == 1));
}

#[test]
fn a_cel_runtime_error_is_a_scheduler_error() {
    let mut fixture = Fixture::new(&["good", "bad"]);
    let class = json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "x.io/gpu",
        "selectors": [{"cel": {"expression": "device.attributes['d.io'].good"}}]}});
    fixture.core.device_class_changed("gpu", Some(&serde_json::from_value(class).expect("a class")), fixture.now);
    for node in ["good", "bad"] {
        let slice = json!({"spec": {"driver": "d.io", "nodeName": node,
            "pool": {"name": node, "generation": 1, "resourceSliceCount": 1},
            "devices": [{"name": "x", "attributes": {node: {"bool": true}}}]}});
        fixture.core.snapshot.devices.set_slice(None, Some(&Arc::new(serde_json::from_value(slice).expect("a slice"))));
    }
    let pod = json!({"metadata": {"name": "p", "namespace": "default", "uid": "p"},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"x.io/gpu": "1"}}}]}});
    fixture.pod(&Arc::new(PodInfo::new(&serde_json::from_value(pod).expect("a pod"))));
    let report = fixture.report();
    let why = "class gpu: selector #0: CEL runtime error: no such key: good";
    assert_eq!(report.message, format!("running \"DynamicResources\" filter plugin: {why}"));
    assert_eq!((report.reason, fixture.core.queue.count(State::Backoff)), ("SchedulerError", 1));
    assert!(fixture.step().is_none(), "the pod waits for its back-off");
}

#[test]
fn a_pod_level_resize_frees_resources_once_it_is_actuated() {
    let resized = |wanted: &str, actual: &str| {
        let pod = json!({"metadata": {"name": "big", "namespace": "default", "uid": "big"},
            "spec": {"nodeName": "n", "containers": [{"name": "c"}], "resources": {"requests": {"cpu": wanted}}},
            "status": {"allocatedResources": {"cpu": wanted}, "resources": {"requests": {"cpu": actual}}}});
        Arc::new(PodInfo::new(&serde_json::from_value(pod).expect("a pod")))
    };
    let mut fixture = Fixture::new(&["n"]);
    fixture.pod(&resized("800m", "200m"));
    fixture.pod(&pod("waiting", 500, 0));
    assert!(fixture.report().message.contains("Insufficient cpu"));
    fixture.pod(&resized("200m", "800m"));
    assert!(fixture.step().is_none());
    fixture.pod(&resized("200m", "200m"));
    assert_eq!(&*fixture.binding().pod.name, "waiting");
}
