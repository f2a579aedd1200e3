use serde_json::{Value, json};

use super::*;
use crate::testing::{at, event_lines, object, writes};

/// (ordinal, phase, ready, revision)
type Given<'a> = (i32, &'a str, bool, &'a str);

fn check(spec: Value, pods: &[Given], expected: &[&str]) {
    assert_eq!(writes(&run(spec, pods, &[])), expected);
}

fn run(spec: Value, pods: &[Given], claims: &[Arc<PersistentVolumeClaim>]) -> Plan {
    let mut full = json!({
        "selector": {"matchLabels": {"app": "db"}}, "serviceName": "db",
        "template": {"metadata": {"labels": {"app": "db"}}, "spec": {"containers": []}},
    });
    full.as_object_mut().expect("an object").extend(spec.as_object().expect("an object").clone());
    let mut set: StatefulSet = object(json!({"metadata": {"name": "db", "namespace": "ns", "uid": "u"}, "spec": full}));
    let Some(revision::EnsuredRevision { revision, .. }) =
        revision::ensure(&set, &set.spec.template, &[], None, &|_| false)
    else {
        panic!("nothing collides")
    };
    set.status.get_or_insert_default().current_revision = Some(revision.name().to_owned());
    let pods: Vec<Arc<Pod>> = pods
        .iter()
        .map(|(ordinal, phase, ready, hash)| {
            let hash = if *hash == "new" { revision.name() } else { hash };
            let labels = json!({"app": "db", "controller-revision-hash": hash,
                "statefulset.kubernetes.io/pod-name": format!("db-{ordinal}")});
            crate::testing::pod(&format!("db-{ordinal}"), "u", labels, phase, *ready)
        })
        .collect();
    let observed =
        Observed { set: &set, pods: &pods, revisions: &[Arc::new(revision)], name_taken: &|_| false, claims };
    plan(Features::DEFAULT, &observed, &|class| class == "elastic", at(1000))
}

#[test]
fn ordered_steps() {
    check(json!({"replicas": 2}), &[], &["create pods/db-0"]);
    check(json!({"replicas": 2}), &[(0, "Running", false, "new")], &[]);
    check(json!({"replicas": 2}), &[(0, "Running", true, "new")], &["create pods/db-1"]);
    check(json!({"replicas": 2}), &[(0, "Failed", false, "new")], &["delete pods/db-0"]);
    let three = [(0, "Running", true, "new"), (1, "Running", true, "new"), (2, "Running", true, "new")];
    check(json!({"replicas": 1}), &three, &["delete pods/db-2"]);
    check(json!({"replicas": 2, "ordinals": {"start": 5}}), &[], &["create pods/db-5"]);
}

#[test]
fn parallel_steps() {
    let parallel = |replicas: i32| json!({"replicas": replicas, "podManagementPolicy": "Parallel"});
    check(parallel(2), &[], &["create pods/db-0", "create pods/db-1"]);
    let both = [(0, "Running", false, "new"), (1, "Running", true, "new")];
    check(parallel(0), &both, &["delete pods/db-1", "delete pods/db-0"]);
}

#[test]
fn updates_go_from_the_top_down_to_the_partition() {
    let old = [(0, "Running", true, "old"), (1, "Running", true, "old")];
    check(json!({"replicas": 2}), &old, &["delete pods/db-1"]);
    let half = [(0, "Running", true, "old"), (1, "Running", true, "new")];
    check(json!({"replicas": 2}), &half, &["delete pods/db-0"]);
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 1}});
    check(json!({"replicas": 2, "updateStrategy": strategy}), &half, &[]);
    check(json!({"replicas": 2, "updateStrategy": {"type": "OnDelete"}}), &old, &[]);
}

#[test]
fn ready_but_unavailable_pods_are_not_all_replaced_at_once() {
    let old = [(0, "Running", true, "old"), (1, "Running", true, "old")];
    check(json!({"replicas": 2, "podManagementPolicy": "Parallel", "minReadySeconds": 2000}), &old, &[]);
}

#[test]
fn claims_come_before_the_pod() {
    let claims = json!([{"metadata": {"name": "data"}, "spec": {}}]);
    let expected = ["create persistentvolumeclaims/data-db-0", "create pods/db-0"];
    check(json!({"replicas": 1, "volumeClaimTemplates": claims}), &[], &expected);
}

#[test]
fn pods_have_names_of_their_own() {
    let set: StatefulSet = object(json!({
        "metadata": {"name": "db", "namespace": "ns", "uid": "u"},
        "spec": {"selector": {}, "serviceName": "svc", "template": {"spec": {"containers": [], "volumes": [{"name": "e"}]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {}}]},
    }));
    let template = set.spec.clone().template;
    let pod = identity::pod(&set, &template, "db-abc", 3);
    let spec = pod.spec.clone().expect("stamped");
    assert_eq!((pod.name(), pod.label("apps.kubernetes.io/pod-index")), ("db-3", Some("3")));
    assert_eq!(pod.label("statefulset.kubernetes.io/pod-name"), Some("db-3"));
    assert_eq!((spec.hostname.as_deref(), spec.subdomain.as_deref()), (Some("db-3"), Some("svc")));
    let claim = spec.volumes.expect("two")[0].persistent_volume_claim.clone().expect("a claim");
    assert_eq!(claim.claim_name, "data-db-3");
}

#[test]
fn creations_emit_events() {
    let set: StatefulSet = object(json!({
        "metadata": {"name": "db", "namespace": "ns", "uid": "u"},
        "spec": {"selector": {"matchLabels": {"app": "db"}}, "serviceName": "db", "replicas": 1,
            "template": {"metadata": {"labels": {"app": "db"}}, "spec": {"containers": []}}},
    }));
    let observed = Observed { set: &set, pods: &[], revisions: &[], name_taken: &|_| false, claims: &[] };
    let expected = ["SuccessfulCreate: create Pod db-0 in StatefulSet db successful"];
    assert_eq!(event_lines(&plan(Features::DEFAULT, &observed, &|_| false, at(0))), expected);
}

#[test]
fn pvc_owners_follow_the_retention_policy() {
    // Checks the owner UID of ordinal 0's PVC before and after the sync, and the other writes.
    let check = |[deleted, scaled]: [&str; 2], replicas: i32, has_pod: bool, before: &str, expected: &[&str]| {
        let spec = json!({"replicas": replicas, "volumeClaimTemplates": [{"metadata": {"name": "d"}}],
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": deleted, "whenScaled": scaled}});
        let (kind, name) = if before == "u" { ("StatefulSet", "db") } else { ("Pod", "db-0") };
        let owner = json!({"apiVersion": "v1", "kind": kind, "name": name, "uid": before, "controller": true});
        let owners = Vec::from_iter((!before.is_empty()).then_some(owner));
        let claim = Arc::new(object(json!({"metadata": {"name": "d-db-0", "ownerReferences": owners}})));
        let pods = Vec::from_iter(has_pod.then_some((0, "Running", true, "new")));
        let told = |op: &Op| match &op.verb {
            crate::plan::Verb::Update { object, subresource: None } => {
                Some(format!("owner {}", object["metadata"]["ownerReferences"][0]["uid"].as_str().unwrap_or("none")))
            }
            crate::plan::Verb::Update { .. } => None,
            _ => Some(crate::testing::line(op)),
        };
        assert_eq!(Vec::from_iter(run(spec, &pods, &[claim]).ops.iter().filter_map(told)), expected);
    };
    check(["Delete", "Retain"], 1, true, "", &["owner u"]);
    check(["Delete", "Delete"], 1, true, "u", &[]);
    check(["Retain", "Retain"], 1, true, "u", &["owner none"]);
    check(["Retain", "Retain"], 0, false, "u", &["owner none"]);
    check(["Delete", "Retain"], 0, false, "", &[]);
    check(["Delete", "Delete"], 0, true, "u", &["owner uid-db-0", "delete pods/db-0"]);
    check(["Retain", "Delete"], 1, true, "uid-db-0", &["owner none"]);
    check(["Retain", "Delete"], 1, false, "uid-db-0", &[]);
    check(["Delete", "Retain"], 1, true, "another", &[]);
}

#[test]
fn a_claim_is_not_tied_to_its_pod_before_the_set_may_shrink() {
    let spec = json!({"replicas": 1, "volumeClaimTemplates": [{"metadata": {"name": "d"}}],
        "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}});
    let claims = [Arc::new(object(json!({"metadata": {"name": "d-db-1"}})))];
    for is_ready in [false, true] {
        let plan = run(spec.clone(), &[(0, "Running", is_ready, "new"), (1, "Running", true, "new")], &claims);
        assert_eq!(plan.ops.iter().any(|op| op.target.name == "d-db-1"), is_ready);
    }
}

#[test]
fn a_blocked_scale_down_still_disowns_a_retained_pvc() {
    let spec = json!({"replicas": 1, "volumeClaimTemplates": [{"metadata": {"name": "d"}}],
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Delete"}});
    let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "uid": "u", "controller": true});
    let claims = [Arc::new(object(json!({"metadata": {"name": "d-db-1", "ownerReferences": [owner]}})))];
    let plan = run(spec, &[(0, "Running", false, "new"), (1, "Running", true, "new")], &claims);
    let verb = plan.ops.iter().find(|op| op.target.name == "d-db-1").map(|op| &op.verb);
    let Some(crate::plan::Verb::Update { object, .. }) = verb else { panic!("the claim is not written") };
    assert_eq!(object["metadata"]["ownerReferences"], json!([]));
}

#[test]
fn unready_pods_are_also_replaced_within_max_unavailable() {
    let spec = || json!({"replicas": 2, "podManagementPolicy": "Parallel"});
    check(spec(), &[(0, "Running", false, "old"), (1, "Running", false, "old")], &["delete pods/db-1"]);
    check(spec(), &[(0, "Running", false, "old"), (1, "Running", false, "new")], &[]);
    check(spec(), &[(0, "Running", false, "old"), (1, "Running", true, "old")], &["delete pods/db-0"]);
}

#[test]
fn a_set_without_its_pods_has_not_been_updated() {
    let template = |image: &str| json!({"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [{"name": "c", "image": image}]}});
    let spec = json!({"selector": {"matchLabels": {"app": "db"}}, "template": template("new")});
    let mut set: StatefulSet = object(json!({"metadata": {"name": "db", "uid": "u"}, "spec": spec}));
    let old = revision::ensure(&set, &object(template("old")), &[], None, &|_| false).expect("no collision").revision;
    let name = old.name().to_owned();
    set.status.get_or_insert_default().current_revision = Some(name.clone());
    let observed = Observed { set: &set, pods: &[], revisions: &[Arc::new(old)], name_taken: &|_| false, claims: &[] };
    assert_eq!(
        crate::testing::status(&plan(Features::DEFAULT, &observed, &|_| false, at(0))).expect("written")["currentRevision"],
        name
    );
}

#[test]
fn the_pod_name_label_is_restored() {
    let repaired = |labels| {
        identity::repair_labels(&StatefulSet::default(), &crate::testing::pod("db-0", "u", labels, "Running", true), 0)
    };
    assert!(repaired(json!({})).is_some() && repaired(json!({"statefulset.kubernetes.io/pod-name": "db-0"})).is_none());
}

#[test]
fn any_pod_that_becomes_available_wakes_the_set() {
    let pods = [(0, "Running", false, "new"), (1, "Running", true, "new")];
    for replicas in [1, 2] {
        let plan = run(json!({"replicas": replicas, "minReadySeconds": 1004}), &pods, &[]);
        assert_eq!(plan.requeue_after, Some(std::time::Duration::from_secs(4)));
    }
}

#[test]
fn scaling_down_waits_for_availability() {
    let pods = [(0, "Running", true, "new"), (1, "Running", true, "new")];
    check(json!({"replicas": 0, "minReadySeconds": 2000}), &pods, &[]);
    check(json!({"replicas": 0, "minReadySeconds": 2000}), &pods[..1], &["delete pods/db-0"]);
}

#[test]
fn claims_keep_the_owners_of_their_template() {
    for (policy, controller, expected) in [("Retain", false, 1), ("Delete", false, 2), ("Delete", true, 1)] {
        let owner = json!({"apiVersion": "v1", "kind": "X", "name": "x", "uid": "x", "controller": controller});
        let spec = json!({"volumeClaimTemplates": [{"metadata": {"name": "d", "ownerReferences": [owner]}}],
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": policy}});
        let plan = run(spec, &[], &[]);
        let claim: PersistentVolumeClaim =
            crate::testing::written(plan.ops.iter().find(|op| op.is_create()).expect("a claim"));
        let owners = claim.metadata.owner_references.expect("owners");
        assert_eq!((owners[0].uid.as_str(), owners.len()), ("x", expected));
    }
}

#[test]
fn a_pod_without_an_ordinal_is_released() {
    check(json!({"replicas": 0}), &[(-1, "Running", true, "new")], &["patch pods/db--1"]);
}

#[test]
fn a_broken_pod_below_the_partition_does_not_hold_up_a_parallel_set() {
    let spec = |rolling: Value| json!({"replicas": 2, "podManagementPolicy": "Parallel", "updateStrategy": {"rollingUpdate": rolling}});
    let pods = [(0, "Running", false, "old"), (1, "Running", true, "old")];
    check(spec(json!({"partition": 1})), &pods, &["delete pods/db-1"]);
    check(spec(json!({"partition": 1, "maxUnavailable": 1})), &pods, &[]);
}

#[test]
fn without_a_partition_a_pod_lost_before_its_turn_comes_back_as_it_was() {
    let template = |version: &str| json!({"metadata": {"labels": {"app": "db", "version": version}}});
    let spec = json!({"selector": {"matchLabels": {"app": "db"}}, "template": template("new"), "replicas": 2,
        "updateStrategy": {"type": "RollingUpdate"}});
    let mut set: StatefulSet = object(json!({"metadata": {"name": "db", "uid": "u"}, "spec": spec}));
    let old = revision::ensure(&set, &object(template("old")), &[], None, &|_| false).expect("no collision").revision;
    set.status.get_or_insert_default().current_revision = Some(old.name().to_owned());
    let labels = json!({"app": "db", "controller-revision-hash": old.name()});
    let revisions = [Arc::new(old)];
    for (left, expected) in [("db-1", "old"), ("db-0", "new")] {
        let pods = [crate::testing::pod(left, "u", labels.clone(), "Running", true)];
        let observed = Observed { set: &set, pods: &pods, revisions: &revisions, name_taken: &|_| false, claims: &[] };
        let made: Pod = crate::testing::written(
            plan(Features::DEFAULT, &observed, &|_| false, at(0)).ops.last().expect("a create"),
        );
        assert_eq!(made.label("version"), Some(expected));
    }
}

#[test]
fn a_claim_that_cannot_be_owned_holds_up_only_its_own_pod() {
    let spec = json!({"replicas": 0, "volumeClaimTemplates": [{"metadata": {"name": "d"}}],
        "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}});
    let claim = Arc::new(object(json!({"metadata": {"name": "d-db-0"}})));
    let plan = run(spec, &[(0, "Running", true, "new")], &[claim]);
    let [owning, deletion] =
        ["d-db-0", "db-0"].map(|name| plan.ops.iter().rfind(|op| op.target.name == name).expect("a write"));
    assert!(owning.is_independent && deletion.depends_on.contains(&owning.target), "{plan:?}");
}

#[test]
fn neither_the_status_nor_a_failed_pod_holds_up_a_parallel_set() {
    let plan = run(json!({"replicas": 2, "podManagementPolicy": "Parallel"}), &[(0, "Failed", false, "new")], &[]);
    assert_eq!(writes(&plan), ["delete pods/db-0", "create pods/db-1"]);
    assert!(plan.ops.iter().all(|op| op.is_create() || op.denied_is_ok), "{plan:?}");
}

#[test]
fn undoing_a_rollout_replaces_the_unready_pod() {
    let spec = |strategy: Value| json!({"replicas": 2, "updateStrategy": strategy});
    let partition = |at: i32| spec(json!({"rollingUpdate": {"partition": at}}));
    let stuck = [(0, "Running", true, "new"), (1, "Pending", false, "bad")];
    check(partition(0), &stuck, &["delete pods/db-1"]);
    check(partition(1), &stuck, &["delete pods/db-1"]);
    check(partition(2), &stuck, &[]);
    check(spec(json!({"type": "OnDelete"})), &stuck, &[]);
    check(json!({"replicas": 2, "podManagementPolicy": "Parallel"}), &stuck, &["delete pods/db-1"]);
    // A pod is deleted only when it can be recreated.
    check(partition(0), &[(0, "Running", false, "new"), stuck[1]], &[]);
    check(partition(0), &[(0, "Running", false, "bad"), stuck[1]], &["delete pods/db-0"]);
}

#[test]
fn unready_pods_of_the_current_and_update_revisions_stay() {
    let template = |version: &str| json!({"metadata": {"labels": {"app": "db", "version": version}}});
    let spec = json!({"selector": {"matchLabels": {"app": "db"}}, "template": template("3"), "replicas": 2});
    let mut set: StatefulSet = object(json!({"metadata": {"name": "db", "uid": "u"}, "spec": spec}));
    let ensure = |version| revision::ensure(&set, &object(template(version)), &[], None, &|_| false);
    let revisions = ["1", "2", "3"].map(|version| Arc::new(ensure(version).expect("no collision").revision));
    let [current, abandoned, update] = revisions.each_ref().map(|revision| revision.name());
    set.status.get_or_insert_default().current_revision = Some(current.to_owned());
    let pod = |name: &str, revision: &str, ready: bool| {
        let mut pod = crate::testing::pod(name, "u", json!({"app": "db", HASH_LABEL: revision}), "Running", ready);
        Arc::make_mut(&mut pod).metadata.resource_version = Some("7".into());
        pod
    };
    for (first, second_is_ready, is_replaced) in
        [(current, true, false), (update, true, false), (abandoned, true, true), (abandoned, false, false)]
    {
        let pods = [pod("db-0", first, false), pod("db-1", update, second_is_ready)];
        let observed = Observed { set: &set, pods: &pods, revisions: &revisions, name_taken: &|_| false, claims: &[] };
        let preconditions =
            plan(Features::DEFAULT, &observed, &|_| false, at(1000)).ops.into_iter().filter_map(|op| match op.verb {
                crate::plan::Verb::Delete { resource_version, .. } => Some(resource_version),
                _ => None,
            });
        assert_eq!(Vec::from_iter(preconditions), Vec::from_iter(is_replaced.then(|| Some("7".to_owned()))), "{first}");
    }
}

#[test]
fn on_delete_completes_an_update_from_1_37() {
    let template = |version: &str| json!({"metadata": {"labels": {"app": "db", "version": version}}});
    let spec = json!({"selector": {"matchLabels": {"app": "db"}}, "template": template("2"),
        "updateStrategy": {"type": "OnDelete"}});
    let mut set: StatefulSet = object(json!({"metadata": {"name": "db", "uid": "u"}, "spec": spec}));
    let ensure = |version| revision::ensure(&set, &object(template(version)), &[], None, &|_| false);
    let revisions = ["1", "2"].map(|version| Arc::new(ensure(version).expect("no collision").revision));
    let [old, new] = revisions.each_ref().map(|revision| revision.name());
    set.status.get_or_insert_default().current_revision = Some(old.to_owned());
    for (version, running, expected) in
        [(Version::V1_36, new, old), (Version::V1_37, old, old), (Version::V1_37, new, new)]
    {
        let pods = [crate::testing::pod("db-0", "u", json!({"app": "db", HASH_LABEL: running}), "Running", true)];
        let observed = Observed { set: &set, pods: &pods, revisions: &revisions, name_taken: &|_| false, claims: &[] };
        let plan = plan(Features::of(version), &observed, &|_| false, at(1000));
        assert_eq!(crate::testing::status(&plan).expect("a status")["currentRevision"], expected, "{version}");
    }
}

fn claim_update(plan: &Plan) -> Option<&Value> {
    plan.ops.iter().find_map(|op| match &op.verb {
        crate::plan::Verb::Update { object, .. } if op.target.name == "d-db-0" => Some(object),
        _ => None,
    })
}

#[test]
fn the_controller_flag_of_a_pvc_owner_is_restored() {
    let spec = |replicas: i32| {
        json!({"replicas": replicas, "volumeClaimTemplates": [{"metadata": {"name": "d"}}],
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete", "whenScaled": "Delete"}})
    };
    for flag in [Some(false), None] {
        let owned_by = |kind: &str, name: &str, uid: &str| {
            let owner = json!({"apiVersion": "v1", "kind": kind, "name": name, "uid": uid, "controller": flag});
            [Arc::new(object(json!({"metadata": {"name": "d-db-0", "ownerReferences": [owner]}})))]
        };
        for (replicas, kind, name, uid) in [(1, "StatefulSet", "db", "u"), (0, "Pod", "db-0", "uid-db-0")] {
            let plan = run(spec(replicas), &[(0, "Running", true, "new")], &owned_by(kind, name, uid));
            let owners = &claim_update(&plan).expect("an update")["metadata"]["ownerReferences"];
            assert!(owners[0]["uid"] == uid && owners[0]["controller"] == true && owners[1].is_null(), "{owners}");
        }
        let plan = run(spec(1), &[], &owned_by("Pod", "db-0", "gone"));
        assert!(writes(&plan).is_empty(), "a new pod must not use a PVC that is about to be collected");
    }
}

#[test]
fn pvcs_grow_to_the_size_of_their_template() {
    let storage = |size: &str| json!({"requests": {"storage": size}});
    let spec = json!({"volumeClaimTemplates": [{"metadata": {"name": "d"}, "spec": {"resources": storage("2Gi")}}]});
    let claim = json!({"metadata": {"name": "d-db-0", "ownerReferences": []}, "status": {"phase": "Bound"},
        "spec": {"storageClassName": "elastic", "resources": storage("1Gi")}});
    // A full disk may be the reason that the pod is not ready.
    let sync = |claim: &Value| run(spec.clone(), &[(0, "Running", false, "new")], &[Arc::new(object(claim.clone()))]);
    let mut expanded = claim_update(&sync(&claim)).expect("an update").clone();
    assert_eq!(expanded["spec"]["resources"], storage("2Gi"));
    expanded["spec"]["resources"] = storage("1500Mi");
    assert_eq!(claim_update(&sync(&expanded)), None, "a request that the user lowered again stays");

    let other = json!([{"apiVersion": "v1", "kind": "X", "name": "x", "uid": "x", "controller": true}]);
    for (field, value, warns) in [
        ("/spec/storageClassName", json!("fixed"), true),
        ("/spec/resources", storage("2048Mi"), false),
        ("/spec/resources", storage("3Gi"), false),
        ("/status/phase", json!("Pending"), false),
        ("/metadata/ownerReferences", other, false),
    ] {
        let mut claim = claim.clone();
        *claim.pointer_mut(field).expect("a field") = value;
        let plan = sync(&claim);
        let warned = plan.events.iter().any(|event| event.reason == "FailedExpand");
        assert_eq!((claim_update(&plan), warned), (None, warns), "{claim}");
    }
}

#[test]
fn a_new_default_does_not_create_a_revision() {
    let (set, mut template) = (StatefulSet::default(), object(json!({"spec": {"containers": [{"name": "c"}]}})));
    let old = revision::ensure(&set, &template, &[], None, &|_| false).expect("no collision").revision;
    registry::defaults::template::template(&mut template);
    assert!(revision::ensure(&set, &template, &[Arc::new(old)], None, &|_| false).expect("found").op.is_none());
}

#[test]
fn a_stateful_set_waits_before_it_replaces_a_rejected_pod() {
    let (set, pods) =
        (&crate::testing::workload(json!({"matchLabels": {"a": "b"}})), &[crate::testing::rejected(1000)]);
    let observed = Observed { set, pods, revisions: &[], name_taken: &|_| false, claims: &[] };
    let deletes = |plan: &Plan| writes(plan).contains(&"delete pods/set-0".to_owned());
    let early = plan(Features::DEFAULT, &observed, &|_| false, at(1001));
    assert_eq!((deletes(&early), early.requeue_after.map(|after| after.as_secs())), (false, Some(4)));
    assert!(deletes(&plan(Features::DEFAULT, &observed, &|_| false, at(1005))));
}
