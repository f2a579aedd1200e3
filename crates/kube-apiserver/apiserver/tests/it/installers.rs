//! Settings that installers such as vcluster, Kamaji and Talos use.

use std::process::Command;

use etcd_client::Permission;
use serde_json::{Value, json};

use crate::harness::{self, Harness, config_map, until};
use crate::mock_server::file;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test]
async fn reconcilers_other_than_lease() {
    const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints/kubernetes";
    const SLICE: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
    let h = Harness::with_flags(&["--endpoint-reconciler-type=none", "--apiserver-count="]).await;
    let c = h.admin();
    assert_eq!(c.get("/api/v1/namespaces/default/services/kubernetes").await.0, 200);
    assert_eq!([c.get(ENDPOINTS).await.0, c.get(SLICE).await.0], [404; 2]);
    assert!(h.api.services.has_other_servers(), "without leases, other servers may allocate node ports");

    let listed = |hosts: &[u8]| Value::from_iter(hosts.iter().map(|host| json!({"ip": format!("10.77.0.{host}")})));
    let subset = json!({"addresses": listed(&[8, 9]), "ports": [{"name": "https", "port": 6443}]});
    let stale = json!({"metadata": {"name": "kubernetes"}, "subsets": [subset]});
    assert_eq!(c.post("/api/v1/namespaces/default/endpoints", &stale).await.0, 201);
    let mut counting = h.beside(&["--endpoint-reconciler-type=master-count", "--apiserver-count=2"]).await;
    counting.wait_ready().await;
    assert_eq!(c.get(ENDPOINTS).await.1["subsets"][0]["addresses"], listed(&[1, 9]));
    counting.drain().await;
    assert_eq!(c.get(ENDPOINTS).await.1["subsets"][0]["addresses"], listed(&[9]));
}

#[tokio::test]
async fn static_tokens_p521_keys_and_the_old_encryption_kind() {
    let dir = tempfile::tempdir().expect("a directory");
    let key = Command::new("openssl").args(["ecparam", "-genkey", "-name", "secp521r1"]).output().expect("openssl");
    let key = file(&dir, "sa.key", &String::from_utf8_lossy(&key.stdout));
    let tokens = file(&dir, "tokens.csv", "static,admin,1,\"other,system:masters\"\n");
    let provider = json!({"secretbox": {"keys": [{"name": "a", "secret": format!("{}=", "A".repeat(43))}]}});
    let resources = json!([{"resources": ["secrets"], "providers": [provider]}]);
    let encryption = json!({"apiVersion": "v1", "kind": "EncryptionConfig", "resources": resources});
    let flags = [
        format!("--token-auth-file={tokens}"),
        format!("--service-account-key-file={key}"),
        format!("--service-account-signing-key-file={key}"),
        format!("--encryption-provider-config={}", file(&dir, "encryption", &encryption.to_string())),
    ];
    let h = Harness::with_flags(&flags.each_ref().map(String::as_str)).await;
    let c = h.bearer("static");
    assert_eq!([c.get(MAPS).await.0, h.bearer("static2").get(MAPS).await.0], [200, 401]);
    let review = json!({"spec": {"token": "static", "audiences": ["vault"]}});
    let (code, review) = c.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await;
    assert!(code == 201 && review["status"]["authenticated"] != true, "{review}");

    let (_, issued) = c.post("/api/v1/namespaces/default/serviceaccounts/default/token", &json!({"spec": {}})).await;
    let (code, keys) = h.bearer(issued["status"]["token"].as_str().expect("a token")).get("/openid/v1/jwks").await;
    assert_eq!((code, &keys["keys"][1]["alg"]), (200, &json!("ES512")));

    assert_eq!(c.post("/api/v1/namespaces/default/secrets", &json!({"metadata": {"name": "a"}})).await.0, 201);
    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    let stored = store.get("/registry/secrets/default/a", None).await.expect("read");
    assert!(stored.kvs()[0].value().starts_with(b"k8s:enc:secretbox:v1:a:"));
}

#[tokio::test]
async fn an_etcd_user_limited_to_the_prefix_on_a_unix_socket() -> anyhow::Result<()> {
    let (mut first, dir) = (Harness::start().await, tempfile::tempdir()?);
    let leaf = pki::Leaf { usage: pki::Usage::Both, ..pki::Leaf::server("tenant", vec!["localhost".to_owned()]) };
    let pair = first.authority.issue(&leaf, jiff::Timestamp::now())?;
    let [ca, cert, key] = [("ca", &first.ca.cert_pem), ("cert", &pair.cert_pem), ("key", &pair.key_pem)]
        .map(|(name, pem)| file(&dir, name, pem));
    let plain = format!("http://127.0.0.1:{}", harness::port());
    let mut etcd = tokio::process::Command::new("etcd");
    etcd.args(["--trusted-ca-file", &ca, "--cert-file", &cert, "--key-file", &key, "--client-cert-auth"]);
    etcd.args(["--listen-client-urls", &format!("{plain},unixs://localhost:1"), "--advertise-client-urls", &plain]);
    etcd.args(["--listen-peer-urls=http://127.0.0.1:0", "--bcrypt-cost=4"]);
    let _etcd = etcd.current_dir(&dir).stderr(std::process::Stdio::null()).kill_on_drop(true).spawn()?;
    let mut root = etcd_client::Client::connect([&plain], None).await?;
    until("etcd is ready", async || root.get("key", None).await.is_ok()).await;
    for name in ["root", "tenant"] {
        root.role_add(name).await?;
        root.user_add(name, "unused", None).await?;
        root.user_grant_role(name, name).await?;
    }
    root.role_grant_permission("tenant", Permission::read_write("/tenant/").with_prefix()).await?;
    root.auth_enable().await?;

    first.forget("--etcd-servers");
    let servers = format!("--etcd-servers=unixs://{}/localhost:1", dir.path().display());
    let flags =
        [&servers, "--etcd-prefix=/tenant", "--etcd-cafile", &ca, "--etcd-certfile", &cert, "--etcd-keyfile", &key];
    let h = first.beside(&flags).await;
    h.wait_ready().await;
    assert!(h.api.store.get("/tenant").await.is_err(), "etcd enforces the prefix");
    let c = h.admin();
    for name in ["a", "b"] {
        assert_eq!(c.post(MAPS, &config_map(name, json!({}))).await.0, 201);
    }
    let (_, page) = c.get(&format!("{MAPS}?limit=1")).await;
    assert_eq!(c.delete(&format!("{MAPS}/b"), &json!({})).await.0, 200);
    let [next, version] = ["continue", "resourceVersion"].map(|field| page["metadata"][field].as_str().expect(field));
    for (query, index) in
        [(format!("limit=1&continue={next}"), 0), (format!("resourceVersionMatch=Exact&resourceVersion={version}"), 1)]
    {
        let (_, list) = c.get(&format!("{MAPS}?{query}")).await;
        assert_eq!(list["items"][index]["metadata"]["name"], "b", "{list}");
    }
    // Events use etcd leases, and node ports use a lock key.
    h.api.services.set_server_count(2);
    for (resource, mut object) in [
        ("events", json!({"involvedObject": {"namespace": "default"}})),
        ("services", json!({"spec": {"type": "NodePort", "ports": [{"port": 80}]}})),
    ] {
        object["metadata"] = json!({"name": "a"});
        let (code, body) = c.post(&format!("/api/v1/namespaces/default/{resource}"), &object).await;
        assert_eq!(code, 201, "{body}");
    }
    Ok(())
}
