//! HTTPS calls to admission webhooks, and to other servers that are configured by a URL or a Service.
//!
//! Connections are reused. The server's certificate is verified against the configured CAs, or the system's if there
//! are none. A Service must have a certificate for `name.namespace.svc`, whichever endpoint is called.

mod client;
mod remote;
mod users;

use std::time::Duration;

use ::client::outbound::clean_url;
use api::ApiError;
use bytes::Bytes;
use futures::future::BoxFuture;
use serde::Deserialize;
use serde_json::Value;
use traces::Span;

use crate::egress::Network;

pub use self::client::{Clients, verifier};
pub use self::remote::{RemoteClient, ResponseCache};
pub use self::users::Users;

/// Provides the connections and Service resolution needed to call a webhook.
pub trait WebhookTransport: Send + Sync {
    fn webhook_clients(&self) -> &Clients;

    /// Waits until this server's own writes to Services are visible to `resolve_service`.
    fn sync_services(&self) -> BoxFuture<'_, Result<(), ApiError>>;

    /// Picks a ready endpoint of a Service port, or fails if there is none.
    fn resolve_service(&self, namespace: &str, name: &str, port: u16) -> Result<ServiceAddress, ApiError>;
}

/// A webhook's `clientConfig`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Endpoint {
    url: Option<String>,
    service: Option<Service>,
    /// The CA certificates, as base64-encoded PEM.
    ca_bundle: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Service {
    namespace: String,
    name: String,
    path: Option<String>,
    port: Option<u16>,
}

/// A failed call, with the error messages of Go's client.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("Post {url:?}: {cause}")]
    Call { url: String, cause: String },
    /// The webhook responded, but with an error or an invalid response.
    #[error("{0}")]
    Answer(String),
}

/// A resolved destination of a request.
struct Address {
    /// The URL for messages and for the `Host` header.
    url: String,
    /// The URL to connect to.
    target: String,
    /// The server name that the certificate must have.
    name: String,
    network: Network,
}

impl Endpoint {
    pub fn new(client_config: &Value) -> Result<Self, serde_json::Error> {
        Self::deserialize(client_config)
    }

    /// Sends a review and returns the response body. `left`, the client's remaining time, is only reported to the
    /// webhook. Otherwise a client could use a short timeout to bypass a webhook whose failures are ignored.
    pub async fn post(
        &self,
        api: &dyn WebhookTransport,
        users: &Users,
        body: Vec<u8>,
        timeout: Duration,
        left: Option<Duration>,
    ) -> Result<Bytes, Error> {
        let seconds = timeout.as_secs().min(left.map_or(u64::MAX, |left| left.as_secs() + 1));
        if self.service.is_some() {
            let fresh = api.sync_services().await;
            fresh.map_err(|error| Error::Answer(error.to_string()))?;
        }
        let resolve = |of: &Service, port| api.resolve_service(&of.namespace, &of.name, port);
        let address = self.address(seconds, resolve)?;
        let ca = self.ca_bundle.as_deref().unwrap_or_default();
        let span = Span::client("HTTP POST").with("url.full", &address.url);
        let answer = span.run(api.webhook_clients().post(ca, &address, users, body, timeout)).await;
        // The span gets a fixed message, because the error can quote the response, which may contain a Secret.
        answer.inspect_err(|_| span.fail(&"the webhook call failed"))
    }

    fn address(
        &self,
        seconds: u64,
        resolve: impl FnOnce(&Service, u16) -> Result<ServiceAddress, ApiError>,
    ) -> Result<Address, Error> {
        let timed = |url: &str| format!("{}?timeout={seconds}s", clean_url(url));
        let Some(service) = &self.service else {
            let url = timed(self.url.as_deref().unwrap_or_default());
            let name = host(&url).to_owned();
            return Ok(Address { target: url.clone(), url, name, network: Network::ControlPlane });
        };
        let port = service.port.unwrap_or(443);
        let path = service.path.as_deref().unwrap_or_default();
        let name = format!("{}.{}.svc", service.name, service.namespace);
        let url = timed(&format!("https://{name}:{port}/{path}"));
        let resolved = resolve(service, port);
        let (host, port) = resolved.map_err(|e| Error::Call { url: url.clone(), cause: e.to_string() })?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        Ok(Address { target: timed(&format!("https://{host}:{port}/{path}")), url, name, network: Network::Cluster })
    }
}

/// Returns the host of a URL, without its port and brackets.
fn host(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    match authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => authority.split(':').next().unwrap_or_default(),
    }
}

/// A host and its port.
pub type ServiceAddress = (String, u64);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(config: &Value, expected: [&str; 3]) {
        let endpoint = Endpoint::new(config).expect("a configuration");
        let address = endpoint.address(7, |_, _| Ok(("fd00::1".to_owned(), 8443))).expect("an address");
        assert_eq!([address.url, address.target, address.name], expected, "{config}");
    }

    #[test]
    fn webhook_addresses_are_resolved() {
        check(&json!({"url": "https://a//x/"}), ["https://a/x?timeout=7s", "https://a/x?timeout=7s", "a"]);
        check(&json!({"url": "HTTPS://a/X"}), ["https://a/X?timeout=7s", "https://a/X?timeout=7s", "a"]);
        check(
            &json!({"url": "https://[::1]:9/x"}),
            ["https://[::1]:9/x?timeout=7s", "https://[::1]:9/x?timeout=7s", "::1"],
        );
        check(
            &json!({"service": {"namespace": "n", "name": "s", "path": "/a/b/", "port": 443}}),
            ["https://s.n.svc:443/a/b?timeout=7s", "https://[fd00::1]:8443/a/b?timeout=7s", "s.n.svc"],
        );
    }
}
