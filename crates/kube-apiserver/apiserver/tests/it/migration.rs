//! Replacing upstream's server, with its store, its keys and its flags.

use std::process::Command;

use jsonwebtoken::dangerous::insecure_decode;
use serde_json::{Value, json};

use crate::harness::{Client, Harness, deployment, pod, until};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

async fn token(c: &Client, spec: Value) -> (String, Value) {
    let (code, made) = c.post("/api/v1/namespaces/default/serviceaccounts/default/token", &json!({"spec": spec})).await;
    assert_eq!(code, 201, "{made}");
    (made["status"]["token"].as_str().expect("a token").to_owned(), made["spec"]["expirationSeconds"].clone())
}

#[tokio::test]
async fn gated_fields_that_upstream_stored_survive_updates() {
    let (h, merge) = (Harness::start().await, "merge");
    let (c, mut store) = (h.admin(), etcd_client::Client::connect([&h.store_url], None).await.expect("the store"));
    for (group, plural, mut object, at) in
        [("api", "pods", pod("a"), "/spec"), ("apis/apps", "deployments", deployment("a"), "/spec/template/spec")]
    {
        object["metadata"] = json!({"name": "a", "namespace": "default", "uid": "u"});
        let spec = object.pointer_mut(at).expect("a pod spec");
        spec["containers"][0]["lifecycle"] = json!({"stopSignal": "SIGHUP"});
        spec["volumes"] =
            json!([{"name": "v", "projected": {"sources": [{"clusterTrustBundle": {"name": "b", "path": "p"}}]}}]);
        store.put(format!("/registry/{plural}/default/a"), format!("{object}\n"), None).await.expect("written");
        let path = format!("/{group}/v1/namespaces/default/{plural}/a");
        assert_eq!(c.get(&path).await.0, 200);
        for path in [format!("{path}/status"), path] {
            let (code, kept) = c.patch(&path, merge, &json!({"metadata": {"annotations": {"path": path}}})).await;
            assert_eq!(code, 200, "{kept}");
            let spec = kept.pointer(at).expect("a pod spec");
            assert_eq!(spec["containers"][0]["lifecycle"]["stopSignal"], "SIGHUP", "{path}");
            assert_eq!(spec["volumes"][0]["projected"]["sources"][0]["clusterTrustBundle"]["name"], "b", "{path}");
        }
    }
    let rollout = json!({"spec": {"template": {"spec": {"hostname": "new"}}}});
    let (code, next) = c.patch("/apis/apps/v1/namespaces/default/deployments/a", merge, &rollout).await;
    assert_eq!((code, &next["spec"]["template"]["spec"]["containers"][0]["lifecycle"]), (200, &Value::Null));
}

#[tokio::test]
async fn stored_fields_that_1_37_removed_survive_updates_and_cannot_be_added() {
    let h = Harness::start().await;
    let (c, mut store) = (h.admin(), etcd_client::Client::connect([&h.store_url], None).await.expect("the store"));
    let mut pod = pod("a");
    pod["metadata"] = json!({"name": "a", "namespace": "default", "uid": "u"});
    pod["status"]["nodeAllocatableResourceClaimStatuses"] =
        json!([{"resourceClaimName": "c", "resources": {"cpu": "2"}}]);
    let device = json!({"name": "d", "nodeAllocatableResourceMappings": {"cpu": {"allocationMultiplier": "2"}}});
    let pool = json!({"name": "p", "generation": 1, "resourceSliceCount": 1});
    let spec = json!({"driver": "example.com", "nodeName": "n", "pool": pool, "devices": [device]});
    let slice = json!({"apiVersion": "resource.k8s.io/v1", "kind": "ResourceSlice", "metadata": {"name": "a", "uid": "u"}, "spec": spec});
    let (slices, mappings) =
        ("/apis/resource.k8s.io/v1/resourceslices", "/spec/devices/0/nodeAllocatableResourceMappings");
    for (key, collection, object, field) in [
        (
            "pods/default/a",
            "/api/v1/namespaces/default/pods",
            pod,
            "/status/nodeAllocatableResourceClaimStatuses/0/resources",
        ),
        ("resourceslices/a", slices, slice, mappings),
    ] {
        store.put(format!("/registry/{key}"), format!("{object}\n"), None).await.expect("written");
        let path = format!("{collection}/a");
        let mut read = c.get(&path).await.1;
        assert_eq!(read.pointer(field), object.pointer(field), "{read}");
        read["metadata"]["labels"] = json!({"by": "put"});
        let put = c.put(&path, &read).await;
        for (code, kept) in [put, c.patch(&path, "merge", &json!({"metadata": {"labels": {"by": "patch"}}})).await] {
            assert_eq!((code, kept.pointer(field)), (200, object.pointer(field)), "{kept}");
        }
    }
    let (code, made) = c.post(slices, &json!({"metadata": {"name": "b"}, "spec": spec})).await;
    assert_eq!((code, made.pointer(mappings)), (201, None), "{made}");
}

#[tokio::test]
async fn an_allocation_with_a_gated_field_can_still_be_reserved() {
    let h = Harness::start().await;
    let (c, mut store) = (h.admin(), etcd_client::Client::connect([&h.store_url], None).await.expect("the store"));
    let result = json!({"request": "r", "driver": "a.io", "pool": "p", "device": "d", "skipNodeOperations": ["*"]});
    let claim = json!({
        "apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim",
        "metadata": {"name": "a", "namespace": "default", "uid": "u"},
        "spec": {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "c"}}]}},
        "status": {"allocation": {"devices": {"results": [result]}}},
    });
    store.put("/registry/resourceclaims/default/a", format!("{claim}\n"), None).await.expect("written");
    let reserve = json!({"status": {"reservedFor": [{"resource": "pods", "name": "p", "uid": "p"}]}});
    let path = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims/a/status";
    let (code, kept) = c.patch(path, "merge", &reserve).await;
    assert_eq!((code, &kept["status"]["allocation"]["devices"]["results"][0]), (200, &result), "{kept}");
}

#[tokio::test]
async fn protobuf_in_the_store_is_served_and_nonsense_is_not_taken_for_nothing() {
    let h = Harness::start().await;
    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    let metadata =
        [(1, "a"), (3, "default"), (5, "u")].map(|(tag, text)| protobuf::field(tag, text.as_bytes())).concat();
    let stored = protobuf::wrap_in_envelope("v1", "Secret", &protobuf::field(1, &metadata));
    store.put("/registry/secrets/default/a", stored, None).await.expect("written");
    let (c, path) = (h.admin(), format!("{SECRETS}/a"));
    let read = c.get(&path).await.1;
    assert_eq!(c.put(&path, &read).await, (200, read.clone()));
    let early = json!({"metadata": {"managedFields": [{"time": "0000-01-01T00:00:00+01:00"}]}});
    assert_eq!(c.post(SECRETS, &early).await.0, 400, "Go could not read it");

    store.put("/registry/validatingwebhookconfigurations/b", "nonsense", None).await.expect("written");
    let later = h.beside(&[]).await;
    assert_eq!(later.admin().get(SECRETS).await.0, 503);
    assert_eq!(later.admin().get("/healthz?exclude=etcd").await.0, 500, "it has not started yet");
    until("who cannot follow is not ready", async || c.get("/readyz").await.0 == 500).await;
    assert_eq!(c.get(&format!("{SECRETS}?resourceVersion=0")).await.0, 503, "rights may have changed");
    store.delete("/registry/validatingwebhookconfigurations/b", None).await.expect("deleted");
    for c in [c, later.admin()] {
        until("it goes on", async || c.get(&path).await == (200, read.clone())).await;
    }
}

#[tokio::test]
async fn a_tenants_nonsense_fails_only_what_it_may_be_a_part_of() {
    let h = Harness::start().await;
    let (c, mut store) = (h.admin(), etcd_client::Client::connect([&h.store_url], None).await.expect("the store"));
    let binding = json!({"metadata": {"name": "b"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "name": "default"}]});
    assert_eq!(c.post("/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings", &binding).await.0, 201);
    let tenant = h.bearer(&token(&c, json!({})).await.0);
    assert_eq!(tenant.post(SECRETS, &json!({"metadata": {"name": "a"}})).await.0, 201);
    for path in ["secrets", "rolebindings", "resourcequotas"] {
        store.put(format!("/registry/{path}/default/b"), "nonsense", None).await.expect("written");
    }
    let later = h.beside(&[]).await;
    until("it starts all the same", async || later.admin().get("/readyz").await.0 == 200).await;
    for c in [h.admin(), later.admin()] {
        for (rest, code) in
            [("", 500), ("/b", 500), ("?watch=true", 500), ("/a", 200), ("?fieldSelector=metadata.name%3Da", 200)]
        {
            assert_eq!(c.get(&format!("{SECRETS}{rest}")).await.0, code, "{rest}");
        }
        assert_eq!(c.get("/api/v1/namespaces/kube-system/secrets").await.0, 200);
        assert_eq!(c.post("/api/v1/namespaces/default/pods", &pod("p")).await.0, 500, "the quota may forbid it");
    }
    assert_eq!(tenant.get(&format!("{SECRETS}/a")).await.0, 403, "the binding may name somebody else now");
    store.delete("/registry/secrets/default/b", None).await.expect("deleted");
    assert_eq!(c.get(SECRETS).await.0, 200);
}

#[tokio::test]
async fn a_read_is_fresh_after_others_have_written_beside_the_prefix() {
    let h = Harness::start().await;
    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    let written = store.put("beside", "", None).await.expect("written").header().expect("a header").revision();
    let (_, list) = h.admin().get(SECRETS).await;
    assert!(list["metadata"]["resourceVersion"].as_str().and_then(|seen| seen.parse().ok()) >= Some(written), "{list}");
}

#[tokio::test]
async fn keys_of_any_form_and_tokens_of_the_issuer_before() {
    let mut old = Harness::start().await;
    let (before, _) = token(&old.admin(), json!({})).await;
    old.forget("--service-account-");
    for make in ["genrsa -traditional 2048", "ecparam -name prime256v1 -genkey"] {
        let script = format!(
            "openssl {make} >new.key && openssl req -x509 -key new.key -subj /CN=a >new.crt && cat new.crt sa.key >both"
        );
        let made = Command::new("sh").args(["-c", &script]).current_dir(old.dir.path()).output().expect("a shell");
        assert!(made.status.success(), "{made:?}");
        let dir = old.dir.path().display();
        let [cert_pem, key_pem] =
            ["crt", "key"].map(|end| std::fs::read_to_string(format!("{dir}/new.{end}")).expect("made"));
        pki::Authority::load(&pki::CertAndKey { cert_pem, key_pem }).expect("such a key signs certificates, too");
        let new = old
            .beside(&[
                "--service-account-issuer=https://new.example",
                "--service-account-issuer=https://kubernetes.default.svc",
                &format!("--service-account-key-file={dir}/both"),
                &format!("--service-account-signing-key-file={dir}/new.key"),
                "--external-hostname=new.example:443",
            ])
            .await;
        new.wait_ready().await;
        for token in [&before, &token(&new.admin(), json!({})).await.0] {
            let (_, found) = new.bearer(token).get("/.well-known/openid-configuration").await;
            assert_eq!(found["jwks_uri"], "https://new.example:443/openid/v1/jwks");
        }
    }
}

#[tokio::test]
async fn only_the_token_of_every_pod_outlives_its_time() {
    let h = Harness::with_flags(&[
        "--service-account-max-token-expiration=2h",
        "--default-unreachable-toleration-seconds=7",
    ])
    .await;
    let c = h.admin();
    let tolerations = &c.post("/api/v1/namespaces/default/pods", &pod("p")).await.1["spec"]["tolerations"];
    assert_eq!([0, 1].map(|at| &tolerations[at]["tolerationSeconds"]), [300, 7]);
    let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "p"});
    for (spec, said, real) in [
        (json!({"expirationSeconds": 3607, "boundObjectRef": bound}), 3607, 365 * 86_400),
        (json!({"expirationSeconds": 3607, "boundObjectRef": bound, "audiences": ["vault"]}), 3607, 3607),
        (json!({"expirationSeconds": 3607}), 3607, 3607),
        (json!({"expirationSeconds": 9000, "boundObjectRef": bound}), 7200, 7200),
    ] {
        let (token, seconds) = token(&c, spec).await;
        let claims: Value = insecure_decode(&token).expect("a token").claims;
        let [end, begin] = ["exp", "iat"].map(|claim| claims[claim].as_i64().expect("a time"));
        assert_eq!((seconds, end - begin), (json!(said), real));
    }
}
