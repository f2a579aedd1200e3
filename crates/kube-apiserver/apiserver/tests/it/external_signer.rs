//! `--service-account-signing-endpoint`, with the real daemon and a mock signer.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey};
use parking_lot::Mutex;
use prost::Message;
use rcgen::{KeyPair, PublicKeyData as _};
use serde_json::{Value, json};

use crate::grpc::{self, Call};
use crate::harness::{Harness, pod, until};
use crate::mock_server::file;

const TOKEN: &str = "/api/v1/namespaces/default/serviceaccounts/default/token";
const MAX_SECONDS: i64 = 7200;

/// The ID, the public key, and whether it is excluded from OIDC discovery.
#[derive(Clone, Message)]
struct Key(#[prost(string, tag = 1)] String, #[prost(bytes, tag = 2)] Vec<u8>, #[prost(bool, tag = 3)] bool);

#[derive(Message)]
struct Keys {
    #[prost(message, repeated, tag = 1)]
    keys: Vec<Key>,
    #[prost(message, tag = 2)]
    data_timestamp: Option<i64>,
    #[prost(int64, tag = 3)]
    refresh_hint_seconds: i64,
}

/// The header and the signature.
#[derive(Message)]
struct Signed(#[prost(string, tag = 1)] String, #[prost(string, tag = 2)] String);

struct Signer {
    public: Keys,
    active: Option<(&'static str, Algorithm, EncodingKey)>,
    fetches: usize,
}

impl Signer {
    fn rotate(&mut self, id: &'static str, algorithm: Algorithm, curve: &'static rcgen::SignatureAlgorithm) {
        let pair = KeyPair::generate_for(curve).expect("a key");
        self.public.keys.push(Key(id.into(), pair.subject_public_key_info(), false));
        self.active = Some((id, algorithm, EncodingKey::from_ec_der(pair.serialized_der())));
    }

    fn sign(&self, claims: &str) -> Option<Signed> {
        let (id, algorithm, key) = self.active.as_ref()?;
        let header = BASE64_URL_SAFE_NO_PAD.encode(json!({"alg": algorithm, "kid": id, "typ": "JWT"}).to_string());
        let signature = jsonwebtoken::crypto::sign(format!("{header}.{claims}").as_bytes(), key, *algorithm);
        Some(Signed(header, signature.expect("a signature")))
    }
}

async fn handle(signer: Arc<Mutex<Signer>>, mut call: Call) {
    // prost encodes a scalar as a message with the single field 1.
    let claims: String = call.receive().await.expect("a request");
    let mut signer = signer.lock();
    match call.path.as_str() {
        "/v1.ExternalJWTSigner/Metadata" => call.send(&MAX_SECONDS),
        "/v1.ExternalJWTSigner/Sign" => signer.sign(&claims).iter().for_each(|signed| call.send(signed)),
        "/v1.ExternalJWTSigner/FetchKeys" => {
            signer.fetches += 1;
            call.send(&signer.public);
        }
        other => panic!("unexpected call {other}"),
    }
}

/// Returns the token, or the error message.
async fn issue(h: &Harness, spec: Value) -> String {
    let (_, body) = h.admin().post(TOKEN, &json!({"spec": spec})).await;
    body["status"]["token"].as_str().or(body["message"].as_str()).expect("a token or a status").to_owned()
}

fn claims(token: &str) -> &str {
    token.split('.').nth(1).expect(token)
}

fn lifetime(token: &str) -> Option<i64> {
    let claims: Value = serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(claims(token)).ok()?).ok()?;
    Some(claims["exp"].as_i64()? - claims["iat"].as_i64()?)
}

#[tokio::test]
async fn an_external_signer_issues_rotates_and_revokes() {
    let mut h = Harness::start().await;
    h.forget("--service-account-key-file");
    h.forget("--service-account-signing-key-file");
    check_local_p384_key(&h).await;
    let public = Keys { keys: Vec::new(), data_timestamp: Some(1234), refresh_hint_seconds: 3600 };
    let signer = Arc::new(Mutex::new(Signer { public, active: None, fetches: 0 }));
    signer.lock().rotate("old", Algorithm::ES256, &rcgen::PKCS_ECDSA_P256_SHA256);
    let (socket, log, served) = (h.dir.path().join("signer.sock"), h.dir.path().join("log"), signer.clone());
    let flags = [&format!("--service-account-signing-endpoint={}", socket.display())[..]];
    let start_late = async {
        until("it waits", async || std::fs::read_to_string(&log).is_ok_and(|log| log.contains("token signer"))).await;
        grpc::serve(&socket, Arc::new(move |call| Box::pin(handle(served.clone(), call))));
    };
    let (_daemon, ()) = tokio::join!(h.run_program(&flags, &log), start_late);
    let (admin, code) = (h.admin(), async |token: &str| h.bearer(token).get("/api").await.0);

    let old = issue(&h, json!({"expirationSeconds": 86_400})).await;
    assert_eq!((code(&old).await, lifetime(&old)), (200, Some(MAX_SECONDS)));
    assert_eq!(admin.post("/api/v1/namespaces/default/pods", &pod("p")).await.0, 201);
    let bound = json!({"expirationSeconds": 3607, "boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "p"}});
    assert_eq!(lifetime(&issue(&h, bound).await), Some(MAX_SECONDS), "the extension is limited too");
    assert_eq!(signer.lock().fetches, 1);

    // Another API server has issued a token with a key that this one has not fetched yet.
    signer.lock().rotate("new", Algorithm::ES384, &rcgen::PKCS_ECDSA_P384_SHA384);
    signer.lock().public.keys[0].2 = true;
    signer.lock().public.refresh_hint_seconds = 1;
    let Signed(header, signature) = signer.lock().sign(claims(&old)).expect("an active key");
    let new = format!("{header}.{}.{signature}", claims(&old));
    assert_eq!((code(&new).await, code(&old).await), (200, 200));
    let keys = &admin.get("/openid/v1/jwks").await.1["keys"];
    assert_eq!(json!([keys[0]["kid"], keys[0]["alg"], keys[1]]), json!(["new", "ES384", null]));

    signer.lock().public.keys[1].2 = true;
    signer.lock().public.keys.remove(0);
    until("the removed key is distrusted", async || code(&old).await == 401).await;
    assert!(issue(&h, json!({})).await.contains("(kid: new) is excluded from OIDC discovery"));
    signer.lock().active = None;
    assert!(issue(&h, json!({})).await.contains("failed to generate token: while signing jwt"));
    let error = h.startup_error(&[flags[0], "--service-account-max-token-expiration=3h"]).await;
    assert!(error.contains("exceeds the signer's maximum token lifetime (7200s)"), "{error}");

    signer.lock().public.keys.clear();
    assert_eq!((code(&old).await, code(&new).await), (401, 200), "an invalid response changes no key");
    h.assert_metrics(&[
        "apiserver_externaljwt_sign_request_total{code=\"OK\"} 2",
        "apiserver_externaljwt_sign_request_total{code=\"Unavailable\"} 1",
        "apiserver_externaljwt_fetch_keys_request_total{code=\"unknown-non-grpc\"}",
        "apiserver_externaljwt_fetch_keys_data_timestamp 1234",
    ])
    .await;
}

async fn check_local_p384_key(h: &Harness) {
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).expect("a key");
    let key = file(&h.dir, "p384.key", &pair.serialize_pem());
    let h = h.beside(&["--service-account-key-file", &key, "--service-account-signing-key-file", &key]).await;
    h.wait_ready().await;
    assert_eq!(h.bearer(&issue(&h, json!({})).await).get("/api").await.0, 200);
}
