use scheduling::post_filter::Nomination;

use super::*;
use crate::extender::nodes::FilterRequest;
use crate::extender::victims::Victims;

pub(super) fn fixture(nodes: &[&str], min_count: usize) -> Fixture {
    let mut fixture = Fixture::new(nodes);
    fixture.core.groups = Some(Groups::new(true));
    let group = json!({"metadata": {"namespace": "default", "name": "g"}, "spec": {"schedulingPolicy": {"gang": {"minCount": min_count}}}});
    let group = Arc::new(serde_json::from_value(group).expect("a group"));
    fixture.core.group_changed(("default".into(), "g".into()), Some(group), fixture.now);
    fixture
}

pub(super) fn member(name: &str, milli_cpu: i64) -> Arc<PodInfo> {
    Arc::new(PodInfo { group: Some("g".into()), ..(*pod(name, milli_cpu, 10)).clone() })
}

/// Runs a group's scheduling cycle, and returns its bindings and failure reports.
fn grouping(fixture: &mut Fixture) -> (Vec<Binding>, Vec<Report>) {
    let Some(Effect::Group(grouping)) = fixture.step() else { panic!("expected a group's turn") };
    let (mut bindings, mut reports) = (Vec::new(), Vec::new());
    for effect in grouping.effects {
        match effect {
            Effect::Bind(binding) => bindings.push(binding),
            Effect::Report(report) => reports.push(report),
            other => panic!("unexpected: {other:?}"),
        }
    }
    assert_eq!(grouping.failure.is_none(), reports.is_empty());
    (bindings, reports)
}

#[test]
fn members_wait_for_their_group_and_for_each_other() {
    let mut fixture = fixture(&["a", "b"], 2);
    fixture.pod(&Arc::new(PodInfo { group: Some("missing".into()), ..(*pod("stray", 0, 0)).clone() }));
    fixture.pod(&member("first", 600));
    assert!(fixture.step().is_none());
    fixture.pod(&member("second", 600));
    assert_eq!(grouping(&mut fixture).0.len(), 2);
    assert_eq!((fixture.milli_cpu("a"), fixture.milli_cpu("b"), fixture.core.queue.count(State::Gated)), (600, 600, 1));
    fixture.pod(&member("third", 100));
    fixture.binding();
}

#[test]
fn none_is_bound_and_nothing_is_held_until_all_fit() {
    let mut fixture = fixture(&["a", "b"], 3);
    ["x", "y", "z"].iter().for_each(|name| fixture.pod(&member(name, 600)));
    let (bindings, reports) = grouping(&mut fixture);
    assert_eq!((bindings.len(), &*reports[0].message), (0, "pod group is unschedulable"));
    assert!(reports[2].message.starts_with("0/2 nodes are available: 2 Insufficient cpu."), "{reports:?}");
    assert_eq!((fixture.milli_cpu("a"), fixture.milli_cpu("b"), fixture.core.snapshot.nomination("x")), (0, 0, None));
    assert!(fixture.step().is_none());
    fixture.node("c", json!({}));
    assert_eq!(grouping(&mut fixture).0.len(), 3);
}

#[test]
fn a_group_is_refused_while_a_member_names_another_scheduler() {
    let mut fixture = fixture(&["a"], 2);
    let foreign = Arc::new(PodInfo { scheduler_name: "other".into(), ..(*member("z", 0)).clone() });
    [&member("x", 0), &member("y", 0), &foreign].into_iter().for_each(|pod| fixture.pod(pod));
    for _ in 0..2 {
        assert!(grouping(&mut fixture).1[0].message.ends_with("different schedulers in spec.schedulerName"));
    }
    assert!(fixture.step().is_none());
    fixture.core.pod_deleted(&foreign, fixture.now);
    assert_eq!(grouping(&mut fixture).0.len(), 2);
}

#[test]
fn those_beyond_the_count_do_not_hold_the_others_up() {
    let mut fixture = fixture(&["a", "b"], 2);
    ["x", "y", "z"].iter().for_each(|name| fixture.pod(&member(name, 600)));
    assert_eq!(grouping(&mut fixture).0.len(), 2);
    assert_eq!(&*fixture.report().pod.name, "z");
}

#[test]
fn pods_are_evicted_only_if_the_gang_then_fits() {
    let mut fixture = fixture(&["a", "b"], 2);
    let (low, high) = (on(&pod("low", 900, 0), "a"), on(&pod("high", 900, 99), "b"));
    [&low, &high, &member("x", 600), &member("y", 600)].into_iter().for_each(|pod| fixture.pod(pod));
    let (_, reports) = grouping(&mut fixture);
    assert!(reports.iter().all(|report| report.victims.is_empty() && report.nomination == Nomination::Clear));
    fixture.core.pod_deleted(&high, fixture.now);
    let (bindings, reports) = grouping(&mut fixture);
    let victims: Vec<&str> = reports.iter().flat_map(|report| &report.victims).map(|pod| &*pod.name).collect();
    assert_eq!((bindings.len(), victims, fixture.milli_cpu("a")), (0, vec!["low"], 900));
    fixture.pod(&pod("latecomer", 600, 0));
    fixture.report();
    fixture.now += 10 * SECOND;
    fixture.core.pod_deleted(&low, fixture.now);
    assert_eq!(grouping(&mut fixture).0.len(), 2);
}

#[test]
fn a_member_whose_binding_failed_completes_the_gang_later() {
    let mut fixture = fixture(&["a", "b"], 2);
    ["x", "y"].iter().for_each(|name| fixture.pod(&member(name, 600)));
    let (bindings, _) = grouping(&mut fixture);
    fixture.core.binding_succeeded(&bindings[0], fixture.now);
    fixture.core.binding_failed(&bindings[1], false, fixture.now);
    fixture.now += 2 * SECOND;
    assert_eq!(grouping(&mut fixture).0[0].pod.name, bindings[1].pod.name);
}

#[test]
fn nobody_is_bound_before_the_others_have_their_volumes() {
    let mut fixture = fixture(&["a", "b"], 2);
    let claim = |fixture: &mut Fixture, claim: Value| {
        let claim = Arc::new(serde_json::from_value(claim).expect("a claim"));
        fixture.core.claim_changed(("default".into(), "data".into()), Some(claim), fixture.now);
    };
    let storage = &mut fixture.core.snapshot.storage;
    let class = json!({"provisioner": "p", "volumeBindingMode": "WaitForFirstConsumer"});
    storage.classes.insert("late".into(), Arc::new(serde_json::from_value(class).expect("a class")));
    storage.volumes.insert("v".into(), Arc::default());
    claim(&mut fixture, json!({"spec": {"storageClassName": "late"}}));
    fixture.pod(&member("x", 600));
    fixture.pod(&Arc::new(PodInfo { claims: ["data".into()].into(), ..(*member("y", 600)).clone() }));
    let first = fixture.step();
    assert!(
        matches!(&first, Some(Effect::Group(of)) if matches!(of.effects[..], [Effect::BindVolumes(_)])),
        "{first:?}"
    );
    assert!(fixture.step().is_none() && fixture.milli_cpu("a") + fixture.milli_cpu("b") == 1200);
    claim(
        &mut fixture,
        json!({"metadata": {"annotations": {api::volumes::BOUND: "yes"}}, "spec": {"volumeName": "v"}}),
    );
    assert_eq!(grouping(&mut fixture).0.len(), 2);
}

#[test]
fn two_members_do_not_count_on_one_volume() {
    let mut fixture = fixture(&["a", "b"], 2);
    let class = json!({"provisioner": api::volumes::NO_PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer"});
    fixture
        .core
        .snapshot
        .storage
        .classes
        .insert("late".into(), Arc::new(serde_json::from_value(class).expect("a class")));
    let offer = |fixture: &mut Fixture, name: &str| {
        let spec = json!({"storageClassName": "late", "capacity": {"storage": "1Gi"}});
        let volume = json!({"metadata": {"name": name}, "spec": spec, "status": {"phase": "Available"}});
        let volume = Arc::new(serde_json::from_value(volume).expect("a volume"));
        fixture.core.volumes_changed(|storage| drop(storage.volumes.insert(name.into(), volume)), fixture.now);
    };
    offer(&mut fixture, "v");
    for name in ["x", "y"] {
        let spec = json!({"storageClassName": "late", "resources": {"requests": {"storage": "1Gi"}}});
        let claim = json!({"metadata": {"namespace": "default", "name": name, "uid": name}, "spec": spec});
        let claim = Arc::new(serde_json::from_value(claim).expect("a claim"));
        fixture.core.claim_changed(("default".into(), name.into()), Some(claim), fixture.now);
        fixture.pod(&Arc::new(PodInfo { claims: [name.into()].into(), ..(*member(name, 100)).clone() }));
    }
    assert_eq!(grouping(&mut fixture).1.len(), 2);
    assert!(api::volumes::claim_ref(&fixture.core.snapshot.storage.volumes["v"]).is_none());
    offer(&mut fixture, "w");
    let Some(Effect::Group(turn)) = fixture.step() else { panic!("expected a group's turn") };
    assert!(matches!(turn.effects[..], [Effect::BindVolumes(_), Effect::BindVolumes(_)]), "{turn:?}");
}

#[test]
fn a_gang_that_loses_its_quorum_keeps_nothing() {
    let mut fixture = fixture(&["a"], 2);
    let class = json!({"provisioner": "p", "volumeBindingMode": "WaitForFirstConsumer"});
    fixture
        .core
        .snapshot
        .storage
        .classes
        .insert("late".into(), Arc::new(serde_json::from_value(class).expect("a class")));
    let claim = serde_json::from_value(json!({"spec": {"storageClassName": "late"}})).expect("a claim");
    fixture.core.claim_changed(("default".into(), "data".into()), Some(Arc::new(claim)), fixture.now);
    let waiting = Arc::new(PodInfo { claims: ["data".into()].into(), ..(*member("y", 300)).clone() });
    [&member("x", 300), &waiting].into_iter().for_each(|pod| fixture.pod(pod));
    fixture.step();
    assert_eq!(fixture.milli_cpu("a"), 600);
    fixture.core.pod_deleted(&waiting, fixture.now);
    assert_eq!((fixture.milli_cpu("a"), fixture.core.snapshot.nomination("x")), (0, None));
}

#[test]
fn a_member_in_backoff_is_not_scheduled_early() {
    let mut fixture = fixture(&["a", "b"], 2);
    ["x", "y"].iter().for_each(|name| fixture.pod(&member(name, 600)));
    let (bindings, _) = grouping(&mut fixture);
    bindings.iter().for_each(|binding| fixture.core.binding_failed(binding, false, fixture.now));
    fixture.pod(&member("z", 100));
    assert!(matches!(fixture.step(), Some(Effect::Group(turn)) if turn.effects.is_empty()));
    fixture.now += 2 * SECOND;
    assert_eq!(grouping(&mut fixture).0.len(), 3);
}

#[test]
fn nobody_is_bound_unless_extenders_take_enough() {
    let only = |node: &str| FilterResponse::Nodes([(node.into(), 0)].into());
    let bound_after = |second: FilterResponse| {
        let mut fixture = fixture(&["a", "b", "c"], 2);
        fixture.core.extenders = vec![crate::extender::ExtenderConfig::default()];
        ["x", "y"].iter().for_each(|name| fixture.pod(&member(name, 100)));
        let Some(Effect::CallGroupExtenders(exchange)) = fixture.step() else { panic!("extenders are asked") };
        fixture.core.handle_group_responses(exchange, vec![only("c"), second], Vec::new(), fixture.now);
        (
            String::from_iter(grouping(&mut fixture).0.iter().map(|binding| &*binding.node)),
            fixture.core.queue.count(State::Backoff),
        )
    };
    assert_eq!(bound_after(only("c")), ("cc".into(), 0));
    assert_eq!(bound_after(FilterResponse::Unfit([].into())), (String::new(), 0));
    assert_eq!(bound_after(FilterResponse::Failed("down".into())), (String::new(), 1));
}

#[test]
fn nominations_of_an_earlier_scheduler_are_kept() {
    let mut fixture = fixture(&["a", "b"], 2);
    for (name, node) in [("x", "a"), ("y", "b")] {
        fixture.pod(&Arc::new(PodInfo { nominated_node: node.into(), ..(*member(name, 600)).clone() }));
    }
    assert_eq!(["x", "y"].map(|uid| fixture.core.snapshot.nomination(uid)), [Some("a"), Some("b")]);
}

#[test]
fn extenders_are_shown_the_node_that_another_member_has_left_free() {
    for wanted in [["a", "b"], ["b", "a"]] {
        let mut fixture = fixture(&["a", "b"], 2);
        fixture.core.extenders = vec![crate::extender::ExtenderConfig::default()];
        ["x", "y"].iter().for_each(|name| fixture.pod(&member(name, 600)));
        let pin = |request: &FilterRequest| {
            let own =
                request.candidates.iter().filter(|node| ***node == *wanted[usize::from(&*request.pod.name == "y")]);
            FilterResponse::Nodes(own.map(|node| (node.clone(), 0)).collect())
        };
        while let Some(Effect::CallGroupExtenders(exchange)) = fixture.step() {
            let choices = exchange.filter_requests.iter().map(pin).collect();
            fixture.core.handle_group_responses(exchange, choices, Vec::new(), fixture.now);
        }
        assert_eq!(wanted.map(|node| fixture.milli_cpu(node)), [600; 2]);
    }
}

#[test]
fn an_extender_may_spare_the_victims_of_a_gang() {
    for granted in [Victims::new(), [("a".into(), (vec!["low".into()], 0))].into()] {
        let mut fixture = fixture(&["a"], 1);
        fixture.core.extenders = vec![serde_json::from_value(json!({"preemptVerb": "preempt"})).expect("an extender")];
        [on(&pod("low", 900, 0), "a"), member("x", 600)].iter().for_each(|pod| fixture.pod(pod));
        let Some(Effect::CallGroupExtenders(exchange)) = fixture.step() else { panic!("extenders are asked") };
        fixture.core.handle_group_responses(exchange, Vec::new(), vec![Ok(granted.clone())], fixture.now);
        assert_eq!(grouping(&mut fixture).1[0].victims.len(), granted.len());
    }
}

#[test]
fn a_gang_that_falls_below_its_count_names_no_nodes() {
    let mut fixture = fixture(&["a"], 2);
    fixture.pod(&Arc::new(PodInfo { nominated_node: "a".into(), ..(*member("x", 600)).clone() }));
    fixture.pod(&member("y", 600));
    grouping(&mut fixture);
    fixture.core.pod_deleted(&member("y", 600), fixture.now);
    let report = fixture.report();
    assert_eq!((&*report.pod.name, &report.nomination), ("x", &Nomination::Clear));
    assert!(fixture.step().is_none());
}

#[test]
fn a_member_may_need_one_that_comes_after_it() {
    let mut fixture = fixture(&[], 2);
    let status = json!({"allocatable": {"cpu": "1", "memory": "1Gi", "pods": "10"}});
    let node = json!({"metadata": {"name": "a", "labels": {"zone": "z"}}, "status": status});
    fixture.core.node_changed(&NodeInfo::new(&serde_json::from_value(node).expect("a node")), fixture.now);
    let term = json!({"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "y"}}});
    let affinity = json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    let near = json!({"metadata": {"namespace": "default"}, "spec": {"containers": [], "affinity": affinity}});
    let pod_affinity = PodInfo::new(&serde_json::from_value(near).expect("a pod")).pod_affinity;
    fixture.pod(&Arc::new(PodInfo { pod_affinity, ..(*member("x", 100)).clone() }));
    fixture.pod(&Arc::new(PodInfo { labels: [("app", "y")].into(), ..(*member("y", 100)).clone() }));
    assert_eq!(grouping(&mut fixture).0.len(), 2);
}

#[test]
fn a_member_leaves_another_its_nomination_whatever_their_priorities() {
    for (milli_cpu, promised) in [(600, "b"), (400, "a")] {
        let mut fixture = fixture(if promised == "a" { &["a"][..] } else { &["a", "b"][..] }, 2);
        fixture.pod(&on(&pod("victim", 900, 15), "a"));
        fixture.pod(&Arc::new(PodInfo { priority: 20, ..(*member("x", milli_cpu)).clone() }));
        fixture.pod(&Arc::new(PodInfo { nominated_node: promised.into(), ..(*member("y", milli_cpu)).clone() }));
        assert!(grouping(&mut fixture).1.iter().all(|report| report.demoted.is_empty()));
        assert_eq!(["x", "y"].map(|uid| fixture.core.snapshot.nomination(uid)), [Some("a"), Some(promised)]);
    }
}

#[test]
fn members_that_share_a_claim_need_room_where_its_volume_will_be() {
    for (provisioner, mode, milli_cpu, fullest) in [
        ("p", "ReadWriteOnce", 600, 0),
        ("p", "ReadWriteOnce", 400, 800),
        ("p", "ReadWriteMany", 600, 600),
        (api::volumes::LOCAL, "ReadWriteMany", 600, 0),
    ] {
        let mut fixture = fixture(&["a", "b"], 2);
        let class = json!({"provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"});
        fixture
            .core
            .snapshot
            .storage
            .classes
            .insert("late".into(), Arc::new(serde_json::from_value(class).expect("a class")));
        let claim = json!({"spec": {"storageClassName": "late", "accessModes": [mode]}});
        let key = ("default".into(), "data".into());
        fixture.core.claim_changed(
            key.clone(),
            Some(Arc::new(serde_json::from_value(claim).expect("a claim"))),
            fixture.now,
        );
        for name in ["x", "y"] {
            fixture.pod(&Arc::new(PodInfo { claims: ["data".into()].into(), ..(*member(name, milli_cpu)).clone() }));
        }
        fixture.step();
        // Simulates the watch event for the selected node.
        fixture.core.claim_changed(key.clone(), fixture.core.snapshot.storage.claims.get(&key).cloned(), fixture.now);
        fixture.now += 2 * SECOND;
        fixture.step();
        assert_eq!(api::volumes::selected_node(&fixture.core.snapshot.storage.claims[&key]).is_some(), fullest > 0);
        assert_eq!(fixture.milli_cpu("a").max(fixture.milli_cpu("b")), fullest, "{provisioner} {mode} {milli_cpu}");
    }
}

#[test]
fn a_former_member_counts_with_its_original_gang_but_not_with_its_replacement() {
    for is_replaced in [true, false] {
        let mut fixture = fixture(&["a", "b"], 2);
        ["x", "y"].iter().for_each(|name| fixture.pod(&member(name, 600)));
        let (mut bindings, _) = grouping(&mut fixture);
        fixture.core.binding_succeeded(&bindings[0], fixture.now);
        fixture.pod(&member("z", if is_replaced { 600 } else { 2_000 }));
        fixture.core.pod_deleted(&bindings[0].pod, fixture.now);
        bindings.extend(grouping(&mut fixture).0);
        fixture.core.binding_succeeded(bindings.last().expect("somebody is seated"), fixture.now);
        assert_eq!(matches!(fixture.step(), Some(Effect::Scheduled(_))), !is_replaced);
    }
}

#[test]
fn the_group_status_is_written_at_quorum_and_retried() {
    let mut fixture = fixture(&["a", "b"], 2);
    ["x", "y"].iter().for_each(|name| fixture.pod(&member(name, 600)));
    for binding in grouping(&mut fixture).0 {
        assert!(fixture.step().is_none());
        fixture.core.binding_succeeded(&binding, fixture.now);
    }
    let Some(Effect::Scheduled(group)) = fixture.step() else { panic!("expected the group to be told") };
    fixture.core.group_status_failed(&group, fixture.now);
    assert!(fixture.step().is_none());
    fixture.now = fixture.core.next_wakeup().expect("it is tried again");
    assert!(matches!(fixture.step(), Some(Effect::Scheduled(_))) && fixture.step().is_none());
    // Simulates the state that a new leader finds.
    fixture.core.group_changed(("default".into(), "g".into()), Some(group), fixture.now);
    assert!(matches!(fixture.step(), Some(Effect::Scheduled(_))));
}

#[test]
fn nominations_are_kept_while_the_victims_terminate() {
    for priority in [20, 10] {
        let (mut fixture, victim) = (fixture(&["a"], 2), on(&pod("victim", 900, 15), "a"));
        fixture.pod(&victim);
        fixture.pod(&Arc::new(PodInfo { priority: 20, ..(*member("x", 400)).clone() }));
        fixture.pod(&Arc::new(PodInfo { priority, ..(*member("y", 400)).clone() }));
        grouping(&mut fixture);
        fixture.pod(&Arc::new(PodInfo { terminating: true, preempted: true, ..(*victim).clone() }));
        fixture.core.queue.force_retry("x", fixture.now);
        assert!(grouping(&mut fixture).1.iter().all(|report| report.victims.is_empty()));
        assert_eq!(["x", "y"].map(|uid| fixture.core.snapshot.nomination(uid)), [Some("a"); 2], "{priority}");
    }
}
