//! Slightly invalid requests get upstream's responses, because clients rely on them.

use http::Method;
use serde_json::{Value, json};

use crate::harness::{Client, Harness, config_map, deployment};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const WEB: &str = "/apis/apps/v1/namespaces/default/deployments/web";

pub async fn apply(c: &Client, path: &str, config: &Value) -> (u16, Value) {
    let path = format!("{path}?fieldManager=m");
    c.send(Method::PATCH, &path, "application/apply-patch+yaml", config.to_string().into_bytes()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn patches() {
    let h = Harness::start().await;
    let c = h.admin();
    let mut saved = deployment("web");
    saved["metadata"]["resourceVersion"] = "5".into();
    saved["spec"]["replicas"] = json!(2.0);
    assert_eq!(apply(&c, WEB, &saved).await.0, 201, "what was saved from a cluster is applied to another");
    for (kind, patch, code, at, expected) in [
        ("strategic-merge", json!({"spec": {"replicas": 3.0}}), 200, "/spec/replicas", json!(3)),
        ("strategic-merge", json!({"apiVersion": "apps/v1beta1"}), 200, "/apiVersion", json!("apps/v1")),
        ("strategic-merge", Value::Null, 200, "/spec/replicas", json!(3)),
        ("merge", json!({"metadata": {"creationTimestamp": "2001-01-01T00:00:00Z"}}), 200, "/spec/replicas", json!(3)),
        ("merge", json!({"metadata": {"annotations": {"a": "b"}}}), 200, "/metadata/generation", json!(3)),
        ("merge", json!({"metadata": {"namespace": null}}), 200, "/metadata/namespace", json!("default")),
        ("merge", json!({"metadata": {"generateName": "a"}}), 200, "/metadata/generateName", json!("a")),
        ("json", Value::Null, 200, "/spec/replicas", json!(3)),
        ("merge", json!({"metadata": {"uid": "x"}}), 422, "/details/causes/0/field", json!("metadata.uid")),
        ("merge", json!({"metadata": {"uid": "x", "resourceVersion": "1"}}), 409, "/reason", json!("Conflict")),
        ("merge", json!({"metadata": {"managedFields": []}}), 200, "/metadata/managedFields", Value::Null),
    ] {
        let (got, body) = c.patch(WEB, kind, &patch).await;
        assert_eq!((got, body.pointer(at).unwrap_or(&Value::Null)), (code, &expected), "{patch}: {body}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_apply_with_a_key_twice() {
    let h = Harness::start().await;
    let c = h.admin();
    let send = async |validation: &str| {
        let path = format!("{MAPS}/a?fieldManager=m&fieldValidation={validation}");
        let body = b"apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndata: {k: u, k: v}".to_vec();
        c.exchange(Method::PATCH, &path, &[("content-type", "application/apply-patch+yaml")], body).await
    };
    let error = send("Strict").await.2.to_string();
    assert!(error.contains("error strict decoding YAML: error converting YAML to JSON: yaml: "), "{error}");
    assert_eq!(send("Warn").await.1["warning"], r#"299 - "line 4: key \"k\" already set in map""#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies() {
    let h = Harness::start().await;
    let c = h.admin();
    let twice = b"metadata: {name: a}\ndata: {k: u, k: v}";
    let halves = br#"{"metadata":{"name":"a"},"data":{"k":"\ud83d\ud83d\ude00\\ud83d\ude00"}}"#;
    let bodies: [(&str, &str, &[u8], Option<&str>); 6] = [
        ("application/json", "", halves, Some("\u{fffd}\u{1f600}\\ud83d\u{fffd}")),
        ("application/yaml", "", b"# a\n---\nmetadata: {name: a}\ndata:\n  k: |\n    ---\n---\nb: c", Some("---\n")),
        ("APPLICATION/JSON", "", b"{\"metadata\":{\"name\":\"a\"},\"data\":{\"k\":\"\xff\"}}", Some("\u{fffd}")),
        (protobuf::MEDIA_TYPE, "", b"k8s\0\x12\r\n\x03\n\x01a\x12\x06\n\x01k\x12\x01\xff", Some("\u{fffd}")),
        ("application/yaml", "", twice, Some("v")),
        ("application/yaml", "Strict", twice, None),
    ];
    for (media_type, validation, body, expected) in bodies {
        let path = format!("{MAPS}?dryRun=All&fieldValidation={validation}");
        let (_, made) = c.send(Method::POST, &path, media_type, body.to_vec()).await;
        assert_eq!(made["data"]["k"].as_str(), expected, "{media_type}: {made}");
    }
    let keys = (0..4000).map(|n| (format!("{n:0200}"), json!(""))).collect();
    let (code, large) = c.post(MAPS, &config_map("large", Value::Object(keys))).await;
    assert_eq!((code, large["metadata"].get("managedFields")), (201, None), "it fits without its owners");
    let placed = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default", "namespace": "a"}});
    assert_eq!(apply(&c, "/api/v1/namespaces/default", &placed).await.0, 200);
    let lease = json!({"metadata": {"name": "gone", "resourceVersion": "5"}});
    assert_eq!(c.put("/apis/coordination.k8s.io/v1/namespaces/default/leases/gone", &lease).await.0, 201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timeouts() {
    let h = Harness::start().await;
    for (timeout, code) in [("1m0.5s", 200), ("0", 200), ("-1s", 200), ("", 200), ("30", 400), ("soon", 400)] {
        assert_eq!(h.admin().get(&format!("{MAPS}?timeout={timeout}")).await.0, code, "{timeout}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preconditions_in_the_query() {
    let h = Harness::start().await;
    let c = h.admin();
    c.post(MAPS, &config_map("a", json!({}))).await;
    for query in ["uid=x", "resourceVersion=1"] {
        assert_eq!(c.send(Method::DELETE, &format!("{MAPS}/a?{query}"), "application/json", Vec::new()).await.0, 409);
    }
}
