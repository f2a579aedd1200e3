//! Admission webhooks, called over HTTPS.

use std::sync::{Arc, LazyLock};

use base64::Engine as _;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use parking_lot::Mutex;
use pki::{Authority, Leaf};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Barrier;
use tokio::task::JoinHandle;

use crate::conversions;
use crate::harness::{Client, Harness, config_map, deployment, pod};
use crate::mock_server::file;

const MUTATING: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
const VALIDATING: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";

/// Synchronizes the one test that uses `/held` with its webhook.
static HELD: LazyLock<Barrier> = LazyLock::new(|| Barrier::new(2));

/// The first name that `/first-name` saw. It answers after the barrier.
static FIRST_NAME: tokio::sync::SetOnce<Value> = tokio::sync::SetOnce::const_new();
static NAME_TAKEN: LazyLock<Barrier> = LazyLock::new(|| Barrier::new(2));

/// A webhook server whose responses depend on the path. It records its requests.
pub struct Hooks {
    port: u16,
    pub ca: String,
    asked: Arc<Mutex<Vec<Value>>>,
    connections: Arc<Mutex<usize>>,
    server: JoinHandle<()>,
}

impl Drop for Hooks {
    fn drop(&mut self) {
        self.server.abort();
    }
}

fn patch(operations: &Value) -> Value {
    let patch = base64::prelude::BASE64_STANDARD.encode(operations.to_string());
    json!({"allowed": true, "patch": patch, "patchType": "JSONPatch"})
}

async fn answer(path: &str, request: &Value) -> Value {
    let data = |key: &str| json!({"op": "add", "path": format!("/data/{key}"), "value": "yes"});
    let seen = |key: &str| request["object"]["data"][key] == "yes";
    match path {
        "/deny" => json!({"allowed": false, "status": {"message": "not today", "code": 403}}),
        "/allow" => json!({"allowed": true, "warnings": ["mind the gap"], "auditAnnotations": {"seen": "yes"}}),
        "/slow" => {
            tokio::time::sleep(std::time::Duration::from_secs(5)).await;
            json!({"allowed": true})
        }
        "/held" => {
            // Wait once when the request has arrived, and once until it may respond.
            HELD.wait().await;
            HELD.wait().await;
            json!({"allowed": true})
        }
        "/first-name" if FIRST_NAME.set(request["object"]["metadata"]["name"].clone()).is_ok() => {
            NAME_TAKEN.wait().await;
            json!({"allowed": true})
        }
        "/one" => patch(&json!([data("one")])),
        // These patch only an object that an earlier webhook has changed.
        "/two" if seen("one") => patch(&json!([data("two")])),
        "/again" if seen("two") => patch(&json!([data("again")])),
        "/sidecar" => {
            patch(&json!([{"op": "add", "path": "/spec/initContainers", "value": [{"name": "i", "image": "busybox"}]}]))
        }
        "/node-port" => patch(&json!([
            {"op": "add", "path": "/spec/type", "value": "NodePort"},
            {"op": "remove", "path": "/metadata/namespace"},
        ])),
        "/image" => patch(&json!([{"op": "add", "path": "/spec/ephemeralContainers/0/image", "value": "tools"}])),
        "/stale" => patch(&json!([{"op": "add", "path": "/metadata/resourceVersion", "value": "1"}])),
        "/owner" => {
            let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n", "uid": "u", "controller": true});
            patch(&json!([{"op": "add", "path": "/metadata/ownerReferences", "value": [owner, owner]}]))
        }
        "/owners" => patch(&json!([{"op": "replace", "path": "/metadata/managedFields", "value": [{"manager": "z"}]}])),
        "/nothing" => patch(&Value::Null),
        "/convert" => conversions::converted(request),
        "/replicas" => patch(&json!([{"op": "replace", "path": "/spec/replicas", "value": 7}])),
        _ => json!({"allowed": true}),
    }
}

async fn serve(
    request: Request<Incoming>,
    asked: Arc<Mutex<Vec<Value>>>,
) -> Result<Response<Full<Bytes>>, hyper::Error> {
    let path = request.uri().path().to_owned();
    let query = Value::from(request.uri().query());
    let shown = request.headers().get("authorization").and_then(|value| value.to_str().ok()).map(Value::from);
    let body = request.into_body().collect().await?.to_bytes();
    let review: Value = serde_json::from_slice(&body).expect("a review");
    let mut response = answer(&path, &review["request"]).await;
    response["uid"] = review["request"]["uid"].clone();
    asked.lock().push(with(with(review["request"].clone(), "authorization", shown.into()), "query", query));
    let review = json!({"kind": review["kind"], "apiVersion": review["apiVersion"], "response": response});
    Ok(Response::new(Full::from(review.to_string())))
}

impl Hooks {
    pub async fn start() -> Self {
        let now = Timestamp::now();
        let ca = Authority::create("hooks", now).expect("an authority");
        let names = ["127.0.0.1", "hook.default.svc"].map(str::to_owned).to_vec();
        let leaf = Leaf::server("hook", names);
        let leaf = Authority::load(&ca).expect("its own").issue(&leaf, now).expect("a leaf");
        let dir = tempfile::tempdir().expect("a temporary directory");
        let [cert, key] = [("cert", &leaf.cert_pem), ("key", &leaf.key_pem)].map(|(name, text)| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).expect("a file");
            path
        });
        let cert = daemon::tls::ReloadingCert::load(&cert, &key).expect("a pair");
        let tls =
            daemon::tls::server_config(cert, daemon::tls::ClientAuth::None, &["http/1.1"]).expect("a configuration");
        let tls = tokio_rustls::TlsAcceptor::from(Arc::new(tls));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let (asked, connections) = (Arc::<Mutex<Vec<Value>>>::default(), Arc::<Mutex<usize>>::default());
        let (seen, count) = (asked.clone(), connections.clone());
        let server = tokio::spawn(async move {
            let _dir = dir;
            while let Ok((stream, _)) = listener.accept().await {
                let (tls, seen, count) = (tls.clone(), seen.clone(), count.clone());
                tokio::spawn(async move {
                    let Ok(stream) = tls.accept(stream).await else { return };
                    *count.lock() += 1;
                    let service = service_fn(move |request| serve(request, seen.clone()));
                    let _ = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), service)
                        .await;
                });
            }
        });
        Self { port, ca: base64::prelude::BASE64_STANDARD.encode(&ca.cert_pem), asked, connections, server }
    }

    pub fn url(&self, path: &str) -> String {
        format!("https://127.0.0.1:{}{path}", self.port)
    }

    pub fn hook(&self, name: &str, path: &str, resources: Value) -> Value {
        let url = self.url(path);
        json!({
            "name": format!("{name}.example.com"), "sideEffects": "None", "admissionReviewVersions": ["v1", "v1beta1"],
            "clientConfig": {"url": url, "caBundle": self.ca},
            "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": resources}],
        })
    }

    pub fn take(&self) -> Vec<Value> {
        std::mem::take(&mut self.asked.lock())
    }
}

fn with(mut hook: Value, field: &str, value: Value) -> Value {
    hook[field] = value;
    hook
}

async fn register(client: &Client, path: &str, name: &str, hooks: &[Value]) {
    let (_, kind) = path.rsplit_once('/').expect("a path");
    let kind = if kind.starts_with('m') { "MutatingWebhookConfiguration" } else { "ValidatingWebhookConfiguration" };
    let configuration = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind,
        "metadata": {"name": name}, "webhooks": hooks});
    let (code, made) = client.post(path, &configuration).await;
    assert_eq!(code, 201, "{made}");
}

fn message(answer: &Value) -> &str {
    answer["message"].as_str().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhooks_refuse() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    assert_eq!(c.post(MAPS, &config_map("old", json!({}))).await.0, 201);
    let guarded = json!({"matchLabels": {"guarded": "yes"}});
    let by_name = json!([{"name": "not-me", "expression": "request.name != 'free'"}]);
    register(
        &c,
        VALIDATING,
        "deny",
        &[
            with(hooks.hook("deny", "/deny", json!(["configmaps"])), "matchConditions", by_name),
            with(hooks.hook("guard", "/deny", json!(["secrets"])), "objectSelector", guarded),
            hooks.hook("warn", "/allow", json!(["serviceaccounts"])),
        ],
    )
    .await;
    let words = r#"admission webhook "deny.example.com" denied the request: not today"#;
    let (code, refused) = c.post(MAPS, &config_map("a", json!({}))).await;
    assert_eq!((code, message(&refused)), (403, words));
    let old = format!("{MAPS}/old");
    let (code, refused) = c.patch(&old, "merge", &json!({"data": {"a": "b"}})).await;
    assert_eq!((code, message(&refused)), (403, words));
    hooks.take();
    assert_eq!(c.delete(&old, &json!({"gracePeriodSeconds": 3})).await.0, 403);
    let asked = hooks.take();
    assert_eq!(asked.len(), 1, "{asked:?}");
    let request = &asked[0];
    assert_eq!((&request["operation"], &request["object"]), (&json!("DELETE"), &Value::Null));
    assert_eq!((&request["oldObject"]["metadata"]["name"], &request["name"]), (&json!("old"), &json!("old")));
    assert_eq!(
        (&request["options"]["kind"], &request["options"]["gracePeriodSeconds"]),
        (&json!("DeleteOptions"), &json!(3))
    );
    assert_eq!((&request["userInfo"]["username"], &request["dryRun"]), (&json!("admin"), &json!(false)));
    assert_eq!(c.post(MAPS, &config_map("free", json!({}))).await.0, 201, "by its condition");

    let secret = |labels: Value| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"generateName": "s-", "labels": labels}});
    let secrets = "/api/v1/namespaces/default/secrets";
    assert_eq!(c.post(secrets, &secret(json!({}))).await.0, 201);
    assert_eq!(c.post(secrets, &secret(json!({"guarded": "yes"}))).await.0, 403);

    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "w"}}).to_string();
    let headers = [("content-type", "application/json")];
    let path = "/api/v1/namespaces/default/serviceaccounts";
    let (code, headers, _) = c.exchange(http::Method::POST, path, &headers, account.into_bytes()).await;
    let warning = headers.get("warning").and_then(|value| value.to_str().ok()).unwrap_or_default();
    assert!(code == 201 && warning.contains("mind the gap"), "{warning}");

    for (name, labels) in
        [("admission_duration_seconds_count", "rejected=true"), ("rejection_count", "rejection_code=403")]
    {
        let (name, own) = (format!("apiserver_admission_webhook_{name}"), "name=deny.example.com type=validating");
        assert_eq!(crate::metrics::sum(&c, &name, &format!("{own} operation=DELETE {labels}")).await, 1.0, "{name}");
    }

    // The webhook cannot block the deletion of its own configuration.
    assert_eq!(c.delete(&format!("{VALIDATING}/deny"), &json!({})).await.0, 200);
    assert_eq!(c.post(MAPS, &config_map("a", json!({}))).await.0, 201);
    assert!(*hooks.connections.lock() <= 2, "connections are kept");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhooks_change_objects_one_after_the_other() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    let maps = || json!(["configmaps"]);
    let again = with(hooks.hook("again", "/again", maps()), "reinvocationPolicy", json!("IfNeeded"));
    register(&c, MUTATING, "a", &[again, hooks.hook("one", "/one", maps())]).await;
    register(&c, MUTATING, "b", &[hooks.hook("two", "/two", maps())]).await;
    register(&c, MUTATING, "pods", &[hooks.hook("sidecar", "/sidecar", json!(["pods"]))]).await;
    register(&c, MUTATING, "scales", &[hooks.hook("scale", "/replicas", json!(["deployments/scale"]))]).await;
    let (code, made) = c.post(MAPS, &config_map("a", json!({"zero": "yes"}))).await;
    let all = json!({"zero": "yes", "one": "yes", "two": "yes", "again": "yes"});
    assert_eq!((code, &made["data"]), (201, &all), "{made}");

    let (code, made) = c.post(PODS, &pod("p")).await;
    let container = &made["spec"]["initContainers"][0];
    assert_eq!((code, &container["terminationMessagePolicy"]), (201, &json!("File")), "defaults come after: {made}");
    assert!(container["volumeMounts"].is_array(), "and so does what plugins add: {made}");

    let path = "/apis/apps/v1/namespaces/default/deployments";
    assert_eq!(c.post(path, &deployment("d")).await.0, 201);
    hooks.take();
    let (code, scaled) = c.patch(&format!("{path}/d/scale"), "merge", &json!({"spec": {"replicas": 3}})).await;
    assert_eq!((code, &scaled["spec"]["replicas"]), (200, &json!(7)), "{scaled}");
    let asked = hooks.take();
    assert_eq!((&asked[0]["kind"]["kind"], &asked[0]["subResource"]), (&json!("Scale"), &json!("scale")));
    assert_eq!(asked[0]["resource"]["resource"], "deployments");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_is_asked_in_its_own_version() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    let mut hook = hooks.hook("hpa", "/allow", json!(["horizontalpodautoscalers"]));
    hook["rules"][0]["apiVersions"] = json!(["v1"]);
    register(&c, VALIDATING, "hpa", &[hook]).await;
    let scaler = json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "a"},
        "spec": {"maxReplicas": 3, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "a"}}});
    let path = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let (code, made) = c.post(path, &scaler).await;
    assert_eq!(code, 201, "{made}");
    let asked = hooks.take();
    let request = &asked[0];
    assert_eq!((&request["kind"]["version"], &request["requestKind"]["version"]), (&json!("v1"), &json!("v2")));
    assert_eq!(request["object"]["apiVersion"], "autoscaling/v1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_that_fails() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    let slow = with(hooks.hook("slow", "/slow", json!(["configmaps"])), "timeoutSeconds", json!(1));
    register(&c, VALIDATING, "slow", &[slow]).await;
    let (code, refused) = c.post(MAPS, &config_map("a", json!({}))).await;
    let url = format!("https://127.0.0.1:{}/slow?timeout=1s", hooks.port);
    let words = format!(
        "Internal error occurred: failed calling webhook \"slow.example.com\": failed to call webhook: Post {url:?}: context \
         deadline exceeded"
    );
    assert_eq!((code, message(&refused)), (500, words.as_str()));
    let patch = json!([{"op": "replace", "path": "/webhooks/0/failurePolicy", "value": "Ignore"}]);
    assert_eq!(c.patch(&format!("{VALIDATING}/slow"), "json", &patch).await.0, 200);
    assert_eq!(c.post(MAPS, &config_map("a", json!({}))).await.0, 201);
    assert_eq!(c.delete(&format!("{VALIDATING}/slow"), &json!({})).await.0, 200);

    let mut stranger = hooks.hook("stranger", "/allow", json!(["configmaps"]));
    stranger["clientConfig"]["caBundle"] = Value::Null;
    register(&c, VALIDATING, "stranger", &[stranger]).await;
    let (code, refused) = c.post(MAPS, &config_map("b", json!({}))).await;
    assert_eq!((code, &refused["reason"]), (500, &json!("InternalError")), "an authority that nobody knows: {refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_behind_a_service() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    let mut hook = hooks.hook("service", "/deny", json!(["configmaps"]));
    let service = json!({"namespace": "default", "name": "hook", "path": "/deny", "port": hooks.port});
    hook["clientConfig"] = json!({"service": service, "caBundle": hooks.ca});
    register(&c, VALIDATING, "service", &[hook]).await;
    let (code, refused) = c.post(MAPS, &config_map("a", json!({}))).await;
    assert!(code == 500 && message(&refused).contains(r#"services "hook" not found"#), "{refused}");
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "hook"},
        "spec": {"type": "ExternalName", "externalName": "localhost"}});
    let (code, made) = c.post("/api/v1/namespaces/default/services", &service).await;
    assert_eq!(code, 201, "{made}");
    let (code, refused) = c.post(MAPS, &config_map("a", json!({}))).await;
    assert_eq!(code, 403, "reached at localhost, verified as hook.default.svc: {refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_and_bindings_are_asked_about() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    assert_eq!(c.post(PODS, &pod("p")).await.0, 201);
    register(
        &c,
        VALIDATING,
        "sub",
        &[hooks.hook("sub", "/deny", json!(["pods/attach", "pods/binding", "pods/eviction"]))],
    )
    .await;
    let (code, refused) = c.post(&format!("{PODS}/p/attach?stdin=true&container=c"), &json!({})).await;
    assert_eq!(code, 403, "{refused}");
    let request = &hooks.take()[0];
    assert_eq!((&request["operation"], &request["name"]), (&json!("CONNECT"), &json!("p")));
    assert_eq!(
        request["object"],
        json!({"kind": "PodAttachOptions", "apiVersion": "v1", "stdin": true, "container": "c"})
    );
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "p"}, "target": {"kind": "Node", "name": "n"}});
    assert_eq!(c.post(&format!("{PODS}/p/binding"), &binding).await.0, 403);
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}});
    assert_eq!(c.post(&format!("{PODS}/p/eviction"), &eviction).await.0, 403);
    let kinds: Vec<Value> = hooks.take().iter().map(|request| request["kind"]["kind"].clone()).collect();
    assert_eq!(kinds, ["Binding", "Eviction"]);

    let lacks = json!({"matchExpressions": [{"key": "a", "operator": "DoesNotExist"}]});
    let hook = with(hooks.hook("exec", "/deny", json!(["pods/exec"])), "objectSelector", lacks);
    register(&c, VALIDATING, "exec", &[hook]).await;
    c.post(&format!("{PODS}/p/exec?stdout=true&command=a"), &json!({})).await;
    assert!(hooks.take().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_mutating_webhook_is_shown() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    let hook = hooks.hook("idle", "/nothing", json!(["configmaps", "serviceaccounts/token"]));
    register(&c, MUTATING, "idle", &[hook]).await;
    assert_eq!(c.post(MAPS, &json!({"metadata": {"name": "a", "uid": "own"}})).await.0, 201);
    assert_eq!(c.post("/api/v1/namespaces/default/serviceaccounts/default/token", &json!({})).await.0, 201);
    let [map, token] = &hooks.take()[..] else { panic!("asked once about each") };
    assert_eq!(map["object"]["metadata"], json!({"name": "a", "namespace": "default"}));
    assert_eq!(token["object"]["metadata"]["namespace"], "default");
    assert_eq!(token["object"]["spec"]["expirationSeconds"], 3600);
    let credential = token["userInfo"]["extra"]["authentication.kubernetes.io/credential-id"][0].as_str();
    assert!(credential.is_some_and(|id| id.starts_with("X509SHA256=")), "{token}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_changes_no_more_than_its_subresource_may() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    c.post(PODS, &pod("p")).await;
    register(&c, MUTATING, "sidecar", &[hooks.hook("sidecar", "/sidecar", json!(["pods/ephemeralcontainers"]))]).await;
    let debug = json!({"spec": {"ephemeralContainers": [{"name": "d", "image": "i"}]}});
    let (code, pod) = c.patch(&format!("{PODS}/p/ephemeralcontainers"), "merge", &debug).await;
    assert_eq!((code, pod["spec"].get("initContainers"), hooks.take().len()), (200, None, 1), "{pod}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_is_generated_between_mutation_and_validation_and_reviews_are_admitted() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    for path in [MUTATING, VALIDATING] {
        register(&c, path, "see", &[hooks.hook("see", "/allow", json!(["configmaps", "selfsubjectreviews"]))]).await;
    }
    let (_, made) = c.post(MAPS, &json!({"metadata": {"generateName": "a-"}})).await;
    let names: Vec<_> = hooks.take().iter().map(|asked| asked["object"]["metadata"]["name"].clone()).collect();
    assert_eq!(names, [Value::Null, made["metadata"]["name"].clone()]);
    assert_eq!(c.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", &json!({})).await.0, 201);
    assert_eq!(hooks.take().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_is_mutated_as_it_was_sent() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let (c, services) = (h.admin(), "/api/v1/namespaces/default/services");
    let spec = json!({"type": "NodePort", "externalTrafficPolicy": "Local", "ports": [{"port": 80}]});
    let (_, made) = c.post(services, &json!({"metadata": {"name": "s"}, "spec": spec})).await;
    register(&c, MUTATING, "back", &[hooks.hook("back", "/node-port", json!(["services"]))]).await;
    let (code, kept) = c.patch(&format!("{services}/s"), "merge", &json!({"spec": {"type": "ClusterIP"}})).await;
    assert_eq!(
        (code, &kept["spec"], &kept["metadata"]["namespace"]),
        (200, &made["spec"], &json!("default")),
        "{kept}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_validating_webhook_is_shown_what_the_server_fills_in() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let (c, mut bound) = (h.admin(), pod("p"));
    bound["spec"]["nodeName"] = "n1".into();
    c.post(PODS, &bound).await;
    register(&c, VALIDATING, "see", &[hooks.hook("see", "/allow", json!(["pods", "serviceaccounts/token"]))]).await;
    c.delete(&format!("{PODS}/p"), &json!({})).await;
    c.post("/api/v1/namespaces/default/serviceaccounts/default/token", &json!({})).await;
    let [deletion, token] = &hooks.take()[..] else { panic!("asked once about each") };
    assert_eq!(deletion["options"]["gracePeriodSeconds"], 30);
    assert_eq!(token["object"]["spec"]["audiences"], json!(["https://kubernetes.default.svc"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subresource_is_validated_after_webhooks_have_completed_it() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    c.post(PODS, &pod("p")).await;
    register(&c, MUTATING, "image", &[hooks.hook("image", "/image", json!(["pods/ephemeralcontainers"]))]).await;
    let debug = json!({"spec": {"ephemeralContainers": [{"name": "d"}]}});
    let (code, pod) = c.patch(&format!("{PODS}/p/ephemeralcontainers"), "merge", &debug).await;
    assert_eq!((code, &pod["spec"]["ephemeralContainers"][0]["image"]), (200, &json!("tools")), "{pod}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_version_that_a_webhook_names_is_a_precondition() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let (c, maps) = (h.admin(), "/api/v1/namespaces/default/configmaps");
    assert_eq!(c.post(maps, &json!({"metadata": {"name": "a", "resourceVersion": "0"}})).await.0, 201);
    register(&c, MUTATING, "stale", &[hooks.hook("stale", "/stale", json!(["configmaps"]))]).await;
    assert_eq!(c.patch(&format!("{maps}/a"), "merge", &json!({"data": {"a": "b"}})).await.0, 409);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_a_webhook_repeats_is_kept_once() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    c.post(MAPS, &config_map("a", json!({}))).await;
    register(&c, MUTATING, "owner", &[hooks.hook("owner", "/owner", json!(["configmaps"]))]).await;
    let (code, changed) = c.patch(&format!("{MAPS}/a"), "merge", &json!({"data": {"a": "b"}})).await;
    assert_eq!((code, changed["metadata"]["ownerReferences"].as_array().map(Vec::len)), (200, Some(1)), "{changed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_cannot_make_nonsense_of_the_owners_of_fields() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    let (_, made) = c.post(MAPS, &config_map("a", json!({"a": "b"}))).await;
    register(&c, MUTATING, "owners", &[hooks.hook("owners", "/owners", json!(["configmaps"]))]).await;
    let (_, changed) = c.patch(&format!("{MAPS}/a"), "merge", &json!({})).await;
    assert_eq!((hooks.take().len(), &changed["metadata"]["managedFields"]), (1, &made["metadata"]["managedFields"]));
}

#[tokio::test]
async fn a_webhook_is_shown_its_credentials_and_what_was_sent() {
    let (dir, hooks) = (tempfile::tempdir().expect("a directory"), Hooks::start().await);
    let users = file(&dir, "users", "users: [{name: '*', user: {token: sesame}}]");
    let settings = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": [
        {"name": "MutatingAdmissionWebhook", "configuration": {"kind": "WebhookAdmissionConfiguration", "kubeConfigFile": users}},
    ]});
    let settings = file(&dir, "settings", &settings.to_string());
    let h = Harness::with_flags(&[&format!("--admission-control-config-file={settings}")]).await;
    let (c, map) = (h.admin(), config_map("a", json!({})));
    let uid = c.post(MAPS, &map).await.1["metadata"]["uid"].take();
    for sort in [MUTATING, VALIDATING] {
        register(&c, sort, "a", &[hooks.hook("a", "/allow", json!(["configmaps"]))]).await;
    }
    assert_eq!(c.put(&format!("{MAPS}/a"), &map).await.0, 200);
    let seen =
        hooks.take().into_iter().map(|asked| json!([asked["authorization"], asked["object"]["metadata"]["uid"]]));
    assert_eq!(Value::from_iter(seen), json!([["Bearer sesame", null], [null, uid]]));
    c.put(&format!("{MAPS}/a?timeout=9s"), &map).await;
    assert_ne!(hooks.take()[0]["query"], "timeout=10s", "it is told that the client has less time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_made_in_a_namespace_that_is_deleted_while_a_webhook_is_asked() {
    const NAMESPACE: &str = "/api/v1/namespaces/n";
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let (c, secrets) = (h.admin(), format!("{NAMESPACE}/secrets"));
    assert_eq!(c.post("/api/v1/namespaces", &json!({"metadata": {"name": "n"}})).await.0, 201);
    register(&c, VALIDATING, "held", &[hooks.hook("held", "/held", json!(["secrets"]))]).await;
    let secret = json!({"metadata": {"generateName": "s"}});
    for (is_deleted, expected) in [(false, 201), (true, 403)] {
        let meanwhile = async {
            HELD.wait().await;
            let changed = match is_deleted {
                true => c.delete(NAMESPACE, &json!({})).await,
                false => c.patch(NAMESPACE, "merge", &json!({"metadata": {"labels": {"a": "b"}}})).await,
            };
            HELD.wait().await;
            changed.0
        };
        let ((code, answer), changed) = tokio::join!(c.post(&secrets, &secret), meanwhile);
        assert_eq!((changed, code), (200, expected), "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_generated_name_that_is_taken_is_replaced_and_the_object_stays_whole() {
    let (h, hooks) = (Harness::start().await, Hooks::start().await);
    let c = h.admin();
    register(&c, MUTATING, "one", &[hooks.hook("one", "/one", json!(["configmaps"]))]).await;
    register(&c, VALIDATING, "hold", &[hooks.hook("hold", "/first-name", json!(["configmaps"]))]).await;
    let take_name = async {
        let name = FIRST_NAME.wait().await;
        assert_eq!(c.post(MAPS, &json!({"metadata": {"name": name}, "data": {"other": "b"}})).await.0, 201);
        NAME_TAKEN.wait().await;
        name
    };
    let sent = json!({"metadata": {"generateName": "a-", "labels": {"a": "b"}}, "data": {"own": "a"}});
    let ((code, made), taken) = tokio::join!(c.post(MAPS, &sent), take_name);
    assert_eq!((code, &made["data"]), (201, &json!({"own": "a", "one": "yes"})), "{made}");
    assert_eq!(made["metadata"]["labels"], sent["metadata"]["labels"]);
    assert_ne!(made["metadata"]["name"], *taken);
}
