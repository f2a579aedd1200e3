//! The encrypted values and the tokens that an earlier release wrote stay usable. See `tests/released-keys`.

use std::sync::Arc;
use std::sync::atomic::AtomicU8;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value, json};

use crate::encryption::{configure, plugin};
use crate::harness::Harness;
use crate::mock_server::file;

const KEYS: &str = include_str!("../../../../../tests/released-keys/keys.json");
const STORE: &str = include_str!("../../../../../tests/released-keys/store.json");

#[tokio::test]
async fn secrets_of_every_provider_decrypt_and_tokens_of_every_key_type_authenticate() {
    let dir = tempfile::tempdir().expect("a directory");
    let socket = dir.path().join("kms.sock");
    plugin(&socket, Arc::new(AtomicU8::new(b'a')));
    let keys: Map<String, Value> = serde_json::from_str(KEYS).expect("JSON");
    let stored: Value = serde_json::from_str(&STORE.replace("SOCKET", &socket.display().to_string())).expect("JSON");
    let providers = Vec::from_iter(stored["providers"].as_array().expect("a list"));
    let public = String::from_iter(keys.values().filter_map(|files| files["sa.pub"].as_str()));
    let flags = [
        format!("--encryption-provider-config={}", configure(&dir, &providers)),
        format!("--service-account-key-file={}", file(&dir, "sa.pub", &public)),
    ];
    let h = Harness::with_flags(&flags.each_ref().map(String::as_str)).await;

    let mut store = etcd_client::Client::connect([&h.store_url], None).await.expect("the store");
    for (key, value) in stored["values"].as_object().expect("a map") {
        let value = BASE64_STANDARD.decode(value.as_str().expect("text")).expect("base64");
        store.put(key.as_str(), value, None).await.expect("written");
    }

    let (_, secrets) = h.admin().get("/api/v1/namespaces/default/secrets").await;
    let found = Vec::from_iter(secrets["items"].as_array().into_iter().flatten().map(|secret| &secret["data"]["k"]));
    assert_eq!(found, vec!["c2VzYW1l"; providers.len()], "{secrets}");
    for (name, files) in &keys {
        let client = h.bearer(files["token"].as_str().expect("a token"));
        let (_, review) = client.post("/apis/authentication.k8s.io/v1/selfsubjectreviews", &json!({})).await;
        assert_eq!(review["status"]["userInfo"]["username"], "system:serviceaccount:default:released", "{name}");
    }
}
