//! LimitRanges: defaults and limits for new objects in a namespace.

use serde_json::{Value, json};

use crate::harness::{Harness, pod};

const PODS: &str = "/api/v1/namespaces/default/pods";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const RANGES: &str = "/api/v1/namespaces/default/limitranges";

fn asking(name: &str, resources: Value) -> Value {
    let mut pod = pod(name);
    pod["spec"]["containers"][0]["resources"] = resources;
    pod
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_limit_range_gives_defaults_and_bounds() {
    let h = Harness::start().await;
    let c = h.admin();
    let range = json!({
        "apiVersion": "v1", "kind": "LimitRange", "metadata": {"name": "limits"},
        "spec": {"limits": [
            {
                "type": "Container", "min": {"cpu": "50m"}, "max": {"cpu": "500m"},
                "default": {"cpu": "500m"}, "defaultRequest": {"cpu": "100m"},
            },
            {"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}},
        ]},
    });
    assert_eq!(c.post(RANGES, &range).await.0, 201);

    let (code, made) = c.post(PODS, &pod("plain")).await;
    assert_eq!(code, 201, "{made}");
    let resources = &made["spec"]["containers"][0]["resources"];
    assert_eq!(*resources, json!({"limits": {"cpu": "500m"}, "requests": {"cpu": "100m"}}));
    assert_eq!(
        made["metadata"]["annotations"]["kubernetes.io/limit-ranger"],
        "LimitRanger plugin set: cpu request for container c; cpu limit for container c"
    );

    let (code, refused) = c.post(PODS, &asking("small", json!({"requests": {"cpu": "10m"}}))).await;
    let why = "pods \"small\" is forbidden: minimum cpu usage per Container is 50m, but request is 10m";
    assert_eq!((code, refused["message"].as_str()), (403, Some(why)));
    let (code, refused) = c.post(PODS, &asking("large", json!({"limits": {"cpu": "1"}}))).await;
    let why = "pods \"large\" is forbidden: maximum cpu usage per Container is 500m, but limit is 1";
    assert_eq!((code, refused["message"].as_str()), (403, Some(why)));

    let claim = |size: &str| {
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "claim"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}},
        })
    };
    let (code, refused) = c.post(CLAIMS, &claim("2Gi")).await;
    let why = "persistentvolumeclaims \"claim\" is forbidden: maximum storage usage per PersistentVolumeClaim is 1Gi, \
               but request is 2Gi";
    assert_eq!((code, refused["message"].as_str()), (403, Some(why)));
    assert_eq!(c.post(CLAIMS, &claim("1Gi")).await.0, 201);

    // A change of the LimitRange applies to the next pod.
    let looser = json!([{"op": "replace", "path": "/spec/limits/0/min/cpu", "value": "5m"}]);
    assert_eq!(c.patch(&format!("{RANGES}/limits"), "json", &looser).await.0, 200);
    assert_eq!(c.post(PODS, &asking("small", json!({"requests": {"cpu": "10m"}}))).await.0, 201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resize_is_validated_with_what_a_limit_range_gives() {
    let h = Harness::start().await;
    let c = h.admin();
    assert_eq!(c.post(PODS, &pod("p")).await.0, 201);
    let limits = json!([{"type": "Container", "default": {"cpu": "500m"}}]);
    assert_eq!(c.post(RANGES, &json!({"metadata": {"name": "later"}, "spec": {"limits": limits}})).await.0, 201);
    let (code, refused) = c.patch(&format!("{PODS}/p/resize"), "merge", &json!({})).await;
    assert!(code == 422 && refused.to_string().contains("QOS"), "{refused}");
}
