//! External authentication and authorization: bootstrap tokens, JWT issuers and webhooks.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jiff::{SignedDuration, Timestamp};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::harness::{self, Client, Harness, config_map, until};
use crate::mock_server::{MockServer, file};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";

/// Returns the client's user name and groups, or the error code.
async fn who(c: &Client) -> String {
    match c.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", &json!({})).await {
        (201, review) => {
            assert!(review["metadata"]["creationTimestamp"].is_string(), "{review}");
            format!("{} {}", review["status"]["userInfo"]["username"], review["status"]["userInfo"]["groups"])
                .replace('"', "")
        }
        (code, _) => code.to_string(),
    }
}

#[tokio::test]
async fn a_bootstrap_token_holds_until_it_is_revoked_at_any_server() {
    let h = Harness::with_flags(&["--enable-bootstrap-token-auth"]).await;
    let (without, token) = (h.beside(&[]).await, "abcdef.0123456789abcdef");
    without.wait_ready().await;
    let data =
        json!({"token-id": "abcdef", "token-secret": "0123456789abcdef", "usage-bootstrap-authentication": "true"});
    let secret = json!({"metadata": {"name": "bootstrap-token-abcdef"}, "type": "bootstrap.kubernetes.io/token", "stringData": data});
    assert_eq!(h.admin().post(SECRETS, &secret).await.0, 201);
    assert_eq!(who(&h.bearer(token)).await, "system:bootstrap:abcdef [system:bootstrappers,system:authenticated]");
    assert_eq!(who(&without.bearer(token)).await, "401");
    assert_eq!(without.admin().delete(&format!("{SECRETS}/bootstrap-token-abcdef"), &json!({})).await.0, 200);
    assert_eq!(who(&h.bearer(token)).await, "401");
}

struct Key(&'static str, rcgen::KeyPair);

impl Key {
    fn new(id: &'static str) -> Self {
        Self(id, rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key"))
    }

    fn public(&self) -> Value {
        let [x, y] = [1..33, 33..65].map(|range| BASE64_URL_SAFE_NO_PAD.encode(&self.1.public_key_raw()[range]));
        json!({"kty": "EC", "crv": "P-256", "kid": self.0, "x": x, "y": y})
    }

    fn sign(&self, claims: &Value) -> String {
        self.sign_with(None, claims)
    }

    fn sign_with(&self, crit: Option<Vec<String>>, claims: &Value) -> String {
        let key = EncodingKey::from_ec_pem(self.1.serialize_pem().as_bytes()).expect("a key");
        jsonwebtoken::encode(&Header { kid: Some(self.0.into()), crit, ..Header::new(Algorithm::ES256) }, claims, &key)
            .expect("signed")
    }
}

#[tokio::test]
async fn an_issuer_names_users_and_changes_its_keys() {
    let (first, second, now) = (Key::new("1"), Key::new("1"), Timestamp::now().as_second());
    let keys = Arc::new(Mutex::new(vec![json!({"kty": "unheard of"}), first.public()]));
    let served = keys.clone();
    let issuer = MockServer::start(move |url, path, _| match path {
        "/.well-known/openid-configuration" => json!({"issuer": url, "jwks_uri": format!("{url}/keys")}),
        _ => json!({"keys": *served.lock()}),
    })
    .await;
    let configure = |prefix: &str| {
        let mappings =
            json!({"username": {"claim": "sub", "prefix": prefix}, "groups": {"expression": "claims.teams"}});
        let jwt = json!({"issuer": {"url": issuer.url, "audiences": ["k8s"], "certificateAuthority": issuer.ca}, "claimMappings": mappings});
        let anonymous = json!({"enabled": true, "conditions": [{"path": "/livez"}]});
        let all = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": [jwt], "anonymous": anonymous});
        file(&issuer.dir, "authn.yaml", &all.to_string())
    };
    let h = Harness::with_flags(&["--authentication-config", &configure("o:")]).await;
    assert_eq!((h.nobody().get("/livez").await.0, h.nobody().get("/version").await.0), (200, 401));
    let claims = json!({"iss": issuer.url, "aud": "k8s", "sub": "ann", "exp": now + 600, "teams": ["dev"]});
    let good = first.sign(&claims);
    assert_eq!(who(&h.bearer(&good)).await, "o:ann [dev,system:authenticated]");

    let wrong = [
        ("aud", json!("other")),
        ("exp", json!(now - 5)),
        ("exp", Value::Null),
        ("nbf", json!(now + 3600)),
        ("iss", json!("https://x")),
    ];
    let changed = wrong.map(|(claim, value)| {
        let mut claims = claims.clone();
        claims[claim] = value;
        first.sign(&claims)
    });
    let unsigned = format!(
        "{}.{}.",
        BASE64_URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#),
        BASE64_URL_SAFE_NO_PAD.encode(claims.to_string())
    );
    let by_public_key = jsonwebtoken::encode(
        &Header::new(Algorithm::HS256),
        &claims,
        &EncodingKey::from_secret(first.1.public_key_raw()).expect("not empty"),
    );
    for token in changed.into_iter().chain([
        unsigned,
        by_public_key.expect("signed"),
        Key::new("2").sign(&claims),
        second.sign(&claims),
        first.sign_with(Some(vec!["unheard-of".into()]), &claims),
    ]) {
        assert_eq!(who(&h.bearer(&token)).await, "401", "{token}");
    }

    *keys.lock() = vec![second.public()];
    let next = h.bearer(&second.sign(&claims));
    until("the new key is taken", async || who(&next).await != "401").await;
    assert_eq!(who(&h.bearer(&good)).await, "401");
    configure("new:");
    until("the file is read again", async || who(&next).await.starts_with("new:ann")).await;
    file(&issuer.dir, "authn.yaml", "{apiVersion: apiserver.config.k8s.io/v1, kind: AuthenticationConfiguration}");
    is_refused(&h, "authentication").await;
    assert_eq!(h.nobody().get("/version").await.0, 401);

    let ca = file(&issuer.dir, "ca.crt", &issuer.ca);
    let flags =
        ["--oidc-issuer-url", &issuer.url, "--oidc-client-id=k8s", "--oidc-ca-file", &ca, "--oidc-signing-algs=ES256"];
    let closed =
        "{apiVersion: apiserver.config.k8s.io/v1, kind: AuthenticationConfiguration, anonymous: {enabled: false}}";
    let closed = format!("--authentication-config={}", file(&issuer.dir, "closed.yaml", closed));
    for (more, of_anybody) in [(None, 200), (Some(closed.as_str()), 401)] {
        let by_flags = h.beside(&Vec::from_iter(flags.into_iter().chain(more))).await;
        by_flags.wait_ready().await;
        let user = who(&by_flags.bearer(&second.sign(&claims))).await;
        assert_eq!(user, format!("{}#ann [system:authenticated]", issuer.url));
        assert_eq!(by_flags.nobody().get("/version").await.0, of_anybody);
    }
}

#[tokio::test]
async fn a_webhook_knows_tokens_and_is_never_shown_ours() {
    let hook = MockServer::start(|_, _, review| {
        json!({"status": {"authenticated": review["spec"]["token"] == "sesame", "user": {"username": "ali", "groups": ["g"]}}})
    })
    .await;
    let h = Harness::with_flags(&[
        "--authentication-token-webhook-config-file",
        &hook.kubeconfig,
        "--anonymous-auth=false",
    ])
    .await;
    for _ in 0..2 {
        assert_eq!(who(&h.bearer("sesame")).await, "ali [g,system:authenticated]");
    }
    assert_eq!((&*who(&h.bearer("barley")).await, h.nobody().get("/livez").await.0), ("401", 401));
    let key = EncodingKey::from_ec_pem(&h.signing_key()).expect("a key");
    let (now, (_, account)) =
        (Timestamp::now().as_second(), h.admin().get("/api/v1/namespaces/default/serviceaccounts/default").await);
    for (from, expected) in [(now + 55, "system:serviceaccount:default:default"), (now + 3600, "401")] {
        let claims = json!({
            "iss": "https://kubernetes.default.svc", "aud": ["https://kubernetes.default.svc"], "sub": "system:serviceaccount:default:default",
            "iat": from, "nbf": from, "exp": from + 600,
            "kubernetes.io": {"namespace": "default", "serviceaccount": {"name": "default", "uid": account["metadata"]["uid"]}},
        });
        let token = jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, &key).expect("signed");
        assert!(who(&h.bearer(&token)).await.starts_with(expected));
    }
    assert_eq!(hook.asked.lock().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_decides_in_its_place_in_the_chain() {
    let hook = MockServer::start(|_, _, review| match review["spec"]["user"].as_str() {
        Some("friend") => json!({"status": {"allowed": true}}),
        Some("foe") => json!({"status": {"allowed": false, "denied": true, "reason": "not you"}}),
        Some("neutral") => json!({"status": {"allowed": false}}),
        _ => json!("nonsense"),
    })
    .await;
    let configure = |condition: &str| {
        let webhook = json!({
            "timeout": "10s", "subjectAccessReviewVersion": "v1", "matchConditionSubjectAccessReviewVersion": "v1", "failurePolicy": "Deny",
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": hook.kubeconfig}, "matchConditions": [{"expression": condition}],
        });
        let authorizers =
            json!([{"type": "Webhook", "name": "hook", "webhook": webhook}, {"type": "RBAC", "name": "rbac"}]);
        let all = json!({"apiVersion": "apiserver.config.k8s.io/v1beta1", "kind": "AuthorizationConfiguration", "authorizers": authorizers});
        file(&hook.dir, "authz.yaml", &all.to_string())
    };
    let h = Harness::with_flags(&["--authorization-config", &configure("has(request.resourceAttributes)")]).await;
    let [friend, admins] = [None, Some("kubeadm:cluster-admins")];
    for (name, group, code) in [
        ("friend", friend, 200),
        ("neutral", None, 403),
        ("neutral", admins, 200),
        ("foe", admins, 403),
        ("odd", admins, 403),
    ] {
        assert_eq!(h.user(name, group).get(MAPS).await.0, code, "{name} {group:?}");
    }
    assert_eq!(h.user("foe", None).get("/version").await.0, 200, "the condition keeps it from being asked");
    let review = json!({"spec": {"user": "foe", "resourceAttributes": {"verb": "get", "resource": "pods"}}});
    let (_, review) = h.admin().post("/apis/authorization.k8s.io/v1/subjectaccessreviews", &review).await;
    assert_eq!(review["status"], json!({"allowed": false, "denied": true, "reason": "not you"}));
    // Applying a missing object needs `create`, which is checked during the write.
    let body = config_map("m", json!({})).to_string().into_bytes();
    let friend = h.user("friend", friend);
    assert_eq!(
        friend
            .send(http::Method::PATCH, &format!("{MAPS}/m?fieldManager=t"), "application/apply-patch+yaml", body)
            .await
            .0,
        201
    );
    configure("request.resourceAttributes.resorce == 'secrets'");
    is_refused(&h, "authorization").await;
    configure("request.user != 'friend' && request.resourceAttributes.namespace != 'a' && !('b' in request.groups)");
    until("the new condition holds", async || friend.get(MAPS).await.0 == 403).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_of_a_webhook_go_with_its_configuration_and_need_not_be_kept() {
    let allows = Arc::new(Mutex::new(true));
    let seen = allows.clone();
    let hook = MockServer::start(move |_, _, _| json!({"status": {"allowed": *seen.lock()}})).await;
    let configure = |keeps_yes: bool| {
        let webhook = json!({
            "timeout": "10s", "subjectAccessReviewVersion": "v1", "failurePolicy": "Deny",
            "cacheAuthorizedRequests": keeps_yes, "cacheUnauthorizedRequests": false,
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": hook.kubeconfig},
        });
        let authorizers =
            json!([{"type": "RBAC", "name": "rbac"}, {"type": "Webhook", "name": "hook", "webhook": webhook}]);
        let all = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration", "authorizers": authorizers});
        file(&hook.dir, "authz.yaml", &all.to_string())
    };
    let h = Harness::with_flags(&["--authorization-config", &configure(true)]).await;
    let c = h.user("jane", None);
    let code_if = async |is_allowed: bool| {
        *allows.lock() = is_allowed;
        c.get(MAPS).await.0
    };
    assert_eq!([code_if(false).await, code_if(true).await, code_if(false).await], [403, 200, 200]);
    configure(false);
    until("what was remembered is gone", async || code_if(false).await == 403).await;
    assert_eq!([code_if(true).await, code_if(false).await], [200, 403]);
}

#[tokio::test]
async fn a_node_whose_certificate_has_expired_is_known_for_one_thing() {
    const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    let h = Harness::with_flags(&["--allow-expired-node-renewal"]).await;
    let (without, then) = (h.beside(&[]).await, Timestamp::now() - SignedDuration::from_mins(2));
    let other = pki::Authority::load(&pki::Authority::create("kubernetes", then).expect("made")).expect("loads");
    let expired = |by: &pki::Authority, name, group| {
        by.issue_for(&pki::Leaf::client(name, Some(group)), SignedDuration::from_mins(1), then).expect("a leaf")
    };
    let node = expired(&h.authority, "system:node:n", "system:nodes");
    let (admin, leases) = (h.admin(), "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases");
    let becomes = async |why, code| until(why, async || h.certified(&node).get(REQUESTS).await.0 == code).await;
    let lease = |at: Timestamp| json!({"metadata": {"name": "n"}, "spec": {"renewTime": format!("{at:.6}")}});
    until("it has a lease", async || admin.post(leases, &lease(then)).await.0 == 201).await;
    assert_eq!(h.certified(&node).get(REQUESTS).await.0, 401, "there is no such node");
    admin.post("/api/v1/nodes", &json!({"metadata": {"name": "n"}})).await;
    becomes("it was away", 403).await;
    let (code, status) = h.certified(&node).get(REQUESTS).await;
    assert!(code == 403 && status["message"].to_string().contains("coxswain:expired-node:n"), "{status}");
    assert_eq!(
        (h.certified(&node).get("/api/v1/nodes/n").await.0, without.certified(&node).get(REQUESTS).await.0),
        (401, 401)
    );
    for pair in [expired(&h.authority, "admin", "system:masters"), expired(&other, "system:node:n", "system:nodes")] {
        assert_eq!(h.certified(&pair).get(REQUESTS).await.0, 401);
    }
    let heard = lease(Timestamp::now()).to_string().into();
    admin.send(http::Method::PATCH, &format!("{leases}/n"), "application/merge-patch+json", heard).await;
    becomes("it has been heard of since", 401).await;

    let tomorrow = Timestamp::now() + SignedDuration::from_hours(24);
    let postdated = h.authority.issue(&pki::Leaf::client("system:node:n", Some("system:nodes")), tomorrow);
    let postdated = postdated.expect("a leaf");
    assert_eq!(h.certified(&postdated).get(REQUESTS).await.0, 403);
    assert_eq!(h.certified(&postdated).get("/api/v1/nodes/n").await.0, 401);
    let revoked = json!({"metadata": {"name": "coxswain-revoked-nodes"}, "data": {"n": then}});
    admin.post("/api/v1/namespaces/kube-system/configmaps", &revoked).await;
    until("the name was revoked", async || h.certified(&postdated).get(REQUESTS).await.0 == 401).await;
}

#[tokio::test]
async fn an_expired_certificate_is_refused_while_the_lease_store_is_unreachable() {
    let dir = tempfile::tempdir().expect("a directory");
    let (store, url) = harness::store(dir.path());
    let separate = format!("--etcd-servers-overrides=coordination.k8s.io/leases#{url}");
    let h = Harness::with_flags(&["--allow-expired-node-renewal", &separate]).await;
    let then = Timestamp::now() - SignedDuration::from_mins(2);
    let leaf = pki::Leaf::client("system:node:n", Some("system:nodes"));
    let node = h.authority.issue_for(&leaf, SignedDuration::from_mins(1), then).expect("a leaf");
    let (admin, leases) = (h.admin(), "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases");
    let lease = json!({"metadata": {"name": "n"}, "spec": {"renewTime": format!("{then:.6}")}});
    until("it has a lease", async || admin.post(leases, &lease).await.0 == 201).await;
    admin.post("/api/v1/nodes", &json!({"metadata": {"name": "n"}})).await;
    let code = async || h.certified(&node).get("/apis/certificates.k8s.io/v1/certificatesigningrequests").await.0;
    until("it is authenticated", async || code().await == 403).await;
    drop(store);
    assert_eq!(code().await, 401);
}

#[tokio::test]
async fn a_review_says_why_a_token_does_not_hold() {
    const ISSUER: &str = "https://kubernetes.default.svc";
    let (h, now) = (Harness::with_flags(&[]).await, Timestamp::now().as_second());
    let key = EncodingKey::from_ec_pem(&h.signing_key()).expect("a key");
    let (_, account) =
        h.admin().post("/api/v1/namespaces/default/serviceaccounts", &json!({"metadata": {"name": "a"}})).await;
    let account = json!({"name": "a", "uid": account["metadata"]["uid"]});
    for (from, audience, expected) in [
        (now - 3600, ISSUER, "token has expired"),
        (now + 3600, ISSUER, "token is not valid yet"),
        (now + 3600, ISSUER, "token is issued in the future"),
        (now, "b", r#"token audiences ["a" "b"] is"#),
        (now, ISSUER, "token has been invalidated"),
    ] {
        let claims = json!({
            "iss": ISSUER, "aud": ["a", audience], "sub": "system:serviceaccount:default:a",
            "iat": from, "nbf": if expected.ends_with("future") { now } else { from }, "exp": from + 600,
            "kubernetes.io": {"namespace": "default", "serviceaccount": account, "node": {"name": "gone", "uid": "1"}},
        });
        let token = jsonwebtoken::encode(&Header::new(Algorithm::ES256), &claims, &key).expect("signed");
        let (_, review) =
            h.admin().post("/apis/authentication.k8s.io/v1/tokenreviews", &json!({"spec": {"token": token}})).await;
        assert!(review["status"]["error"].as_str().is_some_and(|why| why.contains(expected)), "{review}");
    }
}

async fn is_refused(h: &Harness, subject: &str) {
    let name = format!("apiserver_{subject}_config_controller_automatic_reloads_total");
    until("the file is refused", async || crate::metrics::sum(&h.admin(), &name, "status=failure").await > 0.0).await;
}

#[tokio::test]
async fn always_allow_rejects_anonymous_requests_and_rbac_applies_only_if_it_is_listed() {
    let h = Harness::with_flags(&["--authorization-mode=AlwaysAllow"]).await;
    assert_eq!([h.user("ann", None).get(SECRETS).await.0, h.nobody().get("/version").await.0], [200, 401]);
    let closed = h.beside(&["--authorization-mode=AlwaysDeny"]).await;
    closed.wait_ready().await;
    assert_eq!(closed.user("ann", None).get("/version").await.0, 403);
}

#[tokio::test]
async fn abac_allows_only_what_its_file_lists() {
    let dir = tempfile::tempdir().expect("a directory");
    let policy = json!({"user": "ann", "namespace": "default", "resource": "configmaps", "readonly": true});
    let path = file(&dir, "policy.jsonl", &format!("\u{feff}# comment\r\n{policy}\r\n"));
    let h = Harness::with_flags(&["--authorization-mode=ABAC", "--authorization-policy-file", &path]).await;
    let (ann, bob) = (h.user("ann", None), h.user("bob", None));
    assert_eq!([ann.get(MAPS).await.0, ann.get(SECRETS).await.0, bob.get(MAPS).await.0], [200, 403, 403]);
    assert_eq!(ann.post(MAPS, &config_map("a", json!({}))).await.0, 403);
}
