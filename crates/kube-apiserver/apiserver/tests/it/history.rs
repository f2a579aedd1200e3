//! The `history` subresource: what it records, who may read it, and what reaches the store.

use std::io::Read as _;

use base64::prelude::*;
use etcd_client::{GetOptions, KeyValue};
use rand::prelude::*;
use serde_json::{Value, json};

use crate::custom_resources;
use crate::harness::{Client, Harness, config_map, deployment, until};
use crate::metrics::sum;
use crate::mock_server::file;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Creates an object and returns its path.
async fn create(c: &Client, collection: &str, object: Value) -> String {
    let (code, created) = c.post(&format!("{collection}?fieldManager=creator"), &object).await;
    assert_eq!(code, 201, "{created}");
    format!("{collection}/{}", api::meta::name(&created))
}

async fn patch(c: &Client, path: &str, manager: &str, patch: Value) {
    let (code, body) = c.patch(&format!("{path}?fieldManager={manager}"), "merge", &patch).await;
    assert_eq!(code, 200, "{body}");
}

async fn delete(c: &Client, path: &str) {
    assert_eq!(c.delete(path, &json!({})).await.0, 200);
}

async fn history(c: &Client, path: &str) -> Value {
    let (code, history) = c.get(&format!("{path}/history")).await;
    assert_eq!(code, 200, "{history}");
    history
}

/// Returns the operation, the manager and one field of each version.
async fn summary(c: &Client, path: &str, pointer: &str) -> Vec<String> {
    let line = |v: &Value| format!("{} {} {}", v["operation"], v["manager"], json!(v["object"].pointer(pointer)));
    history(c, path).await["versions"].as_array().expect("a list").iter().map(|v| line(v).replace('"', "")).collect()
}

async fn store(h: &Harness) -> etcd_client::Client {
    etcd_client::Client::connect([&h.store_url], None).await.expect("the store")
}

async fn segments(h: &Harness, resource: &str) -> Vec<KeyValue> {
    let (prefix, options) = (format!("/registry.history/{resource}"), GetOptions::new().with_prefix());
    store(h).await.get(prefix, Some(options)).await.expect("read").take_kvs()
}

/// Counts the segments that hold objects. Those that only name users have an empty Bloom filter.
async fn object_segments(h: &Harness, resource: &str) -> usize {
    segments(h, resource).await.iter().filter(|segment| !segment.key().ends_with(b"_0")).count()
}

/// Returns the operation, the name and the user of each change in a namespace.
async fn timeline(c: &Client, namespace: &str) -> Vec<String> {
    let (code, timeline) = c.get(&format!("/apis/history.coxswain.io/v1/namespaces/{namespace}/timeline")).await;
    assert_eq!(code, 200, "{timeline}");
    let line = |v: &Value| format!("{} {} {}", v["operation"], v["name"], v["user"]).replace('"', "");
    timeline["changes"].as_array().expect("a list").iter().map(line).collect()
}

async fn another(h: &Harness, flags: &[&str]) -> Harness {
    let server = h.beside(flags).await;
    server.wait_ready().await;
    server
}

#[tokio::test]
async fn changes_survive_restart_and_compaction_and_all_servers_agree() {
    let mut first = Harness::start().await;
    let c = first.admin();
    let web = create(&c, "/apis/apps/v1/namespaces/default/deployments", deployment("web")).await;
    patch(&c, &format!("{web}/status"), "controller", json!({"status": {"replicas": 1}})).await;
    assert_eq!(summary(&c, &web, "/status").await, ["Earliest creator null"]);
    assert_eq!(object_segments(&first, "deployments").await, 0, "creates and status writes store no object");
    patch(&c, &web, "ann", json!({"spec": {"replicas": 2}})).await;
    patch(&c, &web, "ann", json!({"spec": {"replicas": 3}})).await;
    first.drain().await;
    let revision = first.api.store.revision().await.expect("a revision");
    store(&first).await.compact(revision.cast_signed(), None).await.expect("compacted");

    let (second, third) = (another(&first, &[]).await, another(&first, &["--advertise-address=10.77.0.2"]).await);
    let (a, b) = (second.admin(), third.admin());
    patch(&a, &format!("{web}/scale"), "scaler", json!({"spec": {"replicas": 4}})).await;
    delete(&b, &web).await;
    let (from_a, from_b) = tokio::join!(history(&a, &web), history(&b, &web));
    assert_eq!((&from_a, &from_a["currentUID"]), (&from_b, &Value::Null));
    let expected = ["Earliest creator 1", "Updated ann 2", "Updated ann 3", "Updated scaler 4", "Deleted null 4"];
    assert_eq!(summary(&a, &web, "/spec/replicas").await, expected);

    create(&a, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", custom_resources::definition()).await;
    let tabs = "/apis/stable.example.com/v1/namespaces/default/crontabs";
    tokio::join!(custom_resources::until(&a, tabs, 200), custom_resources::until(&b, tabs, 200));
    let tab = create(&a, tabs, custom_resources::tab("t", json!({"cron": "a"}))).await;
    patch(&a, &tab, "bob", json!({"spec": {"cron": "b"}})).await;
    until("it is stored without a read", async || object_segments(&first, "stable.example.com").await > 0).await;
    for c in [&a, &b] {
        assert_eq!(summary(c, &tab, "/spec/cron").await, ["Earliest creator a", "Updated bob b"]);
    }
    assert_eq!(object_segments(&first, "stable.example.com").await, 1, "only one server stores a change");

    for (path, expected) in [
        ("/apis/coordination.k8s.io/v1/namespaces/default/leases/x/history", 400),
        ("/apis/events.k8s.io/v1/namespaces/default/events/x/history", 400),
        ("/api/v1/namespaces/default/nodes/x/history", 404),
        ("/api/v1/namespaces/default/namespaces/kube-system/history", 404),
        ("/api/v1/pods/x/history", 404),
        ("/api/v1/watch/nodes/x/history", 405),
    ] {
        assert_eq!(a.get(path).await.0, expected, "{path}");
    }
    assert!(!a.get("/apis/apps/v1").await.1.to_string().contains("history"));
}

#[tokio::test]
async fn the_timeline_names_users_whichever_server_stores_the_change() {
    let first = Harness::start().await;
    let second = another(&first, &["--advertise-address=10.77.0.2"]).await;
    let (ann, bob) = (first.user("ann", Some("system:masters")), second.user("bob", Some("system:masters")));
    let map = create(&ann, "/api/v1/namespaces/kube-public/configmaps", config_map("m", json!({}))).await;
    patch(&bob, &map, "editor", json!({"data": {"k": "1"}})).await;
    delete(&ann, &map).await;
    let expected = ["Created m ann", "Updated m bob", "Deleted m ann"];
    until("both servers have stored their users", async || timeline(&ann, "kube-public").await == expected).await;
    assert_eq!(timeline(&bob, "kube-public").await, expected);
    for (filter, count) in
        [("inNamespace=&inNamespace=kube-public&exclude=pods", 3), ("inNamespace=", 0), ("exclude=configmaps", 0)]
    {
        let (_, all) = bob.get(&format!("/apis/history.coxswain.io/v1/timeline?{filter}")).await;
        let changes = all["changes"].as_array().expect("a list");
        assert_eq!(changes.iter().filter(|change| change["name"] == "m").count(), count, "{filter}");
    }
}

#[tokio::test]
async fn a_tenant_needs_both_permissions_and_sees_no_earlier_namespace() {
    let dir = tempfile::tempdir().expect("a directory");
    let rule = json!({"level": "RequestResponse", "userGroups": ["tenants"], "omitStages": ["RequestReceived"]});
    let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [rule]}).to_string();
    let (policy, log) = (file(&dir, "policy.yaml", &policy), file(&dir, "audit.log", ""));
    let mut h = Harness::with_flags(&["--audit-policy-file", &policy, "--audit-log-path", &log]).await;
    let (c, namespace) = (h.admin(), "/api/v1/namespaces/shop");
    let move_in = async |tenant: &str| {
        create(&c, "/api/v1/namespaces", json!({"metadata": {"name": "shop", "labels": {"of": tenant}}})).await;
        let map = create(&c, &format!("{namespace}/configmaps"), config_map("m", json!({"of": tenant}))).await;
        delete(&c, &map).await;
        map
    };
    move_in("old").await;
    let (_, mut terminating) = c.delete(namespace, &json!({})).await;
    terminating["spec"] = json!({});
    assert_eq!(c.put(&format!("{namespace}/finalize"), &terminating).await.0, 200);
    let map = move_in("new").await;

    for (role, user) in [("system:aggregate-to-view", "viewer"), ("system:history-viewer", "historian")] {
        let subjects = [user, "both"].map(|name| json!({"kind": "User", "name": name}));
        let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role});
        let binding = json!({"metadata": {"name": user}, "roleRef": role, "subjects": subjects});
        create(&c, "/apis/rbac.authorization.k8s.io/v1/namespaces/shop/rolebindings", binding).await;
        assert_eq!(h.user(user, Some("tenants")).get(&format!("{map}/history")).await.0, 403, "{user}");
    }
    let tenant = h.user("both", Some("tenants"));
    let all = ["Earliest creator old", "Deleted null old", "Earliest creator new", "Deleted null new"];
    assert_eq!(summary(&c, &map, "/data/of").await, all);
    assert_eq!(summary(&tenant, &map, "/data/of").await, all[2..]);
    assert_eq!(summary(&c, namespace, "/metadata/labels/of").await[0], all[0]);
    assert_eq!(summary(&tenant, namespace, "/metadata/labels/of").await, all[2..3]);

    h.drain().await;
    let decision = |line: &str| {
        let event: Value = serde_json::from_str(line).expect("JSON");
        // An error is recorded as a Status, but a history never is.
        let expected = (event["responseStatus"]["code"] == 403).then_some(true);
        let recorded = event.get("responseObject").map(|object| object["kind"] == "Status");
        assert!(event["objectRef"]["subresource"] == "history" && recorded == expected, "{event}");
        event["annotations"]["authorization.k8s.io/decision"].clone()
    };
    let decisions = Vec::from_iter(std::fs::read_to_string(log).expect("the log").lines().map(decision));
    assert_eq!(decisions, ["forbid", "forbid", "allow", "allow"]);
}

#[tokio::test]
async fn secret_values_are_never_stored_and_encryption_keys_can_be_removed() {
    let dir = tempfile::tempdir().expect("a directory");
    let flag = |provider: &str| {
        let providers = json!([{provider: {"keys": [{"name": "k", "secret": BASE64_STANDARD.encode([7; 32])}]}}]);
        let config = json!({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
            "resources": [{"resources": ["deployments.apps"], "providers": providers}],
        });
        format!("--encryption-provider-config={}", file(&dir, provider, &config.to_string()))
    };
    let mut h = Harness::with_flags(&[&flag("aescbc")]).await;
    let (c, secrets) = (h.admin(), "/api/v1/namespaces/default/secrets");
    let annotations = json!({"kubectl.kubernetes.io/last-applied-configuration": "sesame", "copy": "sesame"});
    let secret = json!({"metadata": {"name": "s", "annotations": annotations}, "data": {"a": "sesame00", "b": ""}});
    let secret = create(&c, secrets, secret).await;
    patch(&c, &secret, "ann", json!({"data": {"a": "sesame01"}})).await;
    patch(&c, &secret, "bob", json!({"data": {"b": "sesame02"}})).await;
    let shown = history(&c, &secret).await;
    assert!(shown["redacted"] == true && !shown.to_string().contains("sesame"), "{shown}");
    let changed = format!("<redacted, changed in {}>", shown["versions"][1]["resourceVersion"].as_str().expect("text"));
    let expected =
        ["Earliest creator <redacted>", &format!("Updated ann {changed}"), &format!("Updated bob {changed}")];
    assert_eq!(summary(&c, &secret, "/data/a").await, expected);
    delete(&c, &secret).await;
    assert_eq!(c.post(secrets, &history(&c, &secret).await["versions"][3]["object"]).await.0, 400);
    let mut stored = Vec::new();
    for segment in segments(&h, "secrets").await {
        let compressed = segment.value().strip_prefix(b"{\"history\":1}\n").expect("the header");
        flate2::read::ZlibDecoder::new(compressed).read_to_end(&mut stored).expect("zlib");
    }
    let stored = String::from_utf8_lossy(&stored);
    assert!(stored.contains("<redacted>") && !stored.contains("sesame"), "{stored}");

    let web = create(&c, "/apis/apps/v1/namespaces/default/deployments", deployment("web")).await;
    delete(&c, &web).await;
    assert_eq!(summary(&c, &web, "/spec/replicas").await, ["Earliest creator 1", "Deleted null 1"]);
    assert!(segments(&h, "deployments").await[0].value().starts_with(b"k8s:enc:aescbc:v1:k:"));
    h.drain().await;
    let rotated = another(&h, &[&flag("aesgcm")]).await;
    let lost = history(&rotated.admin(), &web).await;
    assert!(lost["versions"] == json!([]) && lost["warnings"].to_string().contains("encryption key"), "{lost}");
}

#[tokio::test]
async fn the_flags_bound_the_history() {
    let mut h = Harness::with_flags(&["--history-max-size-mib=1"]).await;
    let (c, mut rng) = (h.admin(), StdRng::seed_from_u64(1));
    // An old segment that leaves too little room, but no longer counts against the write rate.
    let old = format!("pods/default/0_{:020}_000000_{}_900000_0", 0, jiff::Timestamp::now().as_second() - 3000);
    store(&h).await.put(format!("/registry.history/{old}"), "", None).await.expect("written");
    store(&h).await.put("/registry/history-cursor", "", None).await.expect("written");
    let quiet = create(&c, "/api/v1/namespaces/kube-public/configmaps", config_map("m", json!({"k": "1"}))).await;
    patch(&c, &quiet, "ann", json!({"data": {"k": "2"}})).await;
    let noisy = create(&c, MAPS, config_map("m", json!({}))).await;
    for _ in 0..10 {
        let random: String = (0..80_000).map(|_| char::from(rng.sample(rand::distr::Alphanumeric))).collect();
        patch(&c, &noisy, "noise", json!({"data": {"k": random}})).await;
    }
    assert_eq!(summary(&c, &noisy, "/kind").await.last().expect("a version"), "Unrecorded null ConfigMap");
    // After the changes expire, only the times in managedFields show the last writer, and they are in seconds.
    let second = jiff::Timestamp::now().as_second();
    until("the next second", async || jiff::Timestamp::now().as_second() > second).await;
    patch(&c, &quiet, "bob", json!({"data": {"k": "3"}})).await;
    assert_eq!(summary(&c, &quiet, "/data/k").await, ["Earliest creator 1", "Updated ann 2", "Updated bob 3"]);
    let stored = segments(&h, "").await;
    assert!(stored.iter().all(|segment| segment.lease() != 0), "the old segment is evicted, and the others expire");
    assert!(stored.iter().map(|segment| segment.value().len()).sum::<usize>() <= 1 << 20);
    assert!(sum(&c, "apiserver_history_changes_total", "result=rate_limited").await > 0.0);
    h.assert_metrics(&["apiserver_history_evicted_segments_total 1", "apiserver_history_size_bytes "]).await;
    h.drain().await;

    let brief = another(&h, &["--history-retention=1s"]).await;
    let c = brief.admin();
    until("the changes expire", async || summary(&c, &quiet, "/data/k").await == ["Earliest bob 3"]).await;
    delete(&c, &quiet).await;
    history(&c, &quiet).await;
    assert!(segments(&h, "configmaps/default").await.is_empty());

    let disabled = another(&h, &["--history-retention=0"]).await;
    let (code, status) = disabled.admin().get(&format!("{noisy}/history")).await;
    assert!(code == 400 && status.to_string().contains("--history-retention"), "{status}");
}
