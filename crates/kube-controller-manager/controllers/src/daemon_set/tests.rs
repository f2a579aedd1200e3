use serde_json::{Value, json};

use super::placement::{Eligibility, eligibility};
use super::*;
use crate::testing::{at, object, writes};

fn check(pod_spec: Value, node: Value, should_run: bool, should_continue: bool) {
    let set: DaemonSet = object(json!({
        "metadata": {"name": "ds"},
        "spec": {"selector": {}, "template": {"spec": pod_spec}},
    }));
    let mut node: Node = object(node);
    node.metadata.name = Some("n1".into());
    assert_eq!(eligibility(&set, &node), Eligibility { should_run, should_continue }, "{node:?}");
}

fn plain() -> Value {
    json!({"containers": []})
}

fn tainted(key: &str, effect: &str) -> Value {
    json!({"metadata": {}, "spec": {"taints": [{"key": key, "effect": effect}]}})
}

#[test]
fn nodes_that_get_a_pod() {
    check(plain(), json!({"metadata": {}}), true, true);
    check(plain(), tainted("dedicated", "NoSchedule"), false, true);
    check(plain(), tainted("dedicated", "NoExecute"), false, false);
    check(plain(), tainted("dedicated", "PreferNoSchedule"), true, true);
    for key in ["not-ready", "unreachable"] {
        check(plain(), tainted(&format!("node.kubernetes.io/{key}"), "NoExecute"), true, true);
    }
    check(plain(), tainted("node.kubernetes.io/unschedulable", "NoSchedule"), true, true);
    check(plain(), tainted("node.kubernetes.io/network-unavailable", "NoSchedule"), false, true);
    let host = json!({"containers": [], "hostNetwork": true});
    check(host, tainted("node.kubernetes.io/network-unavailable", "NoSchedule"), true, true);
    let chosen = json!({"containers": [], "nodeSelector": {"disk": "ssd"}});
    check(chosen.clone(), json!({"metadata": {"labels": {"disk": "ssd"}}}), true, true);
    check(chosen, json!({"metadata": {}}), false, false);
    check(json!({"containers": [], "nodeName": "n2"}), json!({"metadata": {}}), false, false);
}

#[test]
fn a_pod_knows_its_node() {
    let set: DaemonSet = object(json!({
        "metadata": {"name": "ds", "namespace": "ns", "uid": "u"},
        "spec": {"selector": {}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": plain()}},
    }));
    let pod = placement::pod_for(&set, "n7", "hash");
    assert_eq!(placement::target_node(&pod), "n7");
    assert_eq!(pod.label("controller-revision-hash"), Some("hash"));
    assert_eq!(pod.metadata.generate_name.as_deref(), Some("ds-"));
}

#[test]
fn the_creation_order_rotates_among_nodes() {
    let set: DaemonSet = object(json!({
        "metadata": {"name": "ds", "namespace": "ns", "uid": "u"},
        "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": {"spec": plain()}},
    }));
    let nodes = ["a", "b", "c"].map(|name| Arc::new(object::<Node>(json!({"metadata": {"name": name}}))));
    let observed = ObservedState { set: &set, nodes: &nodes, pods: &[], revisions: &[], name_taken: &|_| false };
    let first = |millisecond| {
        let now = jiff::Timestamp::from_millisecond(millisecond).expect("a time");
        plan(&observed, &mut new_backoff(), now).ops.iter().find_map(|op| match &op.verb {
            crate::plan::Verb::Create(pod) if pod["kind"] == "Pod" => {
                Some(placement::target_node(&object(pod.clone())).to_owned())
            }
            _ => None,
        })
    };
    assert_eq!([0, 1, 2].map(first), ["a", "b", "c"].map(|name| Some(name.to_owned())));
}

#[test]
fn a_failed_pod_is_replaced_with_back_off() {
    let set: DaemonSet = object(json!({
        "metadata": {"name": "ds", "namespace": "ns", "uid": "u"},
        "spec": {"selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": plain()}},
    }));
    let mut node = Node::default();
    node.metadata.name = Some("node".into());
    let pods = [crate::testing::pod("p", "u", json!({"a": "b"}), "Failed", false)];
    let mut backoff = new_backoff();
    let mut deletes = |now| {
        let observed = ObservedState {
            set: &set,
            nodes: &[Arc::new(node.clone())],
            pods: &pods,
            revisions: &[],
            name_taken: &|_| false,
        };
        plan(&observed, &mut backoff, crate::testing::at(now)).ops.iter().any(Op::is_delete)
    };
    assert!(deletes(100));
    assert!(!deletes(100), "one second must pass");
    assert!(deletes(101));
    assert!(!deletes(102), "then two");
    assert!(deletes(103));
}

fn rolling(surge: i32) -> DaemonSet {
    object(json!({
        "metadata": {"name": "ds", "namespace": "ns", "uid": "u"},
        "spec": {"selector": {"matchLabels": {"a": "b"}}, "minReadySeconds": 10,
            "updateStrategy": {"rollingUpdate": {"maxSurge": surge, "maxUnavailable": 1 - surge}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": plain()}},
    }))
}

/// The nodes are `a`, `b` and the tainted `t`. A pod's name is its node followed by its properties.
fn run(set: &DaemonSet, names: &[&str], backoff: &mut Backoff) -> Plan {
    let template = set.spec.clone().template;
    let current = Arc::new(revision::ensure(set, &template, &[], None, &|_| false).expect("no collision").revision);
    let pods = Vec::from_iter(names.iter().map(|name| described(name, revision::hash_of(&current))));
    let nodes = [("a", "PreferNoSchedule"), ("b", "PreferNoSchedule"), ("t", "NoSchedule")].map(|(name, effect)| {
        let mut node: Node = object(tainted("dedicated", effect));
        node.metadata.name = Some(name.into());
        Arc::new(node)
    });
    let observed = ObservedState { set, nodes: &nodes, pods: &pods, revisions: &[current], name_taken: &|_| false };
    plan(&observed, backoff, at(100))
}

fn described(name: &str, hash: &str) -> Arc<Pod> {
    let labels = json!({"a": "b", "controller-revision-hash": if name.contains("old") { "old" } else { hash }});
    let phase = if name.contains("failed") { "Failed" } else { "Running" };
    let mut pod = json!(crate::testing::pod(name, "u", labels, phase, !name.contains("unready")).as_ref());
    pod["spec"]["nodeName"] = json!(name.split('-').next());
    if name.contains("going") {
        pod["metadata"]["deletionTimestamp"] = json!(at(99).to_string());
    }
    if name.contains("young") {
        pod["status"]["conditions"][0]["lastTransitionTime"] = json!(at(97).to_string());
    }
    Arc::new(object(pod))
}

fn check_rollout(surge: i32, pods: &[&str], expected: &[&str]) {
    assert_eq!(writes(&run(&rolling(surge), pods, &mut new_backoff())), expected, "{surge} {pods:?}");
}

#[test]
fn an_old_pod_is_deleted_although_a_taint_prevents_its_replacement() {
    for surge in [0, 1] {
        check_rollout(surge, &["a", "b", "t"], &[]);
        check_rollout(surge, &["a", "b", "t-old"], &["delete pods/t-old"]);
        check_rollout(surge, &["a", "b-unready", "t-old"], &[]);
        check_rollout(surge, &["a", "b-unready", "t-old-unready"], &["delete pods/t-old-unready"]);
    }
}

/// Stopping the old pod, or a pod of an earlier attempt, may be what brought the node down.
#[test]
fn a_pod_of_a_lost_node_counts_as_unavailable_until_it_is_gone() {
    for pod in ["t-old-going", "t-going", "t-old-unready-going", "deleted-unready", "deleted-old-going"] {
        check_rollout(0, &["a-old", "b-old", pod], &[]);
    }
    check_rollout(0, &["a-old", "b-old", "t-old-unready"], &["delete pods/t-old-unready"]);
    check_rollout(0, &["a-old", "b-old"], &["delete pods/a-old"]);
}

#[test]
fn a_new_pod_that_has_brought_its_node_down_stops_the_rollout() {
    for (surge, next) in [(0, "delete pods/a-old"), (1, "create pods/ds-")] {
        check_rollout(surge, &["a-old", "b-old", "t"], &[next]);
        check_rollout(surge, &["a-old", "b-old", "t-unready"], &[]);
    }
    check_rollout(1, &["a-old", "b-old", "t-old-unready", "t-unready"], &["delete pods/t-old-unready"]);
}

#[test]
fn old_pods_within_min_ready_seconds_are_replaced_one_at_a_time() {
    check_rollout(0, &["a-old-young", "b-old-young"], &["delete pods/a-old-young"]);
    check_rollout(0, &["a-old", "b-old-young"], &["delete pods/b-old-young"]);
    check_rollout(0, &["a-unready", "b-old-young"], &[]);
    check_rollout(1, &["a-old-young", "b-old-young"], &["create pods/ds-"]);
    check_rollout(1, &["a", "b-unready", "t-old-young"], &[]);
}

#[test]
fn a_surge_goes_on_when_the_new_pod_becomes_available() {
    let plan = run(&rolling(1), &["a-old", "a-young", "b"], &mut new_backoff());
    assert_eq!(plan.requeue_after, Some(Duration::from_secs(7)));
}

#[test]
fn a_surge_does_not_wait_for_pods_that_are_going() {
    check_rollout(0, &["a-going", "b"], &[]);
    for pods in [&["a-going", "b"][..], &["a-old-going", "b"], &["a-old", "a-old-going", "b"]] {
        check_rollout(1, pods, &["create pods/ds-"]);
    }
}

#[test]
fn a_changed_set_does_not_wait_out_the_back_off() {
    let (mut set, mut backoff) = (rolling(0), new_backoff());
    for generation in [1, 2] {
        set.metadata.generation = Some(generation);
        assert_eq!(writes(&run(&set, &["a-failed", "b"], &mut backoff)), ["delete pods/a-failed"]);
    }
}

#[test]
fn an_unbound_pod_that_is_meant_for_no_node_is_left_alone() {
    check_rollout(0, &["a", "b", "-nowhere"], &[]);
}

#[test]
fn revisions_with_pods_count_towards_the_limit() {
    let history: [Arc<ControllerRevision>; 3] = ["old", "between", "new"].map(|name| {
        Arc::new(object(
            json!({"metadata": {"name": name, "labels": {"controller-revision-hash": name}}, "revision": 1}),
        ))
    });
    let ops = clean_up(&history, &history[2], &[described("a-old", "new")], 1);
    assert_eq!(Vec::from_iter(ops.iter().map(crate::testing::line)), ["delete controllerrevisions/between"]);
}
