//! Details of responses that upstream's integration tests check.

use http::Method;
use serde_json::json;

use crate::custom_resources::{DEFINITIONS, definition, until};
use crate::harness::{Harness, config_map, deployment};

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

/// Upstream does not serve such a CRD, but earlier releases did, so clusters can have its objects.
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_export_parameter_is_rejected() {
    let h = Harness::start().await;
    let (c, path) = (h.admin(), "/apis/apps/v1/namespaces/default/deployments");
    assert_eq!(c.post(path, &deployment("a")).await.0, 201);
    for (rest, code) in
        [("?export=true", 400), ("/status?export", 400), ("/scale?export=1", 400), ("?export=false", 200)]
    {
        assert_eq!(c.get(&format!("{path}/a{rest}")).await.0, code, "{rest}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_options_are_checked_in_order_and_follow_the_watch_cache_flag() {
    let mut h = Harness::start().await;
    let page = "/api/v1/namespaces?limit=1&resourceVersion=0";
    assert!(h.admin().get(page).await.1["items"].as_array().is_some_and(|items| items.len() > 1));
    let log = h.dir.path().join("log");
    let _daemon = h.run_program(&["--watch-cache=false"], &log).await;
    let (c, (_, first)) = (h.admin(), h.admin().get(page).await);
    assert_eq!(first["items"].as_array().map(Vec::len), Some(1));
    let token = first["metadata"]["continue"].as_str().expect("a token");
    for (token, words) in [("x", "continue key is not valid"), (token, "not allowed when using continue")] {
        let (code, status) = c.get(&format!("/api/v1/namespaces?resourceVersion=x&continue={token}")).await;
        assert!(code == 400 && status["message"].as_str().is_some_and(|text| text.contains(words)), "{status}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn field_validation_reports_all_duplicate_and_unknown_fields() {
    let h = Harness::start().await;
    let (c, path) = (h.admin(), "/api/v1/namespaces/default/configmaps");
    assert_eq!(c.post(path, &config_map("a", json!({}))).await.0, 201);
    let (unknown, yaml) = (r#"unknown field "x""#, "yaml: unmarshal errors:\n  ");
    let [second, third] = [2, 3].map(|line| format!(r#"line {line}: key "k" already set in map"#));
    for (method, content_type, body, error, count) in [
        (
            Method::PUT,
            "yaml",
            "data: {k: a,\n k: b,\n k: c}\nx: 1\nmetadata: {name: a}",
            format!("{yaml}{second}\n  {third}, {unknown}"),
            3,
        ),
        (Method::PATCH, "merge-patch+json", r#"{"x": 1, "x": 2}"#, format!(r#"duplicate field "x", {unknown}"#), 2),
        (
            Method::PATCH,
            "json-patch+json",
            r#"[{"op": "add", "path": "/x", "value": 1, "y": 1}]"#,
            format!(r#"json patch unknown field "[0].y", {unknown}"#),
            2,
        ),
        (
            Method::PATCH,
            "apply-patch+yaml",
            "{\"apiVersion\": \"v1\", \"kind\": \"ConfigMap\", \"data\": {\"k\": \"a\",\n\"k\": \"c\"}}",
            format!("{yaml}{second}"),
            1,
        ),
    ] {
        let content_type = format!("application/{content_type}");
        let send = async |validation: &str| {
            let url = format!("{path}/a?fieldManager=m&fieldValidation={validation}");
            c.exchange(method.clone(), &url, &[("content-type", &content_type)], body.into()).await
        };
        let (_, _, status) = send("Strict").await;
        assert!(status["message"].as_str().is_some_and(|text| text.ends_with(&error)), "{status}");
        let (code, headers, _) = send("Warn").await;
        assert_eq!((code, headers.get_all("warning").iter().count()), (200, count), "{headers:?}");
    }
}
