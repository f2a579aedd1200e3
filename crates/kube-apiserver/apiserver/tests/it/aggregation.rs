//! Aggregated API servers.

use futures::{AsyncBufReadExt as _, StreamExt as _};
use http::{Method, Request};
use serde_json::{Value, json};

use crate::custom_resources::{DEFINITIONS, PATIENCE, TABS, conditions, definition, tab, until, until_that};
use crate::harness::{Client, Harness};
use crate::streams;

const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// Registers an APIService for another server, behind a Service on this machine.
async fn register(front: &Client, group: &str, port: u16, ca_bundle: &str) -> String {
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "api"},
        "spec": {"type": "ExternalName", "externalName": "localhost"}});
    let (code, made) = front.post("/api/v1/namespaces/default/services", &service).await;
    assert_eq!(code, 201, "{made}");
    let object = json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": {"name": format!("v1.{group}")},
        "spec": {"group": group, "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 10,
            "caBundle": ca_bundle, "service": {"namespace": "default", "name": "api", "port": port}},
    });
    let (code, made) = front.post(SERVICES, &object).await;
    assert_eq!(code, 201, "{made}");
    format!("{SERVICES}/v1.{group}")
}

fn reason(service: &Value) -> &str {
    service["status"]["conditions"][0]["reason"].as_str().unwrap_or_default()
}

/// The only version of a group in aggregated discovery.
async fn listed(client: &Client, group: &str) -> Value {
    let (_, _, found) = client.exchange(Method::GET, "/apis", &[("accept", AGGREGATED)], Vec::new()).await;
    let mut groups = found["items"].as_array().into_iter().flatten();
    groups.find(|item| item["metadata"]["name"] == group).map(|item| item["versions"][0].clone()).unwrap_or_default()
}

/// Starts two API servers. The first proxies to the second, which trusts it as a front proxy.
async fn two() -> (Harness, Harness) {
    let front = Harness::start().await;
    let authority = format!("--requestheader-client-ca-file={}", front.dir.path().join("ca.crt").display());
    let flags = [
        authority.as_str(),
        "--requestheader-allowed-names=front-proxy-client",
        "--requestheader-username-headers=X-Remote-User",
        "--requestheader-group-headers=X-Remote-Group",
        "--requestheader-extra-headers-prefix=X-Remote-Extra-",
    ];
    let back = Harness::with_flags(&flags).await;
    let c = back.admin();
    assert_eq!(c.post(DEFINITIONS, &definition()).await.0, 201);
    until_that(&c, &format!("{DEFINITIONS}/crontabs.stable.example.com"), |_, found| {
        conditions(found).contains(&("Established", "True"))
    })
    .await;
    (front, back)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_server_serves_a_group() {
    let (front, back) = two().await;
    let (c, direct) = (front.admin(), back.admin());
    assert_eq!(c.get(TABS).await.0, 404);
    let service = register(&c, "stable.example.com", back.port(), &back.ca_bundle()).await;
    until_that(&c, &service, |_, found| reason(found) == "Passed").await;

    let (_, group) = c.get("/apis/stable.example.com").await;
    assert_eq!((&group["kind"], &group["preferredVersion"]["version"]), (&json!("APIGroup"), &json!("v1")), "{group}");
    let version = listed(&c, "stable.example.com").await;
    assert_eq!((&version["freshness"], &version["resources"][0]["resource"]), (&json!("Current"), &json!("crontabs")));
    let index =
        until_that(&c, "/openapi/v3", |_, index| index["paths"]["apis/stable.example.com/v1"].is_object()).await;
    let url = index["paths"]["apis/stable.example.com/v1"]["serverRelativeURL"].as_str().expect("a document");
    assert!(c.get(url).await.1["components"]["schemas"]["com.example.stable.v1.CronTab"].is_object());

    let watched = Request::get(format!("{TABS}?watch=1")).body(Vec::new()).expect("a request");
    let mut lines = Box::pin(c.0.request_stream(watched).await.expect("a stream")).lines();
    let (code, made) = c.post(TABS, &tab("a", json!({"cron": "*"}))).await;
    assert_eq!((code, &made["spec"]["replicas"]), (201, &json!(1)), "{made}");
    assert_eq!(direct.get(&format!("{TABS}/a")).await.0, 200);
    for odd in ["a%2Fstatus", "a/status/%2e%2e"] {
        assert_eq!(c.get(&format!("{TABS}/{odd}")).await.0, 400);
    }
    let event = tokio::time::timeout(PATIENCE, lines.next()).await.expect("an event").expect("a line").expect("text");
    assert!(event.contains(r#""type":"ADDED""#) && event.contains(r#""name":"a""#), "{event}");

    let binding = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": {"name": "jane"}, "subjects": [{"kind": "User", "name": "jane"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}});
    assert_eq!(c.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await.0, 201);
    let jane = front.user("jane", None);
    until(&jane, "/api/v1/nodes", 200).await;
    let boast = [("x-remote-user", "admin"), ("x-remote-group", "system:masters")];
    let (code, _, refused) = jane.exchange(Method::GET, TABS, &boast, Vec::new()).await;
    let message = refused["message"].as_str().unwrap_or_default();
    assert!(code == 403 && message.contains(r#"User "jane" cannot list resource "crontabs""#), "{refused}");

    assert_eq!(c.delete("/api/v1/namespaces/default/services/api", &json!({})).await.0, 200);
    until_that(&c, &service, |_, found| reason(found) == "ServiceNotFound").await;
    assert_eq!(c.get(TABS).await, (503, json!("service unavailable\n")));
    let unavailable = crate::metrics::sum(&c, "aggregator_unavailable_apiservice", "name=v1.stable.example.com").await;
    assert_eq!(unavailable, 1.0);
    let times = crate::metrics::sum(&c, "aggregator_unavailable_apiservice_total", "reason=ServiceNotFound").await;
    assert!(times >= 1.0, "{times}");
    let version = listed(&c, "stable.example.com").await;
    assert_eq!((&version["freshness"], &version["resources"][0]["resource"]), (&json!("Stale"), &json!("crontabs")));
    assert_eq!(c.delete(&service, &json!({})).await.0, 200);
    until(&c, "/apis/stable.example.com", 404).await;
    assert_eq!(c.get(TABS).await.0, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_go_through_to_another_server() {
    let h = Harness::start().await;
    let port = streams::kubelet(&h).await;
    let c = h.admin();
    let service = register(&c, "echo.example.com", port, &h.ca_bundle()).await;
    until_that(&c, &service, |_, found| reason(found) == "Passed").await;
    let path = "/apis/echo.example.com/v1/namespaces/a/things/b/exec?command=a%2Fb";
    streams::upgraded(&h, path, path).await;
    assert_eq!(c.exchange(Method::GET, path, &[], Vec::new()).await.1.get("content-type"), None, "it has named none");
    let index = until_that(&c, "/openapi/v3", |_, index| index["paths"]["apis/echo.example.com/v1"].is_object()).await;
    let url = index["paths"]["apis/echo.example.com/v1"]["serverRelativeURL"].as_str().expect("a document");
    assert_eq!(c.get(url).await.1["components"]["schemas"], json!({"Thing": {}}), "made of its v2");
    let patch = json!({"spec": {"caBundle": null}});
    assert_eq!(c.patch(&service, "merge", &patch).await.0, 200);
    let found = until_that(&c, &service, |_, found| reason(found) == "FailedDiscoveryCheck").await;
    let message = found["status"]["conditions"][0]["message"].as_str().unwrap_or_default();
    let start = format!("failing or missing response from https://localhost:{port}/apis/echo.example.com/v1: ");
    assert!(message.starts_with(&start), "{message}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_served_here_has_api_services() {
    let h = Harness::with_flags(&[]).await;
    let c = h.admin();
    let apps = until(&c, &format!("{SERVICES}/v1.apps"), 200).await;
    let managed = |service: &Value| service["metadata"]["labels"]["kube-aggregator.kubernetes.io/automanaged"].clone();
    assert_eq!((managed(&apps), reason(&apps)), (json!("onstart"), "Local"));
    until(&c, &format!("{SERVICES}/v1."), 200).await;
    assert_eq!(c.post(DEFINITIONS, &definition()).await.0, 201);
    let path = format!("{SERVICES}/v1.stable.example.com");
    let custom = until(&c, &path, 200).await;
    assert_eq!((managed(&custom), &custom["spec"]["groupPriorityMinimum"]), (json!("true"), &json!(1000)));
    let (_, groups) = c.get("/apis").await;
    let names: Vec<&str> =
        groups["groups"].as_array().into_iter().flatten().filter_map(|group| group["name"].as_str()).collect();
    assert_eq!(names[..3], ["apiregistration.k8s.io", "apps", "events.k8s.io"]);
    // A deleted APIService is recreated while its CRD exists.
    let uid = custom["metadata"]["uid"].clone();
    assert_eq!(c.delete(&path, &json!({})).await.0, 200);
    until_that(&c, &path, |code, found| code == 200 && found["metadata"]["uid"] != uid).await;
    assert_eq!(c.delete(&format!("{DEFINITIONS}/crontabs.stable.example.com"), &json!({})).await.0, 200);
    until(&c, &path, 404).await;

    let map = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    let published = until(&c, map, 200).await;
    assert!(published["data"]["client-ca-file"].as_str().is_some_and(|pem| pem.starts_with("-----BEGIN CERT")));
}
