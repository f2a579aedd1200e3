//! Clients that authenticate as ServiceAccounts, so that each part of a daemon has only the permissions that it needs.
//! The daemon requests their tokens and creates missing ServiceAccounts. All these clients share connections.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, StatusCode, header};
use k8s_openapi::api::authentication::v1::{TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::api::{Api, ObjectMeta, PostParams};
use kube::client::Body;
use parking_lot::Mutex;
use tokio::time::Instant;
use tower::BoxError;

use crate::connect::{Transport, load, with_base_url};
use crate::outbound::User;
use crate::pool::KubeconfigFilter;

const LIFETIME_SECONDS: i64 = 3600;
/// A token is renewed when four fifths of its life are over.
const RENEW_AFTER: Duration = Duration::from_secs(2880);
/// The delay before a failed renewal is retried. The old token is used in the meantime.
const RETRY_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
#[error("failed to get a token for ServiceAccount {account}")]
struct NoToken {
    account: String,
    #[source]
    source: BoxError,
}

/// Creates clients for the ServiceAccounts of one namespace. Cheap to clone.
#[derive(Clone)]
pub struct Accounts {
    /// The transport has no credentials of its own, so that only the token authenticates a request.
    transport: Transport,
    daemon_client: kube::Client,
    namespace: &'static str,
}

impl Accounts {
    /// Connects like [`connect_with_master`](crate::connect::connect_with_master), for the ServiceAccounts of
    /// `namespace`. `daemon_client` requests their tokens.
    pub fn connect(
        kubeconfig: &Path,
        master: &str,
        user_agent: &str,
        namespace: &'static str,
        daemon_client: kube::Client,
    ) -> anyhow::Result<Self> {
        let anonymous: KubeconfigFilter = |config| config.settings.user = User::default();
        Ok(Self {
            transport: Transport::new(load(kubeconfig, master)?, anonymous, user_agent)?,
            daemon_client,
            namespace,
        })
    }

    /// Returns a client for the ServiceAccount with this name.
    pub fn client(&self, name: &str) -> kube::Client {
        let api = Api::namespaced(self.daemon_client.clone(), self.namespace);
        let account = Arc::new(ServiceAccountToken { name: name.to_owned(), api, token: Mutex::default() });
        let pool = self.transport.pool.clone();
        let authorized = tower::service_fn(move |mut request: http::Request<Body>| {
            let (account, pool) = (account.clone(), pool.clone());
            async move {
                let token = account.token().await?;
                request.headers_mut().insert(header::AUTHORIZATION, token);
                let response = pool.send(request).await?;
                if response.status() == StatusCode::UNAUTHORIZED {
                    // The token is no longer valid, for example because the ServiceAccount was recreated.
                    *account.token.lock() = None;
                }
                Ok::<_, BoxError>(response)
            }
        });
        let agent = [self.transport.agent.as_bytes(), b"/", name.as_bytes()].concat();
        let agent = HeaderValue::from_bytes(&agent).expect("names of accounts are letters, digits and dashes");
        with_base_url(Transport { agent, ..self.transport.clone() }, authorized)
    }
}

struct ServiceAccountToken {
    name: String,
    api: Api<ServiceAccount>,
    /// The token, and when to renew it.
    token: Mutex<Option<(HeaderValue, Instant)>>,
}

impl ServiceAccountToken {
    async fn token(&self) -> Result<HeaderValue, BoxError> {
        let cached = self.token.lock().clone();
        if let Some((token, renew)) = &cached
            && Instant::now() < *renew
        {
            return Ok(token.clone());
        }
        let (token, renew) = match (self.request_token().await, cached) {
            (Ok(token), _) => (token, RENEW_AFTER),
            (Err(error), Some((token, _))) => {
                tracing::warn!(account = self.name, error, "failed to renew ServiceAccount token; will retry");
                (token, RETRY_AFTER)
            }
            (Err(source), None) => return Err(NoToken { account: self.name.clone(), source }.into()),
        };
        *self.token.lock() = Some((token.clone(), Instant::now() + renew));
        Ok(token)
    }

    async fn request_token(&self) -> Result<HeaderValue, BoxError> {
        let spec = TokenRequestSpec { expiration_seconds: Some(LIFETIME_SECONDS), ..Default::default() };
        let (request, params) = (TokenRequest { spec: Some(spec), ..Default::default() }, PostParams::default());
        let request_token = || self.api.create_token_request(&self.name, &params, &request);
        let response = match request_token().await {
            Err(kube::Error::Api(status)) if status.code == 404 => {
                self.create_account().await?;
                request_token().await?
            }
            result => result?,
        };
        bearer_header(&response)
    }

    async fn create_account(&self) -> kube::Result<()> {
        let metadata = ObjectMeta { name: Some(self.name.clone()), ..Default::default() };
        match self.api.create(&PostParams::default(), &ServiceAccount { metadata, ..Default::default() }).await {
            // Another client created it first.
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
            result => result.map(drop),
        }
    }
}

fn bearer_header(response: &TokenRequest) -> Result<HeaderValue, BoxError> {
    let token = response.status.as_ref().map(|status| status.token.as_deref().unwrap_or_default()).unwrap_or_default();
    let mut value = HeaderValue::from_str(&format!("Bearer {token}"))?;
    value.set_sensitive(true);
    Ok(value)
}
