//! Projects trust bundles and pod certificates against a fake API server. Time is paused, so waits take no real time.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures::FutureExt as _;
use http::{Method, Request, Response};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::client::Body;
use kubelet_common::events::Events;
use kubelet_common::object_cache::ObjectCache;
use kubelet_config::settings::Settings;
use kubelet_runtime::downward_api::DownwardValues;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::certificates::{VolumeSetup, trust_bundles};
use crate::token::Tokens;
use crate::volume::Result;
use crate::{atomic_writer, projection};

/// The API server's state. It holds one kind of object at a time.
#[derive(Default)]
struct Server {
    /// Watch events. The one at index `i` has the resourceVersion `i + 2`.
    events: Vec<Value>,
    created: Vec<Value>,
    is_unserved: bool,
}

async fn respond(server: watch::Sender<Server>, request: Request<Body>) -> (u16, Value) {
    let uri = request.uri().to_string();
    let parameter = |name: &str| uri.split(['?', '&']).find_map(|part| part.strip_prefix(name));
    if !uri.starts_with("/apis/certificates.k8s.io/v1/") {
        return (200, json!({"metadata": {"uid": format!("uid-{}", uri.rsplit('/').next().expect("a name"))}}));
    } else if server.borrow().is_unserved {
        return (
            404,
            json!({"kind": "Status", "status": "Failure", "code": 404, "reason": "NotFound", "message": "no"}),
        );
    } else if request.method() == Method::POST {
        let body = request.into_body().collect_bytes().await.expect("a body");
        let mut object: Value = serde_json::from_slice(&body).expect("JSON");
        object["metadata"]["name"] = format!("req-{}", server.borrow().created.len()).into();
        server.send_modify(|server| server.created.push(object.clone()));
        return (201, object);
    } else if parameter("watch=").is_none() {
        return (200, json!({"metadata": {"resourceVersion": "1"}, "items": []}));
    }
    let selector = parameter("fieldSelector=");
    assert!(uri.contains("clustertrustbundles") || selector.is_some_and(|it| it.starts_with("spec.nodeName%3Dn%2C")));
    let seen = parameter("resourceVersion=").and_then(|text| text.parse::<usize>().ok()).expect("a version") - 1;
    let is_selected = |event: &&Value| {
        selector.is_none_or(|it| it.ends_with(event["object"]["metadata"]["name"].as_str().expect("a name")))
    };
    let next = |server: &Server| server.events[seen..].iter().find(is_selected).cloned();
    let mut changes = server.subscribe();
    (200, next(&changes.wait_for(|server| next(server).is_some()).await.expect("a sender")).expect("an event"))
}

struct Fixture {
    dir: tempfile::TempDir,
    server: watch::Sender<Server>,
    settings: Settings,
    tokens: Tokens,
}

impl Fixture {
    fn new(version: &str) -> Self {
        let (dir, server) = (tempfile::tempdir().expect("a temporary directory"), watch::Sender::default());
        let flags = ["kubelet", "--fail-swap-on=false", "--hostname-override=n", "--emulated-version", version];
        let settings = Settings::load(&clap::Parser::parse_from(flags)).expect("valid flags");
        Self { tokens: Self::start(&server), dir, server, settings }
    }

    fn start(server: &watch::Sender<Server>) -> Tokens {
        let server = server.clone();
        let service = tower::service_fn(move |request| {
            respond(server.clone(), request).map(|(status, body)| {
                let response = Response::builder().status(status).body(Body::from(format!("{body}\n").into_bytes()));
                Ok::<_, Infallible>(response.expect("a valid response"))
            })
        });
        Tokens::new(Some(kube::Client::new(service, "default")))
    }

    /// Publishes a volume with one source, and returns its files.
    async fn mount(&self, source: Value) -> Result<BTreeMap<String, String>> {
        let pod = json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": {"containers": [],
            "serviceAccountName": "s", "volumes": [{"name": "v", "projected": {"sources": [source]}}]}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let volume = projection::projection_of(&crate::volume::list(&pod)[0]).expect("a projection");
        let setup = VolumeSetup {
            certificates: &self.tokens.certificates,
            settings: &self.settings,
            events: &Events::new(None),
            pod: &pod,
            volume: "v",
            published: &atomic_writer::current_data_dir(self.dir.path()),
        };
        let (objects, downward) = (ObjectCache::new(None), DownwardValues::default());
        let payload = projection::payload(&objects, &self.tokens, &volume, &downward, &setup).await?;
        atomic_writer::write(self.dir.path(), &payload.files, None, &[]).expect("writable");
        Ok(payload.files.into_iter().map(|(path, file)| (path, String::from_utf8(file.data).expect("text"))).collect())
    }

    /// Sends a watch event, and waits until the pod is told to refresh its volumes.
    async fn send(&self, kind: &str, object: Value) {
        let mut changes = self.tokens.certificates.changes();
        self.push(kind, object);
        let told = tokio::time::timeout(Duration::from_secs(120), changes.recv()).await;
        assert_eq!(told.expect("the pod is told").expect("a sender"), "u");
    }

    fn push(&self, kind: &str, mut object: Value) {
        self.server.send_modify(|server| {
            object["metadata"]["resourceVersion"] = (server.events.len() + 2).to_string().into();
            server.events.push(json!({"type": kind, "object": object}));
        });
    }

    /// Waits for the request with this index.
    async fn request(&self, index: usize) -> Value {
        let mut changes = self.server.subscribe();
        let created = tokio::time::timeout(Duration::from_secs(900), changes.wait_for(|it| it.created.len() > index));
        created.await.expect("a request").expect("a sender").created[index].clone()
    }

    /// Answers a request with a certificate that is due for renewal at once, or with a refusal.
    async fn answer(&self, index: usize, kind: &str, chain: &[u8]) {
        let (mut request, past) = (self.request(index).await, Timestamp::UNIX_EPOCH);
        request["status"] = json!({"certificateChain": format!("a comment\n{}", pem(chain)), "beginRefreshAt": past,
            "notAfter": past, "conditions": [{"type": kind, "status": "True", "reason": "Policy", "lastTransitionTime": past}]});
        self.send("MODIFIED", request).await;
    }
}

fn pem(der: &[u8]) -> String {
    pki::request::certificate_pem(der)
}

fn certificate() -> Value {
    json!({"podCertificate": {"signerName": "a.io/b", "keyType": "ECDSAP256", "maxExpirationSeconds": 3600,
        "userAnnotations": {"a.io/c": "d"}, "credentialBundlePath": "both", "keyPath": "key", "certificateChainPath": "chain"}})
}

fn bundle(name: &str, signer: &str, labels: &Value, anchors: &[&[u8]]) -> Value {
    let anchors = Vec::from_iter(anchors.iter().map(|der| pem(der))).join("a comment\n");
    json!({"metadata": {"name": name, "labels": labels}, "spec": {"signerName": signer, "trustBundle": anchors}})
}

#[test]
fn bundles_are_selected_by_name_or_by_signer_and_labels() {
    let bundles = [
        bundle("one", "a.io/b", &json!({"live": "yes"}), &[b"2", b"1"]),
        bundle("two", "a.io/b", &json!({}), &[b"2", b"3"]),
        bundle("foreign", "a.io/other", &json!({"live": "yes"}), &[b"4"]),
    ];
    let bundles = bundles.map(|bundle| serde_json::from_value(bundle).expect("a bundle"));
    for (source, expected) in [
        (json!({"name": "two"}), Some("23")),
        (json!({"name": "absent"}), None),
        (json!({"name": "absent", "optional": true}), Some("")),
        (json!({"signerName": "a.io/b", "labelSelector": {}}), Some("123")),
        (json!({"signerName": "a.io/b", "labelSelector": {"matchLabels": {"live": "yes"}}}), Some("12")),
        (json!({"signerName": "a.io/b"}), None),
    ] {
        let found = trust_bundles::merged_pem(&serde_json::from_value(source.clone()).expect("a source"), &bundles);
        assert_eq!(found.ok(), expected.map(|ders| ders.bytes().map(|der| pem(&[der])).collect()), "{source}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_follows_its_bundles_until_it_is_forgotten() {
    let node = Fixture::new("1.37");
    let selector = json!({"matchLabels": {"live": "yes"}});
    let source = json!({"clusterTrustBundle": {"signerName": "a.io/b", "labelSelector": selector, "path": "ca"}});
    assert!(node.mount(source.clone()).await.expect_err("no bundle").contains("matched zero"));
    node.send("ADDED", bundle("one", "a.io/b", &json!({"live": "yes"}), &[b"1"])).await;
    assert_eq!(node.mount(source.clone()).await.expect("mounted")["ca"], pem(b"1"));
    node.send("MODIFIED", bundle("one", "a.io/b", &json!({}), &[b"1"])).await;
    assert!(node.mount(source).await.is_err());
    node.tokens.forget("u");
    tokio::time::timeout(Duration::from_secs(120), node.server.closed()).await.expect("the watch ends");
}

#[tokio::test(start_paused = true)]
async fn a_source_fails_without_its_gate_or_its_api() {
    let optional = json!({"clusterTrustBundle": {"name": "a", "optional": true, "path": "ca"}});
    for (version, words) in
        [("1.36", ["feature gate, which is off"; 2]), ("1.37", ["not listed yet", "failed to create"])]
    {
        let node = Fixture::new(version);
        node.server.send_modify(|server| server.is_unserved = true);
        for (source, words) in [optional.clone(), certificate()].into_iter().zip(words) {
            let error = node.mount(source).await.expect_err("no files");
            assert!(error.contains(words), "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_certificate_is_issued_renewed_and_kept_across_a_restart() {
    let mut node = Fixture::new("1.37");
    assert!(node.mount(certificate()).await.expect_err("pending").contains("ns/req-0 is waiting for signer"));
    let mut request = node.request(0).await;
    assert_eq!(request["metadata"]["ownerReferences"][0]["uid"], "u");
    request["spec"]["stubPKCS10Request"].take();
    let spec = json!({"signerName": "a.io/b", "podName": "p", "podUID": "u", "serviceAccountName": "s",
        "serviceAccountUID": "uid-s", "nodeName": "n", "nodeUID": "uid-n", "maxExpirationSeconds": 3600,
        "unverifiedUserAnnotations": {"a.io/c": "d"}, "stubPKCS10Request": null});
    assert_eq!(request["spec"], spec);

    node.push("ADDED", request.clone());
    node.push("DELETED", request);
    node.answer(1, "Issued", b"first").await;
    let first = node.mount(certificate()).await.expect("mounted");
    assert_eq!((&first["chain"], &first["both"]), (&pem(b"first"), &format!("{}{}", first["key"], first["chain"])));
    let stub: k8s_openapi::ByteString =
        serde_json::from_value(node.request(1).await["spec"]["stubPKCS10Request"].take()).expect("base64");
    let public = pki::key::public(first["key"].as_bytes()).expect("a key").remove(0);
    assert_eq!(pki::pod_key::PublicKey::from_request(&stub.0), pki::pod_key::PublicKey::from_der(&public));

    node.request(2).await;
    assert_eq!(node.mount(certificate()).await.expect("kept during the renewal"), first);
    node.answer(2, "Issued", b"second").await;
    let second = node.mount(certificate()).await.expect("renewed");
    assert!(second["chain"] == pem(b"second") && second["key"] != first["key"]);

    node.tokens = Fixture::start(&node.server);
    assert_eq!(node.mount(certificate()).await.expect("kept after a restart"), second);
    node.answer(3, "Issued", b"third").await;
    node.answer(4, "Failed", b"").await;
    assert_eq!(node.mount(certificate()).await.expect("kept after a failure")["chain"], pem(b"third"));
}

#[tokio::test(start_paused = true)]
async fn a_denial_is_final() {
    let (node, mut registry, mut page) = (Fixture::new("1.37"), Registry::default(), String::new());
    node.tokens.certificates.register(&mut registry);
    node.mount(certificate()).await.expect_err("pending");
    node.answer(0, "Denied", b"").await;
    tokio::time::sleep(Duration::from_secs(3600)).await;
    let error = node.mount(certificate()).await.expect_err("denied");
    assert_eq!(error, r#"PodCertificateRequest was permanently denied: reason="Policy", message="""#);
    assert_eq!(node.server.borrow().created.len(), 1);
    prometheus_client::encoding::text::encode(&mut page, &registry).expect("encodes");
    assert!(page.contains(r#"kubelet_podcertificate_states{signer_name="a.io/b",state="denied"} 1"#), "{page}");
}
