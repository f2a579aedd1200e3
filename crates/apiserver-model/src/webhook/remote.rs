//! A server that the API server's own configuration names: an issuer of tokens, or a webhook by its kubeconfig.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use daemon::servers::Servers;
use http::{Request, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::client::{causes, tls, trusted};
use crate::egress::Dialer;

const MAX_ANSWER: usize = 1 << 20;
/// Answers that are remembered; all are forgotten when there are more.
const MAX_REMEMBERED: usize = 8192;

pub struct Remote {
    http: Client<HttpsConnector<Dialer>, Full<Bytes>>,
    /// Of a webhook.
    url: String,
    token: Option<String>,
    timeout: Duration,
}

impl Remote {
    pub fn webhook(kubeconfig: &Path, timeout: Duration) -> anyhow::Result<Self> {
        Self::webhook_via(kubeconfig, timeout, &Dialer::default())
    }

    /// Like [`Remote::webhook`], connecting with an egress dialer.
    pub fn webhook_via(kubeconfig: &Path, timeout: Duration, dialer: &Dialer) -> anyhow::Result<Self> {
        let config = ::client::kubeconfig::read_webhook(kubeconfig)?;
        let ca = if config.ca.is_empty() { trusted(&[]).map_err(anyhow::Error::msg)? } else { config.ca };
        Ok(Self {
            url: config.server.to_string(),
            token: config.token,
            ..Self::new(ca, config.identity, timeout, dialer)?
        })
    }

    /// Whoever these authorities vouch for, or the system's when there are none.
    pub fn anybody(ca_pem: &str, timeout: Duration) -> anyhow::Result<Self> {
        Self::anybody_via(ca_pem, timeout, &Dialer::default())
    }

    /// Like [`Remote::anybody`], connecting with an egress dialer.
    pub fn anybody_via(ca_pem: &str, timeout: Duration, dialer: &Dialer) -> anyhow::Result<Self> {
        Self::new(trusted(ca_pem.as_bytes()).map_err(anyhow::Error::msg)?, None, timeout, dialer)
    }

    fn new(
        ca: Vec<CertificateDer<'static>>,
        own: Option<CertifiedKey>,
        timeout: Duration,
        dialer: &Dialer,
    ) -> anyhow::Result<Self> {
        let tls = tls(Arc::new(Servers::new(ca).context("invalid CA certificates")?), own)?;
        let https = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_http1()
            .wrap_connector(dialer.clone());
        let http = Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(https);
        Ok(Self { http, url: String::new(), token: None, timeout })
    }

    /// An empty answer is null.
    pub async fn post(&self, json: impl Into<Bytes>) -> Result<Value, String> {
        let request = Request::post(&self.url).header(header::CONTENT_TYPE, "application/json");
        self.send(request, json.into()).await.map(parse).map_err(|why| format!("Post {:?}: {why}", self.url))
    }

    pub async fn get(&self, url: &str) -> Result<Value, String> {
        self.get_bytes(url).await.map(parse)
    }

    /// Returns the body of a successful GET without parsing it.
    pub async fn get_bytes(&self, url: &str) -> Result<Bytes, String> {
        self.send(Request::get(url), Bytes::new()).await.map_err(|why| format!("Get {url:?}: {why}"))
    }

    async fn send(&self, mut request: http::request::Builder, body: Bytes) -> Result<Bytes, String> {
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let mut request =
            request.header(header::ACCEPT, "application/json").body(Full::new(body)).map_err(|e| e.to_string())?;
        traces::inject(request.headers_mut());
        let answer = async {
            let host = request.uri().authority().map(ToString::to_string).unwrap_or_default();
            let method = if request.method() == http::Method::GET { "GET" } else { "POST" };
            let answer = self.http.request(request).await;
            let code = answer.as_ref().ok().map(|answer| answer.status().as_u16());
            // The label must not contain credentials from the URL.
            crate::metrics::record_client_request(host.rsplit('@').next().unwrap_or_default(), method, code);
            let answer = answer.map_err(|e| causes(&e))?;
            if !answer.status().is_success() {
                return Err(format!("unexpected HTTP status {}", answer.status()));
            }
            let body = Limited::new(answer.into_body(), MAX_ANSWER).collect().await.map_err(|e| e.to_string())?;
            Ok(body.to_bytes())
        };
        tokio::time::timeout(self.timeout, answer).await.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()))
    }
}

fn parse(body: Bytes) -> Value {
    serde_json::from_slice(&body).unwrap_or_default()
}

/// What a webhook has answered, for a while. Questions are kept as digests: they may hold tokens.
#[derive(Default)]
pub struct ResponseCache(Mutex<HashMap<[u8; 32], (Value, Instant)>>);

impl ResponseCache {
    /// The status of a review; `life` says for how long it holds.
    pub async fn ask(
        &self,
        remote: &Remote,
        review: &Value,
        life: impl FnOnce(&Value) -> Duration,
    ) -> Result<Value, String> {
        let review = review.to_string();
        let key = Sha256::digest(&review).into();
        if let Some((status, _)) = self.0.lock().get(&key).filter(|(_, until)| Instant::now() < *until) {
            return Ok(status.clone());
        }
        let Some(status) = remote.post(review).await?.get("status").filter(|status| status.is_object()).cloned() else {
            return Err("the webhook response has no status".to_owned());
        };
        let mut known = self.0.lock();
        if known.len() >= MAX_REMEMBERED {
            known.clear();
        }
        known.insert(key, (status.clone(), Instant::now() + life(&status)));
        Ok(status)
    }
}
