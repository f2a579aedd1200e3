//! The HTTP client for webhooks, OIDC issuers and scheduler extenders. API clients share its transport.
//!
//! It follows redirects, but never from HTTPS to HTTP. Tokens, client certificates and impersonation headers go only
//! to the scheme, host and port of the original URL.

mod coalesce;
mod dial;
mod proxy;
mod redirect;
mod retry;
mod tls;
mod transport;
mod url;
mod user;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::uri::Authority;
use http::{HeaderValue, Request, Response, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use kube::client::Body;
use tokio::time::Instant;
use tower::{BoxError, ServiceExt as _};
use tower_http::follow_redirect::{FollowRedirect, RequestUri};

use self::redirect::{CrossOriginRedirect, Redirects};

pub use self::dial::{Dial, Stream};
pub use self::proxy::Proxy;
pub use self::retry::Retry;
pub use self::tls::{SYSTEM_ROOTS, system_roots};
pub use self::transport::Settings;
pub(crate) use self::transport::Transport;
pub(crate) use self::url::is_https;
pub use self::url::{clean_url, host_and_port, redacted};
pub(crate) use self::user::{Credential, CredentialSource, basic_auth};
pub use self::user::{CredentialError, User};

type ResponseFuture = BoxFuture<'static, Result<Response<Incoming>, BoxError>>;

/// The reason why a request got no complete response. Callers add the URL.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Error {
    fn new(error: &(dyn std::error::Error + 'static)) -> Self {
        // hyper-util's own message is only "client error (Connect)".
        let first = error.source().filter(|_| error.is::<hyper_util::client::legacy::Error>()).unwrap_or(error);
        let mut causes =
            Vec::from_iter(std::iter::successors(Some(first), |cause| cause.source()).map(ToString::to_string));
        causes.dedup();
        Self(causes.join(": "))
    }
}

/// The limits and options of one request.
#[derive(Clone, Debug)]
pub struct Options {
    /// The timeout covers all redirects and retries.
    pub timeout: Duration,
    /// A longer response body is an error.
    pub max_response_bytes: usize,
    /// The default is [`Retry::Never`].
    pub retry: Retry,
    /// The body contains a token, so a redirect to another host is an error.
    pub has_secret_body: bool,
    /// The address to dial instead of the URL's, such as a Service endpoint. Set [`Settings::server_name`] too.
    pub endpoint: Option<Authority>,
}

impl Options {
    /// Returns the default options with these limits.
    pub fn new(timeout: Duration, max_response_bytes: usize) -> Self {
        Self { timeout, max_response_bytes, retry: Retry::Never, has_secret_body: false, endpoint: None }
    }
}

/// An HTTP client that keeps its connections. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    authenticated: Arc<Transport>,
    anonymous: Arc<Transport>,
    user_agent: HeaderValue,
}

impl Client {
    /// Creates a client without connecting. Fails if the TLS settings are invalid.
    pub fn new(settings: Settings, user_agent: &str) -> anyhow::Result<Self> {
        let authenticated = Transport::new(settings)?;
        Ok(Self { anonymous: Arc::new(authenticated.anonymous()), authenticated, user_agent: user_agent.parse()? })
    }

    /// Sends a request and reads the whole response. A response with any status is `Ok`.
    pub fn fetch<'a>(
        &'a self,
        mut request: Request<Bytes>,
        options: &'a Options,
    ) -> BoxFuture<'a, Result<Response<Bytes>, Error>> {
        request.headers_mut().insert(header::USER_AGENT, self.user_agent.clone());
        if let Some([name, password]) = url::user_info(request.uri()) {
            request.headers_mut().insert(header::AUTHORIZATION, basic_auth(&name, &password));
        }
        Box::pin(async move {
            let (deadline, mut retries) = (Instant::now() + options.timeout, 0);
            loop {
                let result = tokio::time::timeout_at(deadline, self.attempt(request.clone(), options)).await;
                let result = result.map_err(|_| Error("context deadline exceeded".to_owned()))?;
                match options.retry.delay(&result, retries, rand::random()) {
                    Some(delay) if Instant::now() + delay < deadline => tokio::time::sleep(delay).await,
                    _ => return result.map_err(|error| Error::new(&*error)),
                }
                retries += 1;
            }
        })
    }

    async fn attempt(&self, request: Request<Bytes>, options: &Options) -> Result<Response<Bytes>, BoxError> {
        let (head, body) = self.follow_redirects(request, options).await?.into_parts();
        let body = Limited::new(body, options.max_response_bytes).collect().await?;
        Ok(Response::from_parts(head, body.to_bytes()))
    }

    fn follow_redirects(&self, request: Request<Bytes>, options: &Options) -> ResponseFuture {
        let (client, endpoint) = (self.clone(), options.endpoint.clone());
        let service = tower::service_fn(move |request| client.clone().send(request, endpoint.clone()));
        FollowRedirect::with_policy(service, Redirects::new(options.has_secret_body))
            .oneshot(request.map(Full::new))
            .boxed()
    }

    fn send(self, request: Request<Full<Bytes>>, endpoint: Option<Authority>) -> ResponseFuture {
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            let body = Body::from(body.collect().await?.to_bytes());
            if head.extensions.get::<CrossOriginRedirect>().is_some() {
                return self.anonymous.send(Request::from_parts(head, body)).await;
            }
            if endpoint.is_some() {
                head.headers.insert(header::HOST, HeaderValue::from_str(host_and_port(&head.uri))?);
                let mut parts = head.uri.into_parts();
                parts.authority = endpoint;
                head.uri = Uri::from_parts(parts)?;
            }
            self.authenticated.send(Request::from_parts(head, body)).await
        })
    }
}

/// Describes the status of a response to a request for `url`, and where the request was redirected to.
pub fn describe_status(url: &Uri, response: &Response<Bytes>) -> String {
    match response.extensions().get::<RequestUri>() {
        Some(RequestUri(last)) if last != url => {
            format!("HTTP status {} after a redirect to {}", response.status(), redacted(last))
        }
        _ => format!("HTTP status {}", response.status()),
    }
}
