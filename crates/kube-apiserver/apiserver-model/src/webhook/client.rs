//! A pool of HTTPS clients that reuse their connections. There is one client for each [`ClientPoolKey`].

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ::client::outbound::{self, Client, Dial, Options, Retry, Settings, User};
use base64::Engine as _;
use bytes::Bytes;
use daemon::server_verifier::ServerVerifier;
use http::{Method, Request, Response, StatusCode, Uri, header};
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::Value;
use uuid::Uuid;

use super::{Address, Error, Users};
use crate::egress::{Dialer, Egress, Network};

/// The network, the CA bundle, the expected server name and the user.
type ClientPoolKey = (Network, String, String, Option<Uuid>);

/// The limit of the pool. Clients that are evicted but still needed are recreated.
const MAX_CLIENTS: usize = 256;
/// A response may contain a base64-encoded patch as large as a whole object.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// How much of a webhook's error response is quoted.
const MAX_QUOTED_BYTES: usize = 2048;

#[derive(Default)]
pub struct Clients {
    pool: Mutex<HashMap<ClientPoolKey, Client>>,
    egress: Egress,
}

impl Clients {
    /// Returns clients that reach Services through the cluster network, and URLs through the control plane network.
    pub fn with_egress(egress: Egress) -> Self {
        Self { pool: Mutex::default(), egress }
    }

    /// Sends a POST request. `ca` is the CA bundle, as base64-encoded PEM.
    pub(super) async fn post(
        &self,
        ca: &str,
        to: &Address,
        users: &Users,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Bytes, Error> {
        let failed = |cause: String| Error::Call { url: to.url.clone(), cause };
        let parse = |url: &str| url.parse::<Uri>().map_err(|e| failed(e.to_string()));
        let url = parse(&to.url)?;
        if url.scheme_str() != Some("https") {
            return Err(failed("the URL must use https".to_owned()));
        }
        let client = self.client(ca, to, users.for_authority(outbound::host_and_port(&url))).map_err(failed)?;
        let mut options = Options::new(timeout, MAX_RESPONSE_BYTES);
        options.retry = Retry::IfRequested;
        options.endpoint = parse(&to.target)?.into_parts().authority;
        let request = Request::post(&url)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json, */*")
            .body(Bytes::from(body))
            .map_err(|e| failed(e.to_string()))?;
        let response = fetch(&client, request, &options).await.map_err(failed)?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        let call = failed(outbound::describe_status(&url, &response));
        Err(Error::Answer(format!("{} ({call})", error_message(response.status(), response.body()))))
    }

    fn client(&self, ca: &str, to: &Address, user: Option<&(Uuid, User)>) -> Result<Client, String> {
        let key = (to.network, ca.to_owned(), to.name.clone(), user.map(|(id, _)| *id));
        if let Some(known) = self.pool.lock().get(&key) {
            return Ok(known.clone());
        }
        let mut settings =
            with_dialer(Settings::trusting(trusted_cas(&decode_ca_bundle(ca)?)?), &self.egress.dialer(to.network));
        settings.server_name = Some(to.name.clone());
        settings.user = user.map(|(_, user)| user.clone()).unwrap_or_default();
        if to.network == Network::Cluster {
            // A proxy outside the cluster cannot reach a Service.
            settings.proxy = None;
        }
        if is_loopback(&to.name) {
            settings = settings.with_http2();
        }
        let made = Client::new(settings, "kube-apiserver-admission").map_err(|e| format!("{e:#}"))?;
        let mut clients = self.pool.lock();
        if clients.len() >= MAX_CLIENTS {
            clients.clear();
        }
        clients.insert(key, made.clone());
        Ok(made)
    }
}

/// As upstream, only a webhook on this host is offered HTTP/2. Elsewhere, one shared connection would send all calls
/// to the same replica behind a load balancer.
fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

/// Connects with `dialer`. An egress selector's proxy takes precedence over `HTTPS_PROXY`.
pub(super) fn with_dialer(mut settings: Settings, dialer: &Dialer) -> Settings {
    settings.dial = Dial::new(dialer.clone());
    if dialer.is_direct() { settings.or_env_proxy() } else { settings }
}

/// Sends a request with the trace context, and counts it.
pub(super) async fn fetch(
    client: &Client,
    mut request: Request<Bytes>,
    options: &Options,
) -> Result<Response<Bytes>, String> {
    traces::inject(request.headers_mut());
    let (url, method) = (request.uri().clone(), if request.method() == Method::GET { "GET" } else { "POST" });
    let response = client.fetch(request, options).await;
    let code = response.as_ref().ok().map(|response| response.status().as_u16());
    crate::metrics::record_client_request(outbound::host_and_port(&url), method, code);
    response.map_err(|error| error.to_string())
}

fn decode_ca_bundle(ca: &str) -> Result<Vec<u8>, String> {
    base64::prelude::BASE64_STANDARD.decode(ca).map_err(|e| format!("caBundle: {e}"))
}

/// Returns a verifier for a `caBundle`, or for the system's CAs if it is empty.
pub fn verifier(bundle: &[u8]) -> Result<Arc<ServerVerifier>, String> {
    ServerVerifier::new(trusted_cas(bundle)?).map(Arc::new).map_err(|e| format!("caBundle: {e}"))
}

/// Parses a PEM bundle. Returns the system's CAs if it is empty.
pub(super) fn trusted_cas(bundle: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    if bundle.is_empty() {
        let found = Some(outbound::system_roots()).filter(|roots| !roots.is_empty());
        return found.ok_or_else(|| "tls: no caBundle is set and no system CA certificates were found".to_owned());
    }
    let certificates: Vec<_> =
        CertificateDer::pem_slice_iter(bundle).collect::<Result<_, _>>().map_err(|e| format!("caBundle: {e}"))?;
    if certificates.is_empty() { Err("caBundle: no certificate found".to_owned()) } else { Ok(certificates) }
}

/// Returns client-go's message for an error response.
fn error_message(status: StatusCode, body: &[u8]) -> String {
    let body = &body[..body.len().min(MAX_QUOTED_BYTES)];
    let object: Value = serde_json::from_slice(body).unwrap_or_default();
    if let Some(message) = object["message"].as_str().filter(|_| object["kind"] == "Status") {
        return message.to_owned();
    }
    let text = String::from_utf8_lossy(body);
    let text = Some(text.trim()).filter(|text| !text.is_empty()).unwrap_or("unknown");
    let message = match status.as_u16() {
        400 => "the server rejected our request for an unknown reason",
        401 => "the server has asked for the client to provide credentials",
        403 | 406 | 415 => text,
        404 => "the server could not find the requested resource",
        405 => "the server does not allow this method on the requested resource",
        409 => "the server reported a conflict",
        422 => "the server rejected our request due to an error in our request",
        429 => "the server has received too many requests and has asked us to try again later",
        503 => "the server is currently unable to handle the request",
        504 => {
            "the server was unable to return a response in the time allotted, but may still be processing the request"
        }
        500.. => &format!("an error on the server ({text:?}) has prevented the request from succeeding"),
        code => &format!("the server responded with the status code {code} but did not return more information"),
    };
    message.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_webhooks_on_this_host_are_offered_http2() {
        assert!(["LocalHost", "127.0.0.2", "::1"].into_iter().all(is_loopback));
        assert!(!["localhost.default.svc", "10.0.0.1", "example.com"].into_iter().any(is_loopback));
    }
}
