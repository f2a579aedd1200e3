//! Sequences of writes that controllers make to an object after its creation.

use serde_json::{Value, json};

use crate::harness::{Client, Harness, pod};

const POD: &str = "/api/v1/namespaces/default/pods/p";

async fn bound_pod(c: &Client) -> Value {
    c.post("/api/v1/namespaces/default/serviceaccounts", &json!({"metadata": {"name": "default"}})).await;
    let mut pod = pod("p");
    pod["spec"]["nodeName"] = "n".into();
    c.post("/api/v1/namespaces/default/pods", &pod).await.1
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_delete_hurries_only_when_it_says_so() {
    let h = Harness::start().await;
    let c = h.admin();
    bound_pod(&c).await;
    for (options, left) in [
        (json!({"gracePeriodSeconds": 300}), 300),
        (json!({"propagationPolicy": "Foreground"}), 300),
        (json!({"gracePeriodSeconds": 9}), 9),
    ] {
        let metadata = c.delete(POD, &options).await.1["metadata"].take();
        assert_eq!((&metadata["deletionGracePeriodSeconds"], &metadata["finalizers"]), (&json!(left), &Value::Null));
    }
    let old = json!({"apiVersion": "policy/v1beta1", "kind": "Eviction", "metadata": {"name": "p"}});
    assert_eq!(c.post(&format!("{POD}/eviction"), &old).await.0, 201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subresources_keep_what_they_are_not_asked_to_change() {
    let h = Harness::start().await;
    let c = h.admin();
    let pod = bound_pod(&c).await;
    let mut other = pod.clone();
    other["metadata"]["uid"] = "x".into();
    for path in [format!("{POD}/ephemeralcontainers"), format!("{POD}/resize")] {
        assert_eq!(c.put(&path, &pod).await, (200, pod.clone()));
        assert_eq!(c.put(&path, &other).await.0, 409);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_copy_brings_nothing_back() {
    let h = Harness::start().await;
    let c = h.admin();
    let path = "/apis/rbac.authorization.k8s.io/v1/clusterroles/r";
    let (_, held) = c.put(path, &json!({"metadata": {"name": "r"}})).await;
    assert_eq!((c.delete(path, &json!({})).await.0, c.put(path, &held).await.0), (200, 409));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_end_of_a_namespace() {
    let h = Harness::start().await;
    let c = h.admin();
    let at = |path: &str| format!("/api/v1/namespaces{path}");
    c.post(&at(""), &json!({"metadata": {"name": "n", "finalizers": ["a.io/b"]}})).await;
    c.post(&at("/n/serviceaccounts"), &json!({"metadata": {"name": "a"}})).await;
    c.delete(&at("/n"), &json!({})).await;
    assert_eq!(c.post(&at("/n/serviceaccounts/a/token"), &json!({})).await.0, 403);
    assert_eq!(c.put(&at("/n/finalize"), &json!({"metadata": {"name": "n"}})).await.0, 200);
    assert_eq!(c.get(&at("/n")).await.0, 404);
}
