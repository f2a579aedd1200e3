//! Details of responses that upstream's integration tests check.

use http::Method;
use serde_json::json;

use crate::customs::{DEFINITIONS, definition, until};
use crate::harness::{Harness, config_map};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_warning_about_duplicate_owners_names_the_stage() {
    let (h, path) = (Harness::start().await, "/api/v1/namespaces/default/configmaps");
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u"});
    let mut object = config_map("a", json!({}));
    object["metadata"]["ownerReferences"] = json!([owner, owner]);
    for (method, name, content_type, words) in [
        (Method::POST, "", "application/json", "duplicate entries; API"),
        (Method::PUT, "/a", "application/json", "duplicate entries; API"),
        (Method::PATCH, "/a", "application/merge-patch+json", "entries after mutating admission happens; API"),
    ] {
        let (url, headers) = (format!("{path}{name}"), [("content-type", content_type)]);
        let (_, headers, stored) = h.admin().exchange(method, &url, &headers, object.to_string().into()).await;
        assert_eq!(stored["metadata"]["ownerReferences"], json!([owner]));
        assert!(headers["warning"].to_str().is_ok_and(|warning| warning.contains(words)), "{headers:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_all_priority_classes_keeps_the_system_classes() {
    let h = Harness::start().await;
    let (c, path) = (h.admin(), "/apis/scheduling.k8s.io/v1/priorityclasses");
    let class =
        json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "z"}, "value": 1});
    assert_eq!(c.post(path, &class).await.0, 201);
    let (code, deleted) = c.delete(path, &json!({})).await;
    assert_eq!((code, deleted["items"].as_array().map(Vec::len)), (200, Some(1)), "{deleted}");
    assert_eq!(c.get(path).await.1["items"].as_array().map(Vec::len), Some(2));
}

/// Upstream does not serve it. Releases did, so clusters can have such objects.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crd_is_served_in_a_built_in_group_version() {
    let h = Harness::start().await;
    let (c, mut crd) = (h.admin(), definition());
    let annotations = json!({"api-approved.kubernetes.io": "unapproved"});
    crd["metadata"] = json!({"name": "crontabs.node.k8s.io", "annotations": annotations});
    crd["spec"]["group"] = "node.k8s.io".into();
    crd["spec"]["versions"][0]["name"] = "v1".into();
    crd["spec"]["versions"][1]["name"] = "v9".into();
    assert_eq!(c.post(DEFINITIONS, &crd).await.0, 201);
    until(&c, "/apis/node.k8s.io/v9/crontabs", 200).await;
    assert_eq!(c.get("/apis/node.k8s.io/v1/crontabs").await.0, 200);
}
