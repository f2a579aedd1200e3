use super::*;

/// Nodes `a1` and `a2` in one zone and `b1` in another, and a WaitForFirstConsumer class.
fn fixture() -> Fixture {
    let mut fixture = Fixture::new(&[]);
    for (name, cpu) in [("a1", "9"), ("a2", "9"), ("b1", "1")] {
        let status = json!({"allocatable": {"cpu": cpu, "memory": "1Gi", "pods": "10"}});
        let node = json!({"metadata": {"name": name, "labels": {"zone": &name[..1]}}, "status": status});
        fixture.core.node_changed(&NodeInfo::new(&serde_json::from_value(node).expect("a node")), fixture.now);
    }
    let class = json!({"provisioner": "p", "volumeBindingMode": "WaitForFirstConsumer"});
    fixture
        .core
        .snapshot
        .storage
        .classes
        .insert("late".into(), Arc::new(serde_json::from_value(class).expect("a class")));
    fixture
}

fn claim(fixture: &mut Fixture, name: &str, node: Option<&str>) {
    let annotations = node.map(|node| json!({api::volumes::SELECTED_NODE: node}));
    let claim = json!({"metadata": {"annotations": annotations}, "spec": {"storageClassName": "late"}});
    let claim = Arc::new(serde_json::from_value(claim).expect("a claim"));
    fixture.core.claim_changed(("default".into(), name.into()), Some(claim), fixture.now);
}

/// Adds a pod with its own PVC and a zone spread constraint.
fn replica(fixture: &mut Fixture, name: &str) -> Arc<PodInfo> {
    claim(fixture, name, None);
    let spread = json!({"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": {"matchLabels": {"a": "b"}}});
    let spec = json!({"topologySpreadConstraints": [spread], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}],
        "containers": [{"name": "c", "resources": {"requests": {"cpu": "500m"}}}]});
    let pod =
        json!({"metadata": {"namespace": "default", "name": name, "uid": name, "labels": {"a": "b"}}, "spec": spec});
    let pod = Arc::new(PodInfo::new(&serde_json::from_value(pod).expect("a pod")));
    fixture.pod(&pod);
    pod
}

fn selected_node(fixture: &mut Fixture) -> Arc<str> {
    match fixture.step() {
        Some(Effect::BindVolumes(selection)) => selection.node,
        other => panic!("expected a selection: {other:?}"),
    }
}

#[test]
fn pods_that_wait_for_their_volumes_count_in_their_zones() {
    let mut fixture = fixture();
    let pods = ["x", "y"].map(|name| replica(&mut fixture, name));
    let (first, second) = (selected_node(&mut fixture), selected_node(&mut fixture));
    assert_eq!((&first[..1], &*second), ("a", "b1"));
    claim(&mut fixture, "x", Some(&first));
    assert_eq!((selected_node(&mut fixture), fixture.milli_cpu(&first)), (first.clone(), 500), "it counts once");
    pods.iter().for_each(|pod| fixture.core.pod_deleted(pod, fixture.now));
    assert_eq!(
        (fixture.milli_cpu(&first), fixture.milli_cpu("b1"), fixture.core.snapshot.nomination("x")),
        (0, 0, None)
    );
}

#[test]
fn a_pod_is_rescheduled_when_the_provisioner_rejects_its_node() {
    let mut fixture = fixture();
    replica(&mut fixture, "x");
    let first = selected_node(&mut fixture);
    claim(&mut fixture, "x", Some(&first));
    selected_node(&mut fixture);
    fixture.pod(&on(&pod("other", 8000, 0), &first));
    claim(&mut fixture, "x", None);
    assert!(fixture.report().message.ends_with("provisioning failed for PVC \"x\""));
    fixture.now += 10 * SECOND;
    assert_ne!(selected_node(&mut fixture), first);
}

#[test]
fn a_volume_that_is_not_provisioned_is_reported() {
    let mut fixture = fixture();
    replica(&mut fixture, "x");
    let node = selected_node(&mut fixture);
    fixture.now += 300 * SECOND;
    selected_node(&mut fixture);
    fixture.now += 300 * SECOND;
    assert!(fixture.report().message.ends_with("context deadline exceeded"));
    assert_eq!(fixture.milli_cpu(&node), 0);
}

#[test]
fn a_short_bind_timeout_is_kept_to() {
    let mut fixture = fixture();
    let mut profile = Profile::default();
    profile.bind_timeout = 30 * SECOND;
    fixture.core.profiles = Profiles::new(vec![profile]);
    replica(&mut fixture, "x");
    selected_node(&mut fixture);
    fixture.now = fixture.core.next_wakeup().filter(|at| *at == fixture.now + 30 * SECOND).expect("it is due then");
    assert!(fixture.report().message.ends_with("context deadline exceeded"));
}

#[test]
fn a_zone_that_loses_its_last_node_holds_nobody_back() {
    let mut fixture = fixture();
    fixture.pod(&on(&pod("filler", 1000, 0), "b1"));
    let _ = ["x", "y"].map(|name| replica(&mut fixture, name));
    selected_node(&mut fixture);
    fixture.report();
    fixture.core.node_deleted("b1", fixture.now);
    selected_node(&mut fixture);
}

#[test]
fn a_pod_keeps_its_node_while_its_volume_is_provisioned() {
    let mut fixture = fixture();
    let pods = ["x", "y", "z"].map(|name| replica(&mut fixture, name));
    let nodes = [(); 3].map(|()| selected_node(&mut fixture));
    fixture.core.pod_deleted(&pods[1], fixture.now);
    fixture.core.extenders = vec![crate::extender::ExtenderConfig::default()];
    claim(&mut fixture, "x", Some(&nodes[0]));
    assert_eq!(
        (&nodes[2][..1], selected_node(&mut fixture)),
        ("a", nodes[0].clone()),
        "though its zone has two, the other none"
    );
}

#[test]
fn a_missing_or_unwritable_pvc_releases_the_node() {
    let mut fixture = fixture();
    replica(&mut fixture, "x");
    let Some(Effect::BindVolumes(selection)) = fixture.step() else { panic!("expected a selection") };
    assert!(
        fixture
            .core
            .volume_binding_failed(&selection, "denied", fixture.now)
            .is_some_and(|report| report.message.ends_with("denied"))
    );
    assert!(fixture.step().is_none() && fixture.milli_cpu(&selection.node) == 0);
    fixture.now += 10 * SECOND;
    let node = selected_node(&mut fixture);
    fixture.core.claim_changed(("default".into(), "x".into()), None, fixture.now);
    fixture.report();
    assert_eq!((fixture.milli_cpu(&node), fixture.core.snapshot.nomination("x")), (0, None));
}

#[test]
fn a_reservation_ends_when_its_node_is_deleted() {
    let mut fixture = fixture();
    replica(&mut fixture, "x");
    let node = selected_node(&mut fixture);
    fixture.core.node_deleted(&node, fixture.now);
    fixture.node(&node, json!({}));
    assert_eq!(fixture.milli_cpu(&node), 0);
    assert!(matches!(fixture.step(), Some(Effect::Report(_))), "its claim has been told a node that is in no zone now");
}

#[test]
fn pods_that_share_a_claim_follow_the_first() {
    let mut fixture = fixture();
    claim(&mut fixture, "data", None);
    for name in ["x", "y"] {
        fixture.pod(&Arc::new(PodInfo { claims: ["data".into()].into(), ..(*pod(name, 500, 0)).clone() }));
    }
    assert_eq!(selected_node(&mut fixture), selected_node(&mut fixture));
}

#[test]
fn a_profile_without_volume_binding_leaves_claims_alone() {
    let mut fixture = fixture();
    let mut config = scheduling::profile::ProfileConfig::default();
    config.multi_point.disabled = vec!["VolumeBinding".into()];
    fixture.core.profiles = Profiles::new(vec![Profile::new(&config).expect("valid")]);
    replica(&mut fixture, "x");
    fixture.binding();
}
