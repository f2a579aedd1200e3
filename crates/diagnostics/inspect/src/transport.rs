//! GET requests with a deadline and a size limit.

use std::time::Duration;

use futures::future::BoxFuture;
use http::{Request, Response, header};
use http_body_util::BodyExt as _;
use kube::client::Body;
use serde_json::Value;

pub const MAX_RESPONSE_BYTES: usize = 16 << 20;
const TIMEOUT: Duration = Duration::from_secs(30);

pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Sends requests to an API server as one user.
pub trait Transport: Send + Sync {
    /// Requests `path`, which includes the query. A response with any status is `Ok`.
    fn get<'a>(&'a self, path: &'a str, accept: &'a str) -> BoxFuture<'a, Result<Response<Body>, BoxError>>;

    /// The time limit of one request, including its body.
    fn timeout(&self) -> Duration {
        TIMEOUT
    }
}

impl Transport for kube::Client {
    fn get<'a>(&'a self, path: &'a str, accept: &'a str) -> BoxFuture<'a, Result<Response<Body>, BoxError>> {
        Box::pin(async move {
            let request = Request::get(path).header(header::ACCEPT, accept).body(Body::from(Vec::new()))?;
            Ok(self.send(request).await?)
        })
    }
}

/// A failed operation. Messages may contain text from the cluster: [`crate::escape`] them for a terminal.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An argument or the kubeconfig is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The API server refused the request.
    #[error("{message}")]
    Api { code: u16, message: String },
    /// There was no usable response.
    #[error("{0}")]
    Transport(String),
}

impl Error {
    /// The HTTP status code that represents this error.
    pub fn code(&self) -> u16 {
        match self {
            Self::Invalid(_) => 400,
            Self::Api { code, .. } => *code,
            Self::Transport(_) => 502,
        }
    }
}

/// Reads a JSON document and its headers. Fails on an error status, after [`Transport::timeout`], or beyond 16 MiB.
pub(crate) async fn get_response(api: &dyn Transport, path: &str) -> Result<Response<Value>, Error> {
    let response = fetch(api, path, "application/json", MAX_RESPONSE_BYTES).await?.ok_or_else(too_large)?;
    let (head, body) = response.into_parts();
    Ok(Response::from_parts(head, parse(&body)?))
}

pub(crate) async fn get_json(api: &dyn Transport, path: &str) -> Result<Value, Error> {
    get_response(api, path).await.map(Response::into_body)
}

pub(crate) fn too_large() -> Error {
    Error::Transport(format!("the response is larger than {} MiB", MAX_RESPONSE_BYTES >> 20))
}

pub fn parse(body: &[u8]) -> Result<Value, Error> {
    serde_json::from_slice(body).map_err(|error| Error::Transport(format!("the response is not JSON: {error}")))
}

/// Returns `None` if the body is longer than `limit`.
pub async fn fetch(
    api: &dyn Transport,
    path: &str,
    accept: &str,
    limit: usize,
) -> Result<Option<Response<Vec<u8>>>, Error> {
    let exchange = async {
        let (head, mut body) = api.get(path, accept).await.map_err(|error| transport_error(&*error))?.into_parts();
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            let data = frame.map_err(|error| transport_error(&error))?.into_data().unwrap_or_default();
            if bytes.len() + data.len() > limit {
                return Ok(None);
            }
            bytes.extend_from_slice(&data);
        }
        if head.status.is_success() {
            return Ok(Some(Response::from_parts(head, bytes)));
        }
        let message = parse(&bytes).unwrap_or_default()["message"].as_str().map(str::to_owned);
        let message = message.unwrap_or_else(|| format!("the API server responded with {}", head.status));
        Err(Error::Api { code: head.status.as_u16(), message })
    };
    let timeout = api.timeout();
    let timed_out = |_| Error::Transport(format!("the API server did not respond within {timeout:?}"));
    tokio::time::timeout(timeout, exchange).await.map_err(timed_out)?
}

fn transport_error(error: &(dyn std::error::Error + 'static)) -> Error {
    let chain = || std::iter::successors(Some(error), |error| error.source());
    Error::Transport(match chain().find(|error| error.is::<client::outbound::CredentialError>()) {
        Some(error) => error.to_string(),
        None => unreachable_message(&chain().last().unwrap_or(error).to_string()),
    })
}

fn unreachable_message(cause: &str) -> String {
    const WRONG_CLOCK: &str = ": this host's clock is behind, or the cluster's certificates were issued while its clock \
        was ahead. Correct the clock, and then restart the cluster's hosts, or run `coxswain down` and `up`";
    let is_early = ["NotValidYet", "not valid yet"].iter().any(|words| cause.contains(words));
    format!("failed to reach the API server: {cause}{}", if is_early { WRONG_CLOCK } else { "" })
}
