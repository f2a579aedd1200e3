//! The credentials of a client, and the cache of those that expire.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use base64::Engine as _;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue};
use jiff::Timestamp;
use rustls::sign::CertifiedKey;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Requests share a failure for this long, so that a broken plugin does not run once for each of them.
const FAILURE_TTL: Duration = Duration::from_secs(1);

/// A failure to get credentials. The request was not sent.
#[derive(Clone, Debug, thiserror::Error)]
#[error("failed to get credentials: {0}")]
pub struct CredentialError(String);

#[derive(Clone, Default)]
pub(crate) struct Credential {
    pub identity: Option<Arc<CertifiedKey>>,
    pub authorization: Option<HeaderValue>,
    pub expires: Option<Timestamp>,
}

impl Credential {
    pub fn new(identity: Option<CertifiedKey>, token: Option<&str>) -> anyhow::Result<Self> {
        let authorization = token.map(|token| sensitive_header(&format!("Bearer {token}"))).transpose()?;
        Ok(Self { identity: identity.map(Arc::new), authorization, expires: None })
    }

    pub fn is_empty(&self) -> bool {
        self.identity.is_none() && self.authorization.is_none()
    }
}

pub(crate) fn basic_auth(name: &str, password: &str) -> HeaderValue {
    let encoded = base64::prelude::BASE64_STANDARD.encode(format!("{name}:{password}"));
    sensitive_header(&format!("Basic {encoded}")).expect("base64 is valid in a header")
}

fn sensitive_header(text: &str) -> anyhow::Result<HeaderValue> {
    let mut value = HeaderValue::from_bytes(text.as_bytes()).context("the token contains control characters")?;
    value.set_sensitive(true);
    Ok(value)
}

/// Provides credentials that change over time.
pub(crate) trait CredentialSource: Send {
    fn fetch(&mut self) -> BoxFuture<'_, anyhow::Result<Credential>>;
}

struct Cache {
    source: Box<dyn CredentialSource>,
    state: State,
}

/// A fetch leads to `Fetched` or `Failed`. Both expire, and a 401 returns `Fetched` to `Empty`.
enum State {
    Empty,
    /// Holds the time of the fetch, which shows whether the clock has been set back since.
    Fetched(Arc<Credential>, Timestamp),
    Failed(CredentialError, Instant),
}

#[derive(Clone)]
enum Provider {
    Fixed(Arc<Credential>),
    Cached(Arc<Mutex<Cache>>),
}

/// The identity that a client presents. The default is anonymous. Clones share cached credentials.
#[derive(Clone)]
pub struct User {
    provider: Provider,
    pub(crate) impersonation: HeaderMap,
}

impl Default for User {
    fn default() -> Self {
        Self::fixed(Credential::default())
    }
}

impl User {
    pub(crate) fn fixed(credential: Credential) -> Self {
        Self { provider: Provider::Fixed(Arc::new(credential)), impersonation: HeaderMap::new() }
    }

    pub(crate) fn from_source(source: impl CredentialSource + 'static) -> Self {
        let cache = Cache { source: Box::new(source), state: State::Empty };
        Self { provider: Provider::Cached(Arc::new(Mutex::new(cache))), impersonation: HeaderMap::new() }
    }

    /// Returns whether the user has no credentials and no means to get any.
    pub fn is_anonymous(&self) -> bool {
        matches!(&self.provider, Provider::Fixed(credential) if credential.is_empty())
    }

    /// Gets credentials now, so that an interactive plugin does not run under the deadline of a request.
    pub async fn sign_in(&self) -> Result<(), CredentialError> {
        self.credential().await.map(drop)
    }

    pub(super) async fn credential(&self) -> Result<Arc<Credential>, CredentialError> {
        let mut cache = match &self.provider {
            Provider::Fixed(credential) => return Ok(credential.clone()),
            Provider::Cached(cache) => cache.clone().lock_owned().await,
        };
        match &cache.state {
            State::Fetched(known, since)
                if known.expires.is_none_or(|end| (*since..end).contains(&Timestamp::now())) =>
            {
                return Ok(known.clone());
            }
            State::Failed(error, at) if at.elapsed() < FAILURE_TTL => return Err(error.clone()),
            _ => {}
        }
        // In a task, a plugin that is slower than this request's deadline still serves the next request.
        let fetch = tokio::spawn(async move {
            let result =
                cache.source.fetch().await.map(Arc::new).map_err(|error| CredentialError(format!("{error:#}")));
            cache.state = match result.clone() {
                Ok(credential) => State::Fetched(credential, Timestamp::now()),
                Err(error) => State::Failed(error, Instant::now()),
            };
            result
        });
        fetch.await.map_err(|error| CredentialError(error.to_string()))?
    }

    /// Drops a credential that got a 401, unless it has been replaced already.
    pub(super) async fn invalidate(&self, rejected: &Arc<Credential>) {
        let Provider::Cached(cache) = &self.provider else { return };
        let mut cache = cache.lock().await;
        if matches!(&cache.state, State::Fetched(known, _) if Arc::ptr_eq(known, rejected)) {
            cache.state = State::Empty;
        }
    }
}
