use super::*;

/// Nodes `a1` and `a2` in one zone and `b1` in another, and a class whose claims wait for their pod.
fn rig() -> Rig {
    let mut rig = Rig::new(&[]);
    for (name, cpu) in [("a1", "9"), ("a2", "9"), ("b1", "1")] {
        let status = json!({"allocatable": {"cpu": cpu, "memory": "1Gi", "pods": "10"}});
        let node = json!({"metadata": {"name": name, "labels": {"zone": &name[..1]}}, "status": status});
        rig.core.node_changed(&NodeInfo::new(&serde_json::from_value(node).expect("a node")), rig.now);
    }
    let class = json!({"provisioner": "p", "volumeBindingMode": "WaitForFirstConsumer"});
    rig.core.snapshot.storage.classes.insert("late".into(), Arc::new(serde_json::from_value(class).expect("a class")));
    rig
}

fn claim(rig: &mut Rig, name: &str, node: Option<&str>) {
    let annotations = node.map(|node| json!({api::volumes::SELECTED_NODE: node}));
    let claim = json!({"metadata": {"annotations": annotations}, "spec": {"storageClassName": "late"}});
    let claim = Arc::new(serde_json::from_value(claim).expect("a claim"));
    rig.core.claim_changed(("default".into(), name.into()), Some(claim), rig.now);
}

/// With a claim of its own, and spread over the zones.
fn replica(rig: &mut Rig, name: &str) -> Arc<PodInfo> {
    claim(rig, name, None);
    let spread = json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"a": "b"}}});
    let spec = json!({"topologySpreadConstraints": [spread], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}],
        "containers": [{"name": "c", "resources": {"requests": {"cpu": "500m"}}}]});
    let pod =
        json!({"metadata": {"namespace": "default", "name": name, "uid": name, "labels": {"a": "b"}}, "spec": spec});
    let pod = Arc::new(PodInfo::new(&serde_json::from_value(pod).expect("a pod")));
    rig.pod(&pod);
    pod
}

fn selected_node(rig: &mut Rig) -> Arc<str> {
    match rig.step() {
        Some(Effect::BindVolumes(selection)) => selection.node,
        other => panic!("expected a selection: {other:?}"),
    }
}

#[test]
fn pods_that_wait_for_their_volumes_count_in_their_zones() {
    let mut rig = rig();
    let pods = ["x", "y"].map(|name| replica(&mut rig, name));
    let (first, second) = (selected_node(&mut rig), selected_node(&mut rig));
    assert_eq!((&first[..1], &*second), ("a", "b1"));
    claim(&mut rig, "x", Some(&first));
    assert_eq!((selected_node(&mut rig), rig.milli_cpu(&first)), (first.clone(), 500), "it counts once");
    pods.iter().for_each(|pod| rig.core.pod_deleted(pod, rig.now));
    assert_eq!((rig.milli_cpu(&first), rig.milli_cpu("b1"), rig.core.snapshot.nomination("x")), (0, 0, None));
}

#[test]
fn a_node_that_the_provisioner_gives_back_is_chosen_anew() {
    let mut rig = rig();
    replica(&mut rig, "x");
    let first = selected_node(&mut rig);
    claim(&mut rig, "x", Some(&first));
    selected_node(&mut rig);
    rig.pod(&on(&pod("other", 8000, 0), &first));
    claim(&mut rig, "x", None);
    assert!(rig.report().message.ends_with("provisioning failed for PVC \"x\""));
    rig.now += 10 * SECOND;
    assert_ne!(selected_node(&mut rig), first);
}

#[test]
fn a_volume_that_does_not_come_is_told_of() {
    let mut rig = rig();
    replica(&mut rig, "x");
    let node = selected_node(&mut rig);
    rig.now += 300 * SECOND;
    selected_node(&mut rig);
    rig.now += 300 * SECOND;
    assert!(rig.report().message.ends_with("context deadline exceeded"));
    assert_eq!(rig.milli_cpu(&node), 0);
}

#[test]
fn a_short_bind_timeout_is_kept_to() {
    let mut rig = rig();
    let mut profile = Profile::default();
    profile.bind_timeout = 30 * SECOND;
    rig.core.profiles = Profiles::new(vec![profile]);
    replica(&mut rig, "x");
    selected_node(&mut rig);
    rig.now = rig.core.deadline().filter(|at| *at == rig.now + 30 * SECOND).expect("it is due then");
    assert!(rig.report().message.ends_with("context deadline exceeded"));
}

#[test]
fn a_zone_that_loses_its_last_node_holds_nobody_back() {
    let mut rig = rig();
    rig.pod(&on(&pod("filler", 1000, 0), "b1"));
    let _ = ["x", "y"].map(|name| replica(&mut rig, name));
    selected_node(&mut rig);
    rig.report();
    rig.core.node_deleted("b1", rig.now);
    selected_node(&mut rig);
}

#[test]
fn a_pod_whose_volume_is_being_made_is_not_decided_on_again() {
    let mut rig = rig();
    let pods = ["x", "y", "z"].map(|name| replica(&mut rig, name));
    let nodes = [(); 3].map(|()| selected_node(&mut rig));
    rig.core.pod_deleted(&pods[1], rig.now);
    rig.core.extenders = vec![crate::extender::ExtenderConfig::default()];
    claim(&mut rig, "x", Some(&nodes[0]));
    assert_eq!(
        (&nodes[2][..1], selected_node(&mut rig)),
        ("a", nodes[0].clone()),
        "though its zone has two, the other none"
    );
}

#[test]
fn a_pod_whose_claim_is_gone_or_cannot_be_written_lets_go() {
    let mut rig = rig();
    replica(&mut rig, "x");
    let Some(Effect::BindVolumes(selection)) = rig.step() else { panic!("expected a selection") };
    assert!(
        rig.core
            .volume_binding_failed(&selection, "denied", rig.now)
            .is_some_and(|report| report.message.ends_with("denied"))
    );
    assert!(rig.step().is_none() && rig.milli_cpu(&selection.node) == 0);
    rig.now += 10 * SECOND;
    let node = selected_node(&mut rig);
    rig.core.claim_changed(("default".into(), "x".into()), None, rig.now);
    rig.report();
    assert_eq!((rig.milli_cpu(&node), rig.core.snapshot.nomination("x")), (0, None));
}

#[test]
fn a_hold_ends_with_its_node() {
    let mut rig = rig();
    replica(&mut rig, "x");
    let node = selected_node(&mut rig);
    rig.core.node_deleted(&node, rig.now);
    rig.node(&node, json!({}));
    assert_eq!(rig.milli_cpu(&node), 0);
    assert!(matches!(rig.step(), Some(Effect::Report(_))), "its claim has been told a node that is in no zone now");
}

#[test]
fn pods_that_share_a_claim_follow_the_first() {
    let mut rig = rig();
    claim(&mut rig, "data", None);
    for name in ["x", "y"] {
        rig.pod(&Arc::new(PodInfo { claims: ["data".into()].into(), ..(*pod(name, 500, 0)).clone() }));
    }
    assert_eq!(selected_node(&mut rig), selected_node(&mut rig));
}

#[test]
fn a_profile_without_volume_binding_leaves_claims_alone() {
    let mut rig = rig();
    let mut config = scheduling::profile::ProfileConfig::default();
    config.multi_point.disabled = vec!["VolumeBinding".into()];
    rig.core.profiles = Profiles::new(vec![Profile::new(&config).expect("valid")]);
    replica(&mut rig, "x");
    rig.binding();
}
