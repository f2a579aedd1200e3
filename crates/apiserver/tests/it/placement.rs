//! What a pod gets from its node, and what it may ask of it.

use serde_json::{Value, json};

use crate::harness::{Client, Harness, pod};

const PODS: &str = "/api/v1/namespaces/default/pods";
const ZONE: &str = "topology.kubernetes.io/zone";

async fn make(c: &Client, path: &str, object: &Value) -> Value {
    let (code, made) = c.post(path, object).await;
    assert_eq!(code, 201, "{made}");
    made
}

fn binding(labels: &Value) -> Value {
    json!({"metadata": {"labels": labels}, "target": {"kind": "Node", "name": "n"}})
}

/// The labels of a pod that is made on a node, and of one that is bound to it.
async fn labels_on_a_node(flags: &[&str]) -> [Value; 2] {
    let h = Harness::with_flags(flags).await;
    let c = h.admin();
    make(&c, "/api/v1/nodes", &json!({"metadata": {"name": "n", "labels": {ZONE: "z", "other": "x"}}})).await;
    let (mut made, mut bound) = (pod("made"), pod("bound"));
    made["spec"]["nodeName"] = "n".into();
    bound["metadata"]["labels"] = json!({ZONE: "own"});
    let mut made = make(&c, PODS, &made).await;
    make(&c, PODS, &bound).await;
    assert_eq!(c.post(&format!("{PODS}/bound/binding"), &binding(&json!({"no key": ""}))).await.0, 422);
    make(&c, &format!("{PODS}/bound/binding"), &binding(&json!({"a": "b"}))).await;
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
    make(&c, &format!("{PODS}/p/binding"), &binding(&json!({}))).await;
    assert_eq!(c.get(&status).await.1["status"].get("nominatedNodeName"), None);
    assert_eq!(c.patch(&status, "merge", &nomination).await.0, 422);
}
