//! Priority and fairness: what a request is taken for, and the objects that say so.

use http::Method;
use serde_json::{Value, json};

use crate::customs::{until, until_that};
use crate::harness::{Harness, config_map};

const SCHEMAS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas";
const LEVELS: &str = "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_classified_by_objects() {
    let h = Harness::start().await;
    let c = h.admin();
    let level = json!({"apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "PriorityLevelConfiguration",
        "metadata": {"name": "mine"}, "spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 1,
            "limitResponse": {"type": "Reject"}}}});
    let (code, level) = c.post(LEVELS, &level).await;
    assert_eq!(code, 201, "{level}");
    let rule = json!({"subjects": [{"kind": "User", "user": {"name": "ann"}}],
        "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}]});
    let schema = json!({"apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "FlowSchema",
        "metadata": {"name": "mine"}, "spec": {"matchingPrecedence": 300, "rules": [rule],
            "priorityLevelConfiguration": {"name": "mine"}, "distinguisherMethod": {"type": "ByUser"}}});
    let (code, schema) = c.post(SCHEMAS, &schema).await;
    assert_eq!(code, 201, "{schema}");
    let path = format!("{SCHEMAS}/mine");
    let told = until_that(&c, &path, |_, s| s["status"]["conditions"][0]["status"] == "False");
    assert_eq!(told.await["status"]["conditions"][0]["reason"], "Found");

    let ann = h.user("ann", None);
    let (_, headers, _) = ann.exchange(Method::GET, "/version", &[], Vec::new()).await;
    let uid = |object: &Value| object["metadata"]["uid"].as_str().map(str::to_owned);
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
    assert_eq!(header("x-kubernetes-pf-flowschema-uid"), uid(&schema));
    assert_eq!(header("x-kubernetes-pf-prioritylevel-uid"), uid(&level));

    // Without its level a schema leaves its requests to the next one.
    c.delete(&format!("{LEVELS}/mine"), &json!({})).await;
    until_that(&c, &path, |_, s| s["status"]["conditions"][0]["status"] == "True").await;
    let (_, headers, _) = ann.exchange(Method::GET, "/version", &[], Vec::new()).await;
    let (_, next) = c.get(&format!("{SCHEMAS}/global-default")).await;
    assert_eq!(headers["x-kubernetes-pf-flowschema-uid"].to_str().ok(), uid(&next).as_deref());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_must_be_there_comes_back() {
    let h = Harness::start().await;
    let c = h.admin();
    let path = format!("{SCHEMAS}/catch-all");
    let (code, before) = c.get(&path).await;
    assert_eq!((code, &before["spec"]["matchingPrecedence"]), (200, &json!(10_000)), "{before}");
    assert_eq!(c.patch(&path, "merge", &json!({"spec": {"matchingPrecedence": 5}})).await.0, 422);
    let suggested = format!("{SCHEMAS}/kube-scheduler");
    let annotations = json!({"apf.kubernetes.io/autoupdate-spec": "false"});
    c.patch(&path, "merge", &json!({"metadata": {"annotations": annotations}})).await;
    assert_eq!(c.delete(&suggested, &json!({})).await.0, 200);
    until(&c, &suggested, 200).await;
    until_that(&c, &path, |_, s| s["metadata"]["annotations"] == before["metadata"]["annotations"]).await;
    assert_eq!(c.delete(&path, &json!({})).await.0, 200);
    let uid = &before["metadata"]["uid"];
    until_that(&c, &path, |code, again| code == 200 && again["metadata"]["uid"] != *uid).await;
    let (code, refused) = c.post(LEVELS, &json!({"metadata": {"name": "x"}, "spec": {"type": "Limited"}})).await;
    let why = "spec.limited: Required value: must not be empty when type is Limited";
    assert!(code == 422 && refused["message"].as_str().is_some_and(|m| m.contains(why)), "{refused}");

    let own = json!({"status": {"conditions": [{"type": "Own", "status": "True"}]}});
    c.patch(&format!("{path}/status"), "merge", &own).await;
    let told = until_that(&c, &path, |_, s| s["status"]["conditions"][1]["type"] == "Dangling").await;
    assert_eq!(told["status"]["conditions"][0]["type"], "Own");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_that_is_not_read_has_its_seat_until_its_time_is_up() {
    assert!(stall("timeout=8s").await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn so_has_the_initial_state_of_a_watch() {
    // Its reader is let go at about the same time: the answer may be whole or not.
    drop(stall("watch=1&timeoutSeconds=1").await);
}

/// Fills a level with answers that nobody reads, waits until it has room again, and reads the first.
async fn stall(query: &str) -> kube::Result<bytes::Bytes> {
    let h = Harness::with_flags(&["--request-timeout=12s"]).await;
    let (c, maps) = (h.admin(), "/api/v1/namespaces/default/configmaps");
    for n in 0..24 {
        c.post(maps, &config_map(&format!("m{n}"), json!({"k": "v".repeat(1_000_000)}))).await;
    }
    let limited =
        json!({"nominalConcurrencyShares": 1, "borrowingLimitPercent": 0, "limitResponse": {"type": "Reject"}});
    c.post(LEVELS, &json!({"metadata": {"name": "few"}, "spec": {"type": "Limited", "limited": limited}})).await;
    let rule = json!({"subjects": [{"kind": "User", "user": {"name": "ann"}}],
        "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]}]});
    let spec = json!({"rules": [rule], "priorityLevelConfiguration": {"name": "few"}});
    c.post(SCHEMAS, &json!({"metadata": {"name": "few"}, "spec": spec})).await;
    let binding = crate::access::binding("ClusterRoleBinding", "ann", "cluster-admin", "ann");
    c.post("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await;
    until_that(&c, &format!("{SCHEMAS}/few"), |_, s| s["status"]["conditions"][0]["status"] == "False").await;

    let mut stalled = Vec::new();
    loop {
        let request = http::Request::get(format!("{maps}?{query}")).header("accept-encoding", "identity");
        let answer =
            h.user("ann", None).0.send(request.body(Vec::new().into()).expect("a request")).await.expect("a head");
        if answer.status() == 429 {
            break;
        }
        stalled.push(answer.into_body());
        assert!(stalled.len() < 50, "the level has three seats");
    }
    let (_, metrics) = c.get("/metrics").await;
    let seats = |line: &str| metrics.as_str().is_some_and(|all| all.contains(&format!("{line}}} {}\n", stalled.len())));
    assert!(seats(r#"nominal_limit_seats{priority_level="few""#), "{metrics}");
    assert_eq!(c.get("/debug/api_priority_and_fairness/dump_queues").await.0, 200);
    until(&h.user("ann", None), &format!("{maps}/none"), 404).await;
    stalled.remove(0).collect_bytes().await
}
