//! The stored form of a Secret while encryption keys and providers change.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use base64::Engine as _;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{Harness, config_map, until};
use crate::metrics::sum;
use crate::mock_server::file;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const SECRET: &str = "/api/v1/namespaces/default/secrets/s";

pub fn configure(dir: &TempDir, providers: &[&Value]) -> String {
    let resources = json!([{"resources": ["secrets"], "providers": providers}]);
    let all =
        json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": resources});
    file(dir, "encryption.yaml", &all.to_string())
}

async fn stored(h: &Harness) -> String {
    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    String::from_utf8_lossy(store.get("/registry/secrets/default/s", None).await.expect("read").kvs()[0].value())
        .into_owned()
}

/// As `kubectl get -o json | kubectl replace -f -` does; returns the new resourceVersion.
async fn rewrite(h: &Harness) -> Value {
    let (_, secret) = h.admin().get(SECRET).await;
    assert_eq!(secret["data"]["k"], "c2VzYW1l", "{secret}");
    h.admin().put(SECRET, &secret).await.1["metadata"]["resourceVersion"].take()
}

pub async fn with_secret(flags: &[&str]) -> Harness {
    let h = Harness::with_flags(flags).await;
    assert_eq!(
        h.admin().post(SECRETS, &json!({"metadata": {"name": "s"}, "stringData": {"k": "sesame"}})).await.0,
        201
    );
    h
}

#[tokio::test]
async fn a_rewrite_moves_a_secret_to_the_first_provider() {
    let (dir, mut before) = (tempfile::tempdir().expect("a directory"), json!({"identity": {}}));
    let h = with_secret(&[
        "--encryption-provider-config",
        &configure(&dir, &[&before]),
        "--encryption-provider-config-automatic-reload",
    ])
    .await;
    assert!(stored(&h).await.contains("c2VzYW1l"));
    for kind in ["aesgcm", "aescbc", "secretbox"] {
        let provider =
            json!({kind: {"keys": [{"name": "k", "secret": base64::prelude::BASE64_STANDARD.encode([7; 32])}]}});
        configure(&dir, &[&provider, &before]);
        until(kind, async || {
            rewrite(&h).await.is_string() && stored(&h).await.starts_with(&format!("k8s:enc:{kind}:v1:k:"))
        })
        .await;
        assert!(!stored(&h).await.contains("c2VzYW1l"));
        assert_eq!(rewrite(&h).await, rewrite(&h).await, "once is enough");
        let written =
            format!("resource=secrets transformation_type=to_storage transformer_prefix=k8s:enc:{kind}:v1:k:");
        assert!(sum(&h.admin(), "apiserver_storage_transformation_operations_total", &written).await >= 1.0);
        before = provider;
    }
    // The list must fail rather than be empty.
    let (code, status) = h.beside(&[]).await.admin().get(&format!("{SECRETS}?resourceVersion=0")).await;
    assert!([500, 503].contains(&code), "{status}");
}

#[tokio::test]
async fn an_undecryptable_secret_fails_only_the_reads_that_include_it_until_its_key_is_back() {
    let provider = |byte: u8| {
        let secret = base64::prelude::BASE64_STANDARD.encode([byte; 32]);
        json!({"secretbox": {"keys": [{"name": format!("k{byte}"), "secret": secret}]}})
    };
    let (dir, other_dir) = (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("a directory"));
    let first = with_secret(&["--encryption-provider-config", &configure(&dir, &[&provider(1)])]).await;
    let flag = format!("--encryption-provider-config={}", configure(&other_dir, &[&provider(2)]));
    let second = first.beside(&[&flag, "--encryption-provider-config-automatic-reload"]).await;
    second.wait_ready().await;
    let c = second.admin();
    let fails = async |path: &str| {
        let (code, status) = c.get(path).await;
        assert!(code == 500 && status["message"].to_string().contains("default/s"), "{path}: {status}");
    };
    for path in [SECRET, SECRETS, "/api/v1/secrets", "/api/v1/secrets?resourceVersion=0"] {
        fails(path).await;
    }
    assert_eq!(c.post(SECRETS, &json!({"metadata": {"name": "s"}})).await.0, 500, "it must not be overwritten");
    assert!(sum(&c, "apiserver_storage_transformation_operations_total", "status=unknown-non-grpc").await > 0.0);

    // The second one arrives through the watch.
    assert_eq!(first.admin().post(SECRETS, &json!({"metadata": {"name": "s2"}})).await.0, 201);
    let maps = "/api/v1/namespaces/default/configmaps";
    assert_eq!(c.post(maps, &config_map("m", json!({}))).await.0, 201);
    assert_eq!(c.get(maps).await.0, 200);
    assert_eq!(c.get("/api/v1/namespaces/kube-system/secrets").await.0, 200);
    assert_eq!(c.get("/readyz").await.0, 200);
    fails(&format!("{SECRETS}/s2")).await;

    configure(&other_dir, &[&provider(2), &provider(1)]);
    let cached = format!("{SECRETS}?resourceVersion=0");
    until("both are listed", async || c.get(&cached).await.1["items"].as_array().is_some_and(|all| all.len() == 2))
        .await;
    assert_eq!(c.get(SECRET).await.1["data"]["k"], "c2VzYW1l");
}

pub fn plugin(socket: &std::path::Path, key: Arc<AtomicU8>) {
    failing_plugin(socket, key, Arc::new(|_| 0));
}

/// A plugin whose key is a byte to add, with its messages by hand: all fields are short.
///
/// `decrypt_status` returns the gRPC status of a Decrypt call for a key.
pub fn failing_plugin(
    socket: &std::path::Path,
    key: Arc<AtomicU8>,
    decrypt_status: Arc<dyn Fn(u8) -> u16 + Send + Sync>,
) {
    let listener = tokio::net::UnixListener::bind(socket).expect("a socket");
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let (method, key) = (request.uri().path().to_owned(), key.load(Ordering::Relaxed));
        let decrypt_status = decrypt_status.clone();
        async move {
            let asked = request.into_body().collect().await?.to_bytes();
            let first = asked.get(7..).map(|rest| &rest[..usize::from(asked[6])]).unwrap_or_default();
            let fields: Vec<Vec<u8>> = match method.strip_prefix("/v2.KeyManagementService/") {
                Some("Status") => vec![b"v2".into(), b"ok".into(), vec![key]],
                Some("Encrypt") => {
                    vec![[key].into_iter().chain(first.iter().map(|byte| byte.wrapping_add(key))).collect(), vec![key]]
                }
                _ => vec![first[1..].iter().map(|byte| byte.wrapping_sub(first[0])).collect()],
            };
            let short = |length: usize| u8::try_from(length).expect("short");
            let message = Vec::from_iter(
                fields
                    .iter()
                    .zip(1..)
                    .flat_map(|(field, tag)| [&[tag << 3 | 2, short(field.len())], &field[..]].concat()),
            );
            let status = if method.ends_with("Decrypt") { decrypt_status(first[0]) } else { 0 };
            let done = HeaderMap::from_iter([("grpc-status".parse().expect("a name"), status.into())]);
            let body = Full::<Bytes>::from([&[0, 0, 0, 0, short(message.len())], &message[..]].concat());
            Ok::<_, hyper::Error>(Response::new(body.with_trailers(async { Some(Ok(done)) })))
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(
                hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                    .serve_connection(TokioIo::new(stream), service.clone()),
            );
        }
    });
}

#[tokio::test]
async fn a_plugin_wraps_the_seeds_and_changes_its_key() {
    let (dir, key) = (tempfile::tempdir().expect("a directory"), Arc::new(AtomicU8::new(b'a')));
    let socket = dir.path().join("kms.sock");
    plugin(&socket, key.clone());
    let provider = json!({"kms": {"apiVersion": "v2", "name": "p", "endpoint": format!("unix://{}", socket.display()), "timeout": "20s"}});
    let flags = ["--encryption-provider-config", &configure(&dir, &[&provider])];
    let h = with_secret(&flags).await;
    let before = stored(&h).await;
    assert!(before.starts_with("k8s:enc:kms:v2:p:") && !before.contains("c2VzYW1l"));
    rewrite(&h).await;
    assert_eq!(stored(&h).await, before);
    key.store(b'b', Ordering::Relaxed);
    let later = h.beside(&flags).await;
    later.wait_ready().await;
    rewrite(&later).await;
    assert_ne!(stored(&h).await, before);
    assert_eq!(h.admin().get(SECRET).await.1["data"]["k"], "c2VzYW1l");
    assert_eq!(h.admin().get("/readyz/kms-providers").await.0, 200);
    std::fs::remove_file(socket).expect("it is there");
    assert_eq!(h.beside(&flags).await.admin().get("/readyz/kms-providers").await.0, 500);
}

#[tokio::test]
async fn a_file_is_not_taken_before_its_plugin_answers() {
    const FAMILY: &str = "apiserver_encryption_config_controller";
    let (dir, plain) = (tempfile::tempdir().expect("a directory"), json!({"identity": {}}));
    let path = configure(&dir, &[&plain]);
    let h =
        with_secret(&["--encryption-provider-config", &path, "--encryption-provider-config-automatic-reload"]).await;
    let socket = dir.path().join("kms.sock");
    let provider =
        json!({"kms": {"apiVersion": "v2", "name": "p", "endpoint": format!("unix://{}", socket.display())}});
    configure(&dir, &[&provider, &plain]);
    let digest = ring::digest::digest(&ring::digest::SHA256, &std::fs::read(path).expect("it is there"));
    let hash = format!("hash=sha256:{}", data_encoding::HEXLOWER.encode(digest.as_ref()));
    let counts = async |name, labels: &str| sum(&h.admin(), &format!("{FAMILY}_{name}"), labels).await > 0.0;
    until("it is refused", async || counts("automatic_reloads_total", "status=failure").await).await;
    assert!(rewrite(&h).await.is_string() && !counts("last_config_info", &hash).await);

    plugin(&socket, Arc::new(AtomicU8::new(b'a')));
    until("it is taken", async || counts("automatic_reloads_total", "status=success").await).await;
    assert!(rewrite(&h).await.is_string() && counts("last_config_info", &hash).await);
    assert!(stored(&h).await.starts_with("k8s:enc:kms:v2:p:"));
}
