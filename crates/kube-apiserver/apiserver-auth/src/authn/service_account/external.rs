//! An external signer of ServiceAccount tokens (KEP-740): validates its responses and keeps its public keys current.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use daemon::metrics::Metrics;
use serde::Deserialize;
use tokio::sync::{mpsc, oneshot};

use super::KeySet;
use super::keys::{self, VerifyingKey};
use super::signer_client::{Client, FetchKeysResponse, Key, MetadataResponse, SignRequest, SignResponse, code};

const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Limits the fetches that unauthenticated clients can cause with made-up key IDs.
const MIN_FETCH_INTERVAL: Duration = Duration::from_millis(250);
/// Further requests with an unknown key ID do not wait for the next fetch.
const MAX_WAITERS: usize = 1024;
const MAX_KEY_ID_BYTES: usize = 1024;

pub struct ExternalSigner {
    client: Arc<Client>,
    pub(super) keys: Arc<ArcSwap<KeySet>>,
    pub max_expiration_seconds: i64,
    /// Each sender is dropped after the next fetch.
    waiters: mpsc::Sender<oneshot::Sender<()>>,
}

impl ExternalSigner {
    /// Waits for the signer, and reads its metadata and keys.
    pub async fn connect(socket: &str, metrics: &Metrics) -> anyhow::Result<Self> {
        tracing::info!(socket, "connecting to the external ServiceAccount token signer");
        let client = Arc::new(metrics.register(|registry| Client::new(socket, registry)));
        let metadata: MetadataResponse = client.call("Metadata", (), STARTUP_TIMEOUT).await?;
        let keys = Arc::new(ArcSwap::from_pointee(KeySet::new(Vec::new())));
        let mut fetcher = KeyFetcher { client: client.clone(), keys: keys.clone(), last: Vec::new() };
        let interval = fetcher.fetch().await.context("cannot fetch the public keys")?;
        ensure!(!keys.load().verifying.is_empty(), "the signer has no {} key", keys::SUPPORTED);
        let (waiters, queue) = mpsc::channel(MAX_WAITERS);
        tokio::spawn(fetcher.run(interval, queue));
        Ok(Self { client, keys, max_expiration_seconds: metadata.max_token_expiration_seconds, waiters })
    }

    /// Fetches the keys again if none has this ID.
    pub async fn fetch_if_unknown(&self, kid: &str) {
        if self.keys.load().verifying.iter().all(|key| key.kid != kid) {
            let (waiter, fetched) = oneshot::channel();
            drop(self.waiters.try_send(waiter));
            let _ = fetched.await;
        }
    }

    /// Returns the token with these JSON claims.
    pub async fn sign(&self, claims: &[u8]) -> anyhow::Result<String> {
        let result = self.assemble_token(BASE64_URL_SAFE_NO_PAD.encode(claims)).await;
        self.client.signatures.of([code(&result)]).inc();
        result
    }

    async fn assemble_token(&self, claims: String) -> anyhow::Result<String> {
        let response = self.client.call("Sign", SignRequest { claims: claims.clone() }, CALL_TIMEOUT).await;
        let SignResponse { header, signature } = response.context("while signing jwt")?;
        let kid = validate_header(&header).context("while validating header")?;
        ensure!(!signature.is_empty(), "empty signature returned");
        self.fetch_if_unknown(&kid).await;
        ensure!(
            self.keys.load().verifying.iter().all(|key| key.kid != kid || key.is_published),
            "while validating header: key used for signing JWT (kid: {kid}) is excluded from OIDC discovery docs"
        );
        Ok(format!("{header}.{claims}.{signature}"))
    }
}

struct KeyFetcher {
    client: Arc<Client>,
    keys: Arc<ArcSwap<KeySet>>,
    last: Vec<Key>,
}

impl KeyFetcher {
    /// Runs until the signer is dropped.
    async fn run(mut self, mut interval: Duration, mut queue: mpsc::Receiver<oneshot::Sender<()>>) {
        let mut waiters = Vec::new();
        while tokio::time::timeout(interval, queue.recv_many(&mut waiters, MAX_WAITERS)).await != Ok(0) {
            interval = self.fetch().await.unwrap_or_else(|error| {
                tracing::error!(%error, "failed to fetch the external signer's keys; keeping the previous keys");
                RETRY_INTERVAL
            });
            waiters.clear();
            tokio::time::sleep(MIN_FETCH_INTERVAL).await;
            interval = interval.saturating_sub(MIN_FETCH_INTERVAL);
        }
    }

    /// Returns the time until the next fetch.
    async fn fetch(&mut self) -> anyhow::Result<Duration> {
        let result = self.client.call("FetchKeys", (), CALL_TIMEOUT).await.and_then(validate_keys);
        self.client.fetches.of([code(&result)]).inc();
        let response = result?;
        if response.keys != self.last {
            self.keys.store(Arc::new(KeySet::new(response.keys.iter().filter_map(supported_key).collect())));
            self.last = response.keys;
        }
        self.client.fetched_at.set(jiff::Timestamp::now().as_second());
        self.client.data_timestamp.set(response.data_timestamp.unwrap_or_default().seconds);
        Ok(Duration::from_secs(response.refresh_hint_seconds.unsigned_abs()))
    }
}

/// An unsupported key is skipped. Rejecting the whole response would keep withdrawn keys trusted.
fn supported_key(key: &Key) -> Option<VerifyingKey> {
    let Some(parsed) = keys::parse_public_key(&key.der, key.id.clone()) else {
        tracing::error!(kid = key.id, "ignoring a key of the external signer that is not {}", keys::SUPPORTED);
        return None;
    };
    Some(VerifyingKey { is_published: !key.exclude_from_oidc_discovery, ..parsed })
}

fn validate_keys(response: FetchKeysResponse) -> anyhow::Result<FetchKeysResponse> {
    ensure!(response.refresh_hint_seconds > 0, "found invalid refresh hint ({}s)", response.refresh_hint_seconds);
    ensure!(!response.keys.is_empty(), "found no keys");
    ensure!(response.data_timestamp.is_some(), "found no data timestamp");
    for key in &response.keys {
        ensure!((1..=MAX_KEY_ID_BYTES).contains(&key.id.len()), "found invalid public key id {:?}", key.id);
        ensure!(!key.der.is_empty(), "found empty public key");
    }
    Ok(response)
}

/// Returns the key ID.
fn validate_header(encoded: &str) -> anyhow::Result<String> {
    #[derive(Default, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Header {
        alg: String,
        kid: String,
        typ: String,
    }
    let json = BASE64_URL_SAFE_NO_PAD.decode(encoded).context("while unwrapping header")?;
    let Header { alg, kid, typ } = serde_json::from_slice(&json).context("while parsing header JSON")?;
    ensure!(typ == "JWT", "bad type");
    ensure!(!kid.is_empty(), "key id missing");
    ensure!(kid.len() <= MAX_KEY_ID_BYTES, "key id longer than 1 kb");
    ensure!(
        matches!(&*alg, "RS256" | "ES256" | "ES384" | "ES512"),
        "bad signing algorithm {alg:?}: use RS256, ES256, ES384 or ES512"
    );
    Ok(kid)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_header_has_exactly_the_three_supported_fields() {
        for (field, value, expected) in [
            ("kid", "accepted", "accepted"),
            ("kid", "", "key id missing"),
            ("kid", &"k".repeat(1025), "longer than"),
            ("typ", "jwt", "bad type"),
            ("alg", "none", "bad signing algorithm"),
            ("alg", "HS256", "bad signing algorithm"),
            ("jku", "x", "unknown field"),
        ] {
            let mut header = json!({"alg": "RS256", "kid": "k", "typ": "JWT"});
            header[field] = value.into();
            let result = validate_header(&BASE64_URL_SAFE_NO_PAD.encode(header.to_string()));
            assert!(result.unwrap_or_else(|error| format!("{error:#}")).contains(expected), "{header}");
        }
    }

    #[test]
    fn incomplete_key_responses_are_rejected() {
        let is_valid = |change: fn(&mut FetchKeysResponse)| {
            let keys = vec![Key { id: "k".into(), der: vec![1], exclude_from_oidc_discovery: false }];
            let data_timestamp = Some(prost_types::Timestamp::default());
            let mut response = FetchKeysResponse { keys, data_timestamp, refresh_hint_seconds: 1 };
            change(&mut response);
            validate_keys(response).is_ok()
        };
        assert!(is_valid(|_| {}));
        assert!(!is_valid(|response| response.refresh_hint_seconds = 0));
        assert!(!is_valid(|response| response.data_timestamp = None));
        assert!(!is_valid(|response| response.keys.clear()));
        assert!(!is_valid(|response| response.keys[0].id.clear()));
        assert!(!is_valid(|response| response.keys[0].der.clear()));
    }
}
