//! A client of a server named in the API server's own configuration: a token issuer, or a webhook with a kubeconfig.

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, Instant};

use ::client::kubeconfig::{self, Kubeconfig};
use ::client::outbound::{self, Client, Options, Retry, Settings};
use anyhow::Context as _;
use bytes::Bytes;
use http::{Request, header};
use parking_lot::Mutex;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::client::{fetch, trusted_cas, with_dialer};
use crate::egress::Dialer;

const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// The most cached responses. The cache is cleared when it exceeds this.
const MAX_CACHED: usize = 8192;

pub struct RemoteClient {
    client: Client,
    /// The URL of a webhook. Empty for an issuer.
    url: String,
    options: Options,
}

impl RemoteClient {
    /// The first retry delay of authentication and authorization webhooks.
    pub const AUTH_BACKOFF: Duration = Duration::from_millis(500);

    /// Returns a client of the webhook that a kubeconfig file describes.
    pub fn webhook(kubeconfig: &Path, timeout: Duration, dialer: &Dialer) -> anyhow::Result<Self> {
        let Kubeconfig { server, settings, .. } = kubeconfig::read_webhook(kubeconfig)?;
        let mut remote = Self::new(settings, timeout, dialer).with_context(|| kubeconfig.display().to_string())?;
        remote.url = outbound::clean_url(&server.to_string());
        remote.options.retry = Retry::IfRequested;
        Ok(remote)
    }

    /// Returns a client for any server that these CAs, or the system's if there are none, have certified.
    pub fn with_cas(ca_pem: &str, timeout: Duration, dialer: &Dialer) -> anyhow::Result<Self> {
        Self::new(Settings::trusting(trusted_cas(ca_pem.as_bytes()).map_err(anyhow::Error::msg)?), timeout, dialer)
    }

    fn new(settings: Settings, timeout: Duration, dialer: &Dialer) -> anyhow::Result<Self> {
        let client = Client::new(with_dialer(settings, dialer), &format!("kube-apiserver/{}", daemon::VERSION))?;
        Ok(Self { client, url: String::new(), options: Options::new(timeout, MAX_RESPONSE_BYTES) })
    }

    /// Makes up to five attempts within the timeout if failures are transient. The delays grow from `first`.
    #[must_use]
    pub fn with_backoff(mut self, first: Duration) -> Self {
        self.options.retry = Retry::Backoff(first);
        self
    }

    /// Refuses redirects to other hosts, because request bodies contain tokens.
    #[must_use]
    pub fn with_secret_bodies(mut self) -> Self {
        self.options.has_secret_body = true;
        self
    }

    /// Posts a review and decodes the response. An empty response is null.
    pub async fn post(&self, json: impl Into<Bytes>) -> Result<Value, String> {
        let request = Request::post(&self.url).header(header::CONTENT_TYPE, "application/json");
        self.send(request, json.into())
            .await
            .map(parse_json_or_null)
            .map_err(|why| format!("Post {:?}: {why}", display_url(&self.url)))
    }

    pub async fn get(&self, url: &str) -> Result<Value, String> {
        self.get_bytes(url).await.map(parse_json_or_null)
    }

    /// Returns the body of a successful GET without parsing it.
    pub async fn get_bytes(&self, url: &str) -> Result<Bytes, String> {
        self.send(Request::get(url), Bytes::new()).await.map_err(|why| format!("Get {:?}: {why}", display_url(url)))
    }

    async fn send(&self, request: http::request::Builder, body: Bytes) -> Result<Bytes, String> {
        let request = request.header(header::ACCEPT, "application/json, */*").body(body).map_err(|e| e.to_string())?;
        let url = request.uri().clone();
        let response = fetch(&self.client, request, &self.options).await?;
        if !response.status().is_success() {
            return Err(format!("unexpected {}", outbound::describe_status(&url, &response)));
        }
        Ok(response.into_body())
    }
}

fn display_url(url: &str) -> String {
    url.parse().map_or_else(|_| url.to_owned(), |url| outbound::redacted(&url))
}

fn parse_json_or_null(body: Bytes) -> Value {
    serde_json::from_slice(&body).unwrap_or_default()
}

/// Caches webhook responses for a limited time. The keys are digests, because requests may contain tokens.
#[derive(Default)]
pub struct ResponseCache(Mutex<HashMap<[u8; 32], (Value, Instant)>>);

impl ResponseCache {
    /// Returns the status of a review, from the cache or the webhook. `ttl` gives the time for which it is cached.
    pub async fn get_or_fetch(
        &self,
        remote: &RemoteClient,
        review: &Value,
        ttl: impl FnOnce(&Value) -> Duration,
    ) -> Result<Value, String> {
        let review = review.to_string();
        let key = Sha256::digest(&review).into();
        if let Some((status, _)) = self.0.lock().get(&key).filter(|(_, until)| Instant::now() < *until) {
            return Ok(status.clone());
        }
        let Some(status) = remote.post(review).await?.get("status").filter(|status| status.is_object()).cloned() else {
            return Err(format!("Post {:?}: the webhook response has no status", display_url(&remote.url)));
        };
        let mut known = self.0.lock();
        if known.len() >= MAX_CACHED {
            known.clear();
        }
        known.insert(key, (status.clone(), Instant::now() + ttl(&status)));
        Ok(status)
    }
}
