//! Invalid input gets upstream's code, reason and message.

use http::Method;
use serde_json::{Value, json};

use crate::harness::{Client, Harness, config_map, deployment, pod};

const PODS: &str = "/api/v1/namespaces/default/pods";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const NO_ROUTE: &str = "the server does not allow this method on the requested resource";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn check((code, status): (u16, Value), expected: (u16, &str, &str)) {
    assert_eq!(
        (code, status["reason"].as_str(), status["message"].as_str()),
        (expected.0, Some(expected.1), Some(expected.2))
    );
    assert_eq!((&status["kind"], &status["status"]), (&json!("Status"), &json!("Failure")));
}

fn with(mut object: Value, pointer: &str, value: Value) -> Value {
    let (parent, field) = pointer.rsplit_once('/').expect("a path");
    object.pointer_mut(parent).expect("a parent")[field] = value;
    object
}

async fn bodies(c: &Client) {
    let unknown = with(deployment("d"), "/spec/replica", 1.into());
    check(
        c.post(&format!("{DEPLOYMENTS}?fieldValidation=Strict"), &unknown).await,
        (
            400,
            "BadRequest",
            r#"Deployment in version "v1" cannot be handled as a Deployment: strict decoding error: unknown field "spec.replica""#,
        ),
    );
    let name = with(config_map("x", json!({})), "/metadata/name", "Not_Valid".into());
    let words = "ConfigMap \"Not_Valid\" is invalid: metadata.name: Invalid value: \"Not_Valid\": a lowercase RFC 1123 \
                 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with \
                 an alphanumeric character (e.g. 'example.com', regex used for validation is \
                 '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
    check(c.post(MAPS, &name).await, (422, "Invalid", words));
    c.post(MAPS, &config_map("typed", json!({}))).await;
    assert_eq!(c.patch(&format!("{MAPS}/typed"), "merge", &json!({"kind": "Secret"})).await.0, 422);
    let missing = with(pod("p"), "/spec", json!({}));
    check(c.post(PODS, &missing).await, (422, "Invalid", r#"Pod "p" is invalid: spec.containers: Required value"#));
    check(
        c.post(PODS, &deployment("d")).await,
        (
            400,
            "BadRequest",
            r#"Deployment in version "v1" cannot be handled as a Pod: converting (v1.Deployment) to (core.Pod): unknown conversion"#,
        ),
    );
    let nonsense = json!({"apiVersion": "v1", "kind": "Nonsense"});
    check(
        c.post(PODS, &nonsense).await,
        (
            400,
            "BadRequest",
            r#"Nonsense in version "v1" cannot be handled as a Pod: no kind "Nonsense" is registered for version "v1" in scheme "pkg/api/legacyscheme/scheme.go:30""#,
        ),
    );
    let elsewhere = with(config_map("x", json!({})), "/metadata/namespace", "other".into());
    check(
        c.post(MAPS, &elsewhere).await,
        (400, "BadRequest", "the namespace of the provided object does not match the namespace sent on the request"),
    );
    check(
        c.put(&format!("{MAPS}/y"), &config_map("x", json!({}))).await,
        (400, "BadRequest", "the name of the object (x) does not match the name on the URL (y)"),
    );
    let big = config_map("big", json!({"k": "x".repeat(3 << 20)}));
    check(c.post(MAPS, &big).await, (413, "RequestEntityTooLarge", "Request entity too large: limit is 3145728"));
    check(
        c.send(Method::POST, MAPS, "text/html", b"<p>".to_vec()).await,
        (
            415,
            "UnsupportedMediaType",
            "the body of the request was in an unknown format - accepted media types include: application/json, application/yaml, application/vnd.kubernetes.protobuf",
        ),
    );
    let malformed = "the object provided is unrecognized (must be of type ConfigMap): couldn't get version/kind; json parse \
                     error: invalid character 'a' looking for beginning of object key string ({a: 1})";
    let body = b"{a: 1}".to_vec();
    check(c.send(Method::POST, MAPS, "application/json", body).await, (400, "BadRequest", malformed));
    assert_eq!(c.send(Method::POST, MAPS, "application/vnd.kubernetes.protobuf", b"{}".to_vec()).await.0, 400);
}

async fn objects(c: &Client) {
    c.post(DEPLOYMENTS, &deployment("web")).await;
    check(c.get(&format!("{DEPLOYMENTS}/nope")).await, (404, "NotFound", r#"deployments.apps "nope" not found"#));
    check(
        c.post(DEPLOYMENTS, &deployment("web")).await,
        (409, "AlreadyExists", r#"deployments.apps "web" already exists"#),
    );
    let (code, immutable) = c
        .patch(
            &format!("{DEPLOYMENTS}/web"),
            "merge",
            &json!({"spec": {"selector": {"matchLabels": {"app": "web", "x": "y"}}}}),
        )
        .await;
    assert!(
        code == 422 && immutable["message"].as_str().is_some_and(|m| m.contains("field is immutable")),
        "{immutable}"
    );
    let stale = with(c.get(&format!("{DEPLOYMENTS}/web")).await.1, "/metadata/resourceVersion", "1".into());
    check(
        c.put(&format!("{DEPLOYMENTS}/web"), &stale).await,
        (
            409,
            "Conflict",
            r#"Operation cannot be fulfilled on deployments.apps "web": the object has been modified; please apply your changes to the latest version and try again"#,
        ),
    );
    let other = json!({"preconditions": {"uid": "other"}});
    let (code, precondition) = c.delete(&format!("{DEPLOYMENTS}/web"), &other).await;
    assert_eq!((code, &precondition["reason"]), (409, &json!("Conflict")));
    check(
        c.post("/api/v1/namespaces/nowhere/configmaps", &config_map("x", json!({}))).await,
        (404, "NotFound", r#"namespaces "nowhere" not found"#),
    );
    check(
        c.delete("/api/v1/namespaces/kube-system", &json!({})).await,
        (403, "Forbidden", r#"namespaces "kube-system" is forbidden: this namespace may not be deleted"#),
    );
    c.post("/api/v1/namespaces", &json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "going"}}))
        .await;
    c.delete("/api/v1/namespaces/going", &json!({})).await;
    check(
        c.post("/api/v1/namespaces/going/configmaps", &config_map("x", json!({}))).await,
        (
            403,
            "Forbidden",
            r#"configmaps "x" is forbidden: unable to create new content in namespace going because it is being terminated"#,
        ),
    );
    let (code, _) = c
        .put(
            "/api/v1/namespaces/going/finalize",
            &with(c.get("/api/v1/namespaces/going").await.1, "/spec/finalizers", json!([])),
        )
        .await;
    assert_eq!((code, c.get("/api/v1/namespaces/going").await.0), (200, 404));
    // Below a served version the answer is a `Status`; elsewhere plain text.
    let nonsense = c.get("/apis/apps/v1/namespaces/default/nonsense").await;
    check(nonsense, (404, "NotFound", "the server could not find the requested resource"));
    assert_eq!(c.get("/nonsense").await, (404, json!("404 page not found\n")));
}

async fn users(h: &Harness) {
    check(h.bearer("nonsense").get(PODS).await, (401, "Unauthorized", "Unauthorized"));
    check(h.foreign_admin().get(PODS).await, (401, "Unauthorized", "Unauthorized"));
    check(h.expired_client().get(PODS).await, (401, "Unauthorized", "Unauthorized"));
    check(
        h.nobody().get(PODS).await,
        (
            403,
            "Forbidden",
            r#"pods is forbidden: User "system:anonymous" cannot list resource "pods" in API group "" in the namespace "default""#,
        ),
    );
    check(
        h.user("jane", None).get("/api/v1/nodes/n1").await,
        (
            403,
            "Forbidden",
            r#"nodes "n1" is forbidden: User "jane" cannot get resource "nodes" in API group "" at the cluster scope"#,
        ),
    );
    let (_, refused) = h.nobody().get("/metrics").await;
    assert_eq!(refused["details"], json!({}));
    check(
        h.nobody().get("/metrics").await,
        (403, "Forbidden", r#"forbidden: User "system:anonymous" cannot get path "/metrics""#),
    );
    assert_eq!(h.nobody().get("/healthz").await.0, 200);
}

/// Namespaced permissions must not give access to cluster-scoped resources.
async fn routes(c: &Client) {
    for path in ["nodes", "nodes/n1", "nodes/n1/status", "nodes/n1/proxy/pods", "clusterroles", "priorityclasses/a"] {
        let (code, _) = c.get(&format!("/api/v1/namespaces/default/{path}")).await;
        assert_eq!(code, 404, "{path}");
    }
    let (code, _) = c.get("/apis/rbac.authorization.k8s.io/v1/namespaces/default/clusterroles").await;
    assert_eq!(code, 404);
    assert_eq!(c.get("/api/v1/namespaces/default").await.0, 200);
    check(c.delete("/api/v1/namespaces?labelSelector=a%3Db", &json!({})).await, (405, "MethodNotAllowed", NO_ROUTE));
}

/// What kubectl falls back to for kinds it does not know, and a HEAD that must stay without a body on HTTP/2.
async fn documents(c: &Client) {
    let accept =
        [("accept", "application/com.github.proto-openapi.spec.v2@v1.0+protobuf"), ("accept-encoding", "gzip")];
    let (code, headers, _) = c.exchange(Method::GET, "/openapi/v2", &accept, Vec::new()).await;
    assert_eq!(code, 200);
    assert_eq!(headers["content-type"], "application/com.github.proto-openapi.spec.v2.v1.0+protobuf");
    assert_eq!(headers["content-encoding"], "gzip");
    assert_eq!(c.exchange(Method::HEAD, "/api/v1/pods", &[], Vec::new()).await.0, 405);
    assert_eq!(c.get("/api/v1/namespaces/default/bindings/a").await.0, 404);
    let (_, headers, _) = c.exchange(Method::GET, "/openid/v1/jwks", &[], Vec::new()).await;
    assert_eq!(headers["cache-control"], "public, max-age=3600");
    let (code, headers, body) = c.exchange(Method::HEAD, "/version", &[], Vec::new()).await;
    assert_eq!((code, body), (200, json!("")));
    assert_ne!(headers["content-length"], "0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_input() {
    let h = Harness::start().await;
    let c = h.admin();
    bodies(&c).await;
    objects(&c).await;
    users(&h).await;
    routes(&c).await;
    documents(&c).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_follow_the_rule_of_their_kind() {
    let h = Harness::start().await;
    let cases = [
        ("api", "v1", "Event", "system:a.1", false),
        ("apis", "policy/v1", "PodDisruptionBudget", "A:b", false),
        ("apis", "apps/v1", "StatefulSet", "a.b", true),
    ];
    for (root, version, kind, name, refused) in cases {
        let path = format!("/{root}/{version}/namespaces/default/{}s", kind.to_lowercase());
        let object = json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}});
        let (code, answer) = h.admin().post(&path, &object).await;
        assert_eq!(
            (code != 201, answer["message"].to_string().contains("metadata.name")),
            (refused, refused),
            "{answer}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subresource_does_only_what_its_body_says() {
    let h = Harness::start().await;
    let (c, one) = (h.admin(), format!("{PODS}/a"));
    assert_eq!(c.post(PODS, &pod("a")).await.0, 201);
    let (nameless, binding) = (json!({"target": {"name": "n"}}), format!("{one}/binding"));
    assert_eq!(c.post(&binding, &nameless).await.0, 400);
    assert_eq!(c.post(&binding, &json!({"metadata": {"name": "a"}, "target": {"name": "n"}})).await.0, 201);
    assert_eq!(c.post(&format!("{one}/eviction"), &json!({})).await.0, 400);
    assert_eq!(
        c.post(&format!("{one}/eviction?gracePeriodSeconds=0"), &json!({"metadata": {"name": "a"}})).await.0,
        201
    );
    assert_eq!(c.get(&one).await.1["metadata"]["deletionGracePeriodSeconds"], 30);
    assert_eq!(c.post(&format!("{one}/proxy/x?dryRun=All"), &json!({})).await.1["message"], "dryRun is not supported");
    let token = "/api/v1/namespaces/default/serviceaccounts/default/token";
    assert_eq!(c.post(token, &json!({"metadata": {"uid": "another"}, "spec": {}})).await.0, 409);
}

#[tokio::test]
async fn no_key_makes_an_object_read_as_another() {
    let (h, odd) = (Harness::start().await, json!({"$serde_json::private::RawValue": "{}", "z": ""}));
    let volumes = json!([{"name": "v", "csi": {"driver": "d", "volumeAttributes": odd}}]);
    assert_eq!(h.admin().post(PODS, &with(pod("p"), "/spec/volumes", volumes)).await.0, 201);
    let (_, read) = h.admin().get(&format!("{PODS}/p")).await;
    assert_eq!(
        h.admin().put(&format!("{PODS}/p"), &read).await.1["spec"]["volumes"][0]["csi"]["volumeAttributes"],
        odd
    );
}

#[tokio::test]
async fn the_most_verbose_log_quotes_no_secret() {
    const SECRETS: &str = "/api/v1/namespaces/default/secrets";
    let mut harness = Harness::start().await;
    let log = harness.dir.path().join("log");
    let _program = harness.run_program(&["-v=10"], &log).await;
    let (client, one) = (harness.admin(), format!("{SECRETS}/a"));
    let secret = |data| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a"}, "stringData": data});
    assert_eq!(client.post(SECRETS, &secret(json!({"word": "sesame"}))).await.0, 201);

    let slip = json!({"metadata": {"labels": {"version": 2}}});
    let (_, error) = client.send(Method::PATCH, &one, "application/merge-patch+json", slip.to_string().into()).await;
    assert!(error.to_string().contains("c2VzYW1l"), "who asks is told all: {error}");
    let slip = secret(json!({"word": "sesame", "port": 5432})).to_string();
    assert_eq!(client.send(Method::POST, SECRETS, "application/json", slip.into()).await.0, 400);

    let log = std::fs::read_to_string(log).expect("a log");
    assert!(log.lines().any(|line| line.contains("request failed") && line.contains(&one)), "{log}");
    assert_eq!(log.lines().find(|line| line.contains("sesame") || line.contains("c2VzYW1l")), None);
}
