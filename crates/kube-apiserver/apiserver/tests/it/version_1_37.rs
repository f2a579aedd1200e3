//! Tables, validation, defaults and encodings that differ between 1.36 and 1.37.

use std::io::Read as _;

use http::{Method, Request};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use crate::custom_resources::{self, DEFINITIONS, TABS};
use crate::harness::{Harness, config_map, deployment, pod};

const PODS: &str = "/api/v1/namespaces/default/pods";

/// Starts a server at 1.36 and one at 1.37, on one store.
async fn both() -> (Harness, Harness) {
    let old = Harness::start().await;
    let new = old.beside(&["--emulated-version=1.37"]).await;
    new.wait_ready().await;
    (old, new)
}

async fn table(server: &Harness, path: &str) -> Value {
    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    server.admin().exchange(Method::GET, path, &accept, Vec::new()).await.2
}

#[tokio::test]
async fn tables_and_openapi_follow_the_version() {
    const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
    let (old, new) = both().await;
    let version = |name, served, storage| json!({"name": name, "served": served, "storage": storage, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let versions = [version("v2", true, false), version("v1", true, true), version("v3", false, false)];
    let names = json!({"plural": "things", "kind": "Thing", "shortNames": ["t", "th"]});
    let spec = json!({"group": "a.io", "scope": "Cluster", "names": names, "versions": versions});
    let (_, crd) = new.admin().post(DEFINITIONS, &json!({"metadata": {"name": "things.a.io"}, "spec": spec})).await;
    let created = &crd["metadata"]["creationTimestamp"];
    assert_eq!(table(&old, DEFINITIONS).await["rows"][0]["cells"], json!(["things.a.io", created]));
    let cells = table(&new, DEFINITIONS).await["rows"][0]["cells"].take();
    let expected = json!(["things.a.io", "Cluster", "v1(storage),v2", created, "a.io", "Thing", "t,th"]);
    assert_eq!(json!(cells.as_array().expect("cells")[..7]), expected);

    // Class `a` wins as the newer one, or by its name.
    for name in ["b", "a"] {
        let metadata = json!({"name": name, "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}});
        assert_eq!(new.admin().post(CLASSES, &json!({"metadata": metadata, "provisioner": "p"})).await.0, 201);
    }
    for (server, release, second) in [(&old, "v1.36.0", "b (default)"), (&new, "v1.37.0", "b")] {
        let rows = table(server, CLASSES).await["rows"].take();
        assert_eq!([&rows[0]["cells"][0], &rows[1]["cells"][0]], ["a (default)", second]);
        for path in ["v2", "v3/version", "v3/apis/node.k8s.io/v1"] {
            assert_eq!(server.admin().get(&format!("/openapi/{path}")).await.1["info"]["version"], release, "{path}");
        }
    }
}

#[tokio::test]
async fn new_validation_spares_stored_objects() {
    const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
    let (old, new) = both().await;
    let mut sent = deployment("a");
    sent["spec"]["template"]["spec"]["volumes"] = json!([{"name": "v", "image": {}}]);
    let (code, status) = new.admin().post(DEPLOYMENTS, &sent).await;
    let field = json!("spec.template.spec.volumes[0].image.reference");
    assert_eq!((code, &status["details"]["causes"][0]["field"]), (422, &field));
    assert_eq!(old.admin().post(DEPLOYMENTS, &sent).await.0, 201);
    let scaled = json!({"spec": {"replicas": 2}});
    assert_eq!(new.admin().patch(&format!("{DEPLOYMENTS}/a"), "merge", &scaled).await.0, 200);

    new.admin().post(PODS, &pod("a")).await;
    let binding = json!({"metadata": {"name": "a"}, "target": {"name": "No Node"}});
    assert_eq!(new.admin().post(&format!("{PODS}/a/binding"), &binding).await.0, 422);
    assert_eq!(old.admin().post(&format!("{PODS}/a/binding"), &binding).await.0, 201);
}

#[tokio::test]
async fn a_status_update_keeps_the_claim_statuses_that_it_omits() {
    let (old, new) = both().await;
    let (mut sent, path) = (pod("a"), format!("{PODS}/a/status"));
    sent["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "t"}]);
    new.admin().post(PODS, &sent).await;
    let statuses = json!([{"name": "gpu", "resourceClaimName": "a-gpu"}]);
    new.admin().patch(&path, "merge", &json!({"status": {"resourceClaimStatuses": statuses}})).await;
    for (server, message, expected) in [(&new, "new", statuses), (&old, "old", Value::Null)] {
        let (_, mut stored) = server.admin().get(&path).await;
        stored["status"] = json!({"phase": "Pending", "message": message});
        let status = server.admin().put(&path, &stored).await.1["status"].take();
        assert_eq!((&status["resourceClaimStatuses"], &status["message"]), (&expected, &json!(message)));
    }
}

#[tokio::test]
async fn pod_level_limits_default_to_those_of_the_containers() {
    let (old, new) = both().await;
    let sent = |name: &str, whole: &Value| {
        let mut pod = pod(name);
        pod["spec"]["resources"] = whole.clone();
        pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "1"}, "limits": {"cpu": "3"}});
        pod
    };
    let (requests, admin) = (json!({"requests": {"cpu": "2"}}), new.admin());
    let defaulted = json!({"requests": {"cpu": "2"}, "limits": {"cpu": "3"}});
    assert_eq!(old.admin().post(PODS, &sent("old", &requests)).await.1["spec"]["resources"], requests);
    assert_eq!(admin.post(PODS, &sent("new", &requests)).await.1["spec"]["resources"], defaulted);
    let (label, omitted) = (json!({"metadata": {"labels": {"a": "b"}}}), json!({"spec": {"resources": null}}));
    for (server, path, patch, expected) in [
        (&new, "old", &label, &requests),
        (&new, "old/resize", &label, &requests),
        (&old, "new", &label, &defaulted),
        (&new, "new", &omitted, &defaulted),
        (&new, "new/resize", &omitted, &defaulted),
        (&new, "new/resize", &json!({"spec": {"resources": {"limits": null}}}), &defaulted),
    ] {
        let (_, pod) = server.admin().patch(&format!("{PODS}/{path}"), "merge", patch).await;
        assert_eq!(&pod["spec"]["resources"], expected, "{path} {patch}: {pod}");
    }
    for (server, name) in [(&old, "empty-old"), (&new, "empty-new")] {
        let (_, created) = server.admin().post(PODS, &sent(name, &json!({"requests": {}, "limits": {}}))).await;
        assert_eq!(created["status"]["qosClass"], "Burstable", "{created}");
    }
}

#[tokio::test]
async fn only_a_watch_list_is_compressed() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    const WATCH_LIST: &str = "sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan";
    const SIZE: usize = 100_000;
    let (old, new) = both().await;
    for name in ["a", "b"] {
        new.admin().post(MAPS, &config_map(name, json!({"k": "v".repeat(SIZE)}))).await;
    }
    let watch = async |server: &Harness, query: &str, encoding: &str| {
        let request = Request::get(format!("{MAPS}?watch=1&{query}")).header("accept-encoding", encoding);
        server.admin().0.send(request.body(Vec::new().into()).expect("a request")).await.expect("a response")
    };
    for (server, query, encoding) in [(&old, WATCH_LIST, "gzip"), (&new, "", "gzip"), (&new, WATCH_LIST, "identity")] {
        assert_eq!(watch(server, query, encoding).await.headers().get("content-encoding"), None, "{query} {encoding}");
    }
    new.admin().post(DEFINITIONS, &custom_resources::definition()).await;
    custom_resources::until(&new.admin(), TABS, 200).await;
    let (path, gzip) = (format!("{TABS}?watch=1&timeoutSeconds=1&{WATCH_LIST}"), [("accept-encoding", "gzip")]);
    assert_eq!(new.admin().exchange(Method::GET, &path, &gzip, Vec::new()).await.1["content-encoding"], "gzip");

    let response = watch(&new, WATCH_LIST, "gzip").await;
    assert_eq!(response.headers()["content-encoding"], "gzip");
    let (mut body, mut received) = (response.into_body(), Vec::new());
    let mut read_until = async |wanted: &str| loop {
        let frame = body.frame().await.expect("the watch stays open").expect("a frame");
        received.extend(frame.into_data().expect("data"));
        let mut text = String::new();
        if flate2::read::MultiGzDecoder::new(&received[..]).read_to_string(&mut text).is_ok() && text.contains(wanted) {
            let event = |line| serde_json::from_str::<Value>(line).expect("an event")["type"].take();
            break (json!(Vec::from_iter(text.lines().map(event))), received.len());
        }
    };
    let (events, bytes) = read_until("initial-events-end").await;
    assert_eq!((events, bytes < SIZE / 10), (json!(["ADDED", "ADDED", "BOOKMARK"]), true));
    new.admin().post(MAPS, &config_map("later", json!({}))).await;
    assert_eq!(read_until("later").await.0, json!(["ADDED", "ADDED", "BOOKMARK", "ADDED"]));
}
