//! HTTPS clients that keep their connections: one for each [`Key`].

use std::collections::HashMap;
use std::error::Error as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use bytes::Bytes;
use daemon::servers::Servers;
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};

use super::{Address, Error, Users};
use crate::config_file::SYSTEM_ROOTS;
use crate::egress::{Dialer, Egress, Network};

/// The network, the CA bundle, the expected server name and the client certificates.
type Key = (Network, String, String, Option<Vec<CertificateDer<'static>>>);
type Https = Client<HttpsConnector<Dialer>, Full<Bytes>>;

/// More clients than this are not kept; those that are in use are made again.
const MAX_CLIENTS: usize = 256;
const MAX_IDLE_PER_HOST: usize = 25;
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// An answer may hold a patch that makes a whole object, in base64.
const MAX_ANSWER: usize = 4 << 20;
/// What a webhook says when it fails is quoted up to here.
const MAX_QUOTED: usize = 2048;

#[derive(Default)]
pub struct Clients {
    pool: Mutex<HashMap<Key, Https>>,
    egress: Egress,
}

impl Clients {
    /// Returns clients that reach Services through the cluster network, and URLs through the control plane network.
    pub fn via(egress: Egress) -> Self {
        Self { pool: Mutex::default(), egress }
    }

    /// `ca` is PEM in base64.
    pub(super) async fn post(&self, ca: &str, to: &Address, users: &Users, body: Vec<u8>) -> Result<Bytes, Error> {
        let failed = |cause: String| Error::Call { url: to.url.clone(), cause };
        let authority = to.url.trim_start_matches("https://").split(['/', '?']).next().unwrap_or_default();
        let user = users.of(authority);
        let client = self.client(ca, to, user.and_then(|user| user.identity.as_ref())).map_err(failed)?;
        let mut request = Request::post(&to.target);
        if let Some(token) = user.and_then(|user| user.token.as_ref()) {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let mut request = request
            .header(header::HOST, authority)
            .header(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))
            .header(header::ACCEPT, HeaderValue::from_static("application/json, */*"))
            .header(header::USER_AGENT, HeaderValue::from_static("kube-apiserver-admission"))
            .body(Full::from(body))
            .map_err(|e| failed(e.to_string()))?;
        traces::inject(request.headers_mut());
        let answer = client.request(request).await;
        crate::metrics::record_client_request(
            authority,
            "POST",
            answer.as_ref().ok().map(|answer| answer.status().as_u16()),
        );
        let answer = answer.map_err(|e| failed(causes(&e)))?;
        let status = answer.status();
        let body = Limited::new(answer.into_body(), MAX_ANSWER).collect().await.map_err(|e| failed(e.to_string()))?;
        let body = body.to_bytes();
        if status.is_success() { Ok(body) } else { Err(Error::Answer(refusal(status, &body))) }
    }

    fn client(&self, ca: &str, to: &Address, own: Option<&CertifiedKey>) -> Result<Https, String> {
        let key = (to.network, ca.to_owned(), to.name.clone(), own.map(|own| own.cert.clone()));
        if let Some(known) = self.pool.lock().get(&key) {
            return Ok(known.clone());
        }
        let made = make(ca, &to.name, own, self.egress.dialer(to.network))?;
        let mut clients = self.pool.lock();
        if clients.len() >= MAX_CLIENTS {
            clients.clear();
        }
        clients.insert(key, made.clone());
        Ok(made)
    }
}

pub(super) fn tls(servers: Arc<Servers>, own: Option<CertifiedKey>) -> Result<ClientConfig, rustls::Error> {
    let tls = ClientConfig::builder_with_provider(daemon::tls::provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(servers);
    Ok(match own {
        Some(own) => tls.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => tls.with_no_client_auth(),
    })
}

fn make(ca: &str, name: &str, own: Option<&CertifiedKey>, dialer: Dialer) -> Result<Https, String> {
    let tls = tls(verifier(&decoded(ca)?)?, own.cloned()).map_err(|e| e.to_string())?;
    let name = ServerName::try_from(name.to_owned()).map_err(|e| e.to_string())?;
    // HTTP/1.1, so that calls at the same time spread over the endpoints of a service.
    let https = HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_only()
        .with_server_name_resolver(FixedServerNameResolver::new(name))
        .enable_http1()
        .wrap_connector(dialer);
    Ok(Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .pool_max_idle_per_host(MAX_IDLE_PER_HOST)
        .build(https))
}

fn decoded(ca: &str) -> Result<Vec<u8>, String> {
    base64::prelude::BASE64_STANDARD.decode(ca).map_err(|e| format!("caBundle: {e}"))
}

/// Whom a `caBundle` trusts; without one, the system's authorities are trusted.
pub fn verifier(bundle: &[u8]) -> Result<Arc<Servers>, String> {
    Servers::new(trusted(bundle)?).map(Arc::new).map_err(|e| format!("caBundle: {e}"))
}

/// The certificates of a bundle, as PEM; the system's when it is empty.
pub(super) fn trusted(bundle: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    if bundle.is_empty() {
        let found = SYSTEM_ROOTS.iter().find_map(|path| daemon::tls::certificates(Path::new(path)).ok());
        return found.ok_or_else(|| "tls: no caBundle is set and no system CA certificates were found".to_owned());
    }
    let certificates: Vec<_> =
        CertificateDer::pem_slice_iter(bundle).collect::<Result<_, _>>().map_err(|e| format!("caBundle: {e}"))?;
    if certificates.is_empty() { Err("caBundle: no certificate found".to_owned()) } else { Ok(certificates) }
}

/// The innermost say what happened.
pub(super) fn causes(error: &hyper_util::client::legacy::Error) -> String {
    let mut words = Vec::new();
    let mut cause = error.source();
    while let Some(inner) = cause {
        words.push(inner.to_string());
        cause = inner.source();
    }
    words.dedup();
    if words.is_empty() { error.to_string() } else { words.join(": ") }
}

fn refusal(status: StatusCode, body: &[u8]) -> String {
    if status == StatusCode::NOT_FOUND {
        return "the server could not find the requested resource".to_owned();
    }
    let said = String::from_utf8_lossy(&body[..body.len().min(MAX_QUOTED)]).trim().to_owned();
    let said = if said.is_empty() { "unknown".to_owned() } else { said };
    format!("an error on the server ({said:?}) has prevented the request from succeeding")
}
