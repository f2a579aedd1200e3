//! The labels that a pod gets from its node, and the resizes that the node allows.

use serde_json::{Value, json};

use crate::harness::{Client, Harness, pod};

const PODS: &str = "/api/v1/namespaces/default/pods";
const ZONE: &str = "topology.kubernetes.io/zone";

async fn make(c: &Client, path: &str, object: &Value) -> Value {
    let (code, made) = c.post(path, object).await;
    assert_eq!(code, 201, "{made}");
    made
}

fn binding(pod: &str, labels: &Value) -> Value {
    json!({"metadata": {"name": pod, "labels": labels}, "target": {"kind": "Node", "name": "n"}})
}

/// Returns the labels of a pod that is created on a node, and of one that is bound to it.
async fn labels_on_a_node(flags: &[&str]) -> [Value; 2] {
    let h = Harness::with_flags(flags).await;
    let c = h.admin();
    make(&c, "/api/v1/nodes", &json!({"metadata": {"name": "n", "labels": {ZONE: "z", "other": "x"}}})).await;
    let (mut made, mut bound) = (pod("made"), pod("bound"));
    made["spec"]["nodeName"] = "n".into();
    bound["metadata"]["labels"] = json!({ZONE: "own"});
    let mut made = make(&c, PODS, &made).await;
    make(&c, PODS, &bound).await;
    assert_eq!(c.post(&format!("{PODS}/bound/binding"), &binding("bound", &json!({"no key": ""}))).await.0, 422);
    make(&c, &format!("{PODS}/bound/binding"), &binding("bound", &json!({"a": "b"}))).await;
    [made["metadata"]["labels"].take(), c.get(&format!("{PODS}/bound")).await.1["metadata"]["labels"].take()]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_is_labelled_with_its_zone() {
    assert_eq!(labels_on_a_node(&[]).await, [json!({ZONE: "z"}), json!({ZONE: "z", "a": "b"})]);
    let without = labels_on_a_node(&["--disable-admission-plugins=PodTopologyLabels"]).await;
    assert_eq!(without, [Value::Null, json!({ZONE: "own", "a": "b"})]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bound_pod_is_nominated_nowhere() {
    let h = Harness::start().await;
    let c = h.admin();
    make(&c, PODS, &pod("p")).await;
    let (status, nomination) = (format!("{PODS}/p/status"), json!({"status": {"nominatedNodeName": "m"}}));
    assert_eq!(c.patch(&status, "merge", &nomination).await.0, 200);
    make(&c, &format!("{PODS}/p/binding"), &binding("p", &json!({}))).await;
    assert_eq!(c.get(&status).await.1["status"].get("nominatedNodeName"), None);
    assert_eq!(c.patch(&status, "merge", &nomination).await.0, 422);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_of_a_namespace_that_goes_are_neither_bound_nor_evicted() {
    let h = Harness::start().await;
    let (c, going) = (h.admin(), "/api/v1/namespaces/going");
    make(&c, "/api/v1/namespaces", &json!({"metadata": {"name": "going"}})).await;
    make(&c, &format!("{going}/serviceaccounts"), &json!({"metadata": {"name": "default"}})).await;
    make(&c, &format!("{going}/pods"), &pod("p")).await;
    assert_eq!(c.delete(going, &json!({})).await.0, 200);
    let (binding, eviction) = (binding("p", &json!({})), json!({"metadata": {"name": "p"}}));
    for (path, body) in [
        ("pods/p/binding", &binding),
        ("bindings", &binding),
        ("pods/p/eviction", &eviction),
        ("serviceaccounts/default/token", &json!({"spec": {}})),
    ] {
        let (code, status) = c.post(&format!("{going}/{path}"), body).await;
        assert_eq!((code, &status["details"]["causes"][0]["reason"]), (403, &json!("NamespaceTerminating")), "{path}");
    }
}

/// Creates the pod `p` on the node `n`, which has two CPUs.
async fn sized_pod(c: &Client) {
    let status = json!({"allocatable": {"cpu": "2", "memory": "1Gi"}});
    make(c, "/api/v1/nodes", &json!({"metadata": {"name": "n"}, "status": status})).await;
    let container = |name: &str| json!([{"name": name, "image": "i", "resources": {"requests": {"cpu": "1"}}}]);
    let spec = json!({"nodeName": "n", "containers": container("c"), "initContainers": container("i")});
    make(c, PODS, &json!({"metadata": {"name": "p"}, "spec": spec})).await;
}

fn cpu(list: &str, amount: &str) -> Value {
    json!({list: [{"name": list[..1], "resources": {"requests": {"cpu": amount}}}]})
}

/// `error` is the expected error, or empty for success.
async fn check_resize(c: &Client, spec: Value, error: &str) -> Value {
    let (code, answer) = c.patch(&format!("{PODS}/p/resize"), "strategic-merge", &json!({"spec": spec})).await;
    assert_eq!(code, if error.is_empty() { 200 } else { 403 }, "{answer}");
    assert!(answer["message"].as_str().unwrap_or_default().ends_with(error), "{answer}");
    answer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resize_must_fit_the_node() {
    let h = Harness::start().await;
    let c = h.admin();
    sized_pod(&c).await;
    check_resize(&c, cpu("containers", "2"), "").await;
    let refused = check_resize(&c, cpu("containers", "3"), "resources: cpu, requested: 3000, allocatable: 2000").await;
    assert_eq!(refused["details"]["causes"][0]["reason"], "NodeCapacity");
    c.patch("/api/v1/nodes/n", "merge", &json!({"metadata": {"labels": {"kubernetes.io/os": "windows"}}})).await;
    check_resize(&c, cpu("containers", "1"), r#"only supported on linux nodes, node "n" is "windows""#).await;
    c.delete("/api/v1/nodes/n", &json!({})).await;
    check_resize(&c, cpu("containers", "1"), r#"node "n" not found"#).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resize_needs_a_kubelet_that_can_do_it() {
    let h = Harness::start().await;
    let c = h.admin();
    sized_pod(&c).await;
    for (feature, spec) in [
        ("InPlacePodVerticalScalingInitContainers", cpu("initContainers", "2")),
        ("InPlacePodLevelResourcesVerticalScaling", json!({"resources": {"requests": {"cpu": "2"}}})),
    ] {
        check_resize(&c, spec.clone(), &format!(r#"features {feature} which are not available on node "n""#)).await;
        c.patch("/api/v1/nodes/n/status", "merge", &json!({"status": {"declaredFeatures": [feature]}})).await;
        check_resize(&c, spec, "").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resizes_can_be_left_to_the_kubelet() {
    let h = Harness::with_flags(&["--disable-admission-plugins=PodResizeValidator,NodeDeclaredFeatureValidator"]).await;
    sized_pod(&h.admin()).await;
    check_resize(&h.admin(), cpu("initContainers", "3"), "").await;
}
