//! Listing and deleting objects that cannot be decrypted or decoded.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU16, Ordering};

use serde_json::{Value, json};

use crate::custom_resources::{self, DEFINITIONS, TABS};
use crate::encryption::{configure, failing_plugin, with_secret};
use crate::harness::{Harness, until};

const AT_1_37: &str = "--emulated-version=1.37";
const OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

fn unsafe_with(mut options: Value) -> Value {
    options[OPTION] = true.into();
    options
}

#[tokio::test]
async fn only_an_unreadable_object_is_deleted_unsafely_and_lists_recover() {
    let new = with_secret(&[AT_1_37]).await;
    let old = new.beside(&[]).await;
    old.wait_ready().await;
    let mut store = etcd_client::Client::connect([&new.store_url], None).await.expect("the store");
    let corrupt = [
        ("no-key", "k8s:enc:aesgcm:v1:lost:x"),
        ("no-object", "garbage"),
        ("truncated", r#"{"kind":"Secret","apiVersion":"v1","metadata":{}"#),
    ];
    let keys = corrupt.map(|(name, _)| format!("/registry/secrets/default/{name}"));
    for (key, (_, value)) in keys.iter().zip(corrupt) {
        store.put(key.as_str(), value, None).await.expect("written");
    }
    let (admin, path, plain) = (new.admin(), |name: &str| format!("{SECRETS}/{name}"), unsafe_with(json!({})));
    let cached = format!("{SECRETS}?resourceVersion=0");
    until("all are named", async || {
        let (_, status) = admin.get(&cached).await;
        let causes = status["details"]["causes"].as_array().into_iter().flatten();
        causes.map(|cause| &cause["field"]).eq(&keys)
    })
    .await;
    let (code, status) = admin.get(SECRETS).await;
    assert_eq!((code, &status["reason"]), (500, &json!("StorageReadError")));
    assert_eq!(old.admin().get(SECRETS).await.1["reason"], "InternalError");
    assert_eq!(old.admin().delete(&path("no-key"), &plain).await.0, 500);

    for (path, options, expected) in [
        (path("no-key"), json!({}), 500),
        (path("s"), plain.clone(), 409),
        (path("s"), unsafe_with(json!({"dryRun": ["All"]})), 409),
        (path("absent"), plain.clone(), 404),
        (SECRETS.to_owned(), plain.clone(), 422),
        (path("no-key"), unsafe_with(json!({"gracePeriodSeconds": 0})), 422),
        (path("no-key"), unsafe_with(json!({"propagationPolicy": "Orphan"})), 422),
        (path("no-key"), unsafe_with(json!({"preconditions": {"uid": "u"}})), 422),
        (path("no-key"), unsafe_with(json!({"dryRun": ["All"]})), 200),
        (format!("{}?dryRun=All&{OPTION}=true", path("no-key")), Value::Null, 200),
    ] {
        let (code, status) = admin.delete(&path, &options).await;
        assert_eq!(code, expected, "{path} {options}: {status}");
    }

    let (ann, rbac) = (new.user("ann", None), "/apis/rbac.authorization.k8s.io/v1/namespaces/default");
    let grant = async |verb: &str| {
        let rules = json!([{"apiGroups": [""], "resources": ["secrets"], "verbs": [verb]}]);
        admin.post(&format!("{rbac}/roles"), &json!({"metadata": {"name": verb}, "rules": rules})).await;
        let binding = json!({"metadata": {"name": verb}, "roleRef": {"kind": "Role", "name": verb},
            "subjects": [{"kind": "User", "name": "ann"}]});
        assert_eq!(admin.post(&format!("{rbac}/rolebindings"), &binding).await.0, 201);
    };
    grant("delete").await;
    let (code, status) = ann.delete(&path("no-key"), &plain).await;
    assert!(code == 403 && status["message"].to_string().contains("not permitted to do"), "{status}");
    grant("unsafe-delete-ignore-read-errors").await;
    for (name, _) in corrupt {
        assert_eq!(ann.delete(&path(name), &plain).await.0, 200, "{name}");
    }
    for server in [&new, &old] {
        let listed = async || server.admin().get(&cached).await.1["items"].as_array().map(Vec::len);
        until("the cache recovers", async || listed().await == Some(1)).await;
    }
    assert_eq!(admin.post(SECRETS, &json!({"metadata": {"name": "no-key"}})).await.0, 201);
}

#[tokio::test]
async fn a_custom_resource_is_deleted_unsafely_but_no_pod_is_evicted_so() {
    let server = Harness::with_flags(&[AT_1_37]).await;
    let (admin, plain) = (server.admin(), unsafe_with(json!({})));
    admin.post(DEFINITIONS, &custom_resources::definition()).await;
    custom_resources::until(&admin, TABS, 200).await;
    let mut store = etcd_client::Client::connect([&server.store_url], None).await.expect("the store");
    store.put("/registry/stable.example.com/crontabs/default/a", "{", None).await.expect("written");
    assert_eq!(custom_resources::until(&admin, TABS, 500).await["reason"], "StorageReadError");
    assert_eq!(admin.delete(&format!("{}/a", TABS.replace("/v1/", "/v1beta1/")), &plain).await.0, 200);
    assert_eq!(custom_resources::until(&admin, TABS, 200).await["items"], json!([]));

    let eviction = json!({"metadata": {"name": "a"}, "deleteOptions": plain});
    assert_eq!(admin.post("/api/v1/namespaces/default/pods/a/eviction", &eviction).await.0, 422);
}

#[tokio::test]
async fn a_kms_outage_does_not_allow_an_unsafe_deletion() {
    const UNKNOWN: u16 = 2;
    const UNAVAILABLE: u16 = 14;
    let (dir, key) = (tempfile::tempdir().expect("a directory"), Arc::new(AtomicU8::new(b'a')));
    // The status of Decrypt for the keys `a` and `b`.
    let statuses = Arc::new([AtomicU16::new(0), AtomicU16::new(0)]);
    let set = |codes: [u16; 2]| statuses.iter().zip(codes).for_each(|(at, code)| at.store(code, Ordering::Relaxed));
    let (socket, shared) = (dir.path().join("kms.sock"), statuses.clone());
    failing_plugin(&socket, key.clone(), Arc::new(move |key| shared[usize::from(key - b'a')].load(Ordering::Relaxed)));
    let kms = json!({"kms": {"apiVersion": "v2", "name": "p", "endpoint": format!("unix://{}", socket.display())}});
    let flags = [AT_1_37, "--encryption-provider-config", &configure(&dir, &[&kms])];
    let first = with_secret(&flags).await;
    key.store(b'b', Ordering::Relaxed);
    set([UNAVAILABLE, 0]);
    // Unlike the first server, these have not cached the Secret's seed.
    let second = first.beside(&flags).await;
    second.wait_ready().await;
    let delete = async |server: &Harness| server.admin().delete(&format!("{SECRETS}/s"), &unsafe_with(json!({}))).await;
    std::fs::remove_file(&socket).expect("it is there");
    let unconnected = first.beside(&flags).await;

    assert_eq!(delete(&second).await.0, 503, "the key is unavailable");
    set([UNKNOWN, UNKNOWN]);
    assert_eq!(delete(&second).await.0, 503, "the key service is down");
    set([UNKNOWN, 0]);
    let (code, status) = delete(&unconnected).await;
    assert!(code == 503 && status["message"].to_string().contains("may be intact"), "{status}");
    assert_eq!(delete(&first).await.0, 409);
    assert_eq!(delete(&second).await.0, 200, "only the Secret's key is lost");
}
