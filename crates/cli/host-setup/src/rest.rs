//! A blocking API client that exchanges untyped JSON.

mod refusal;

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use client::kube::client::Body;
use client::kubeconfig::{self, Kubeconfig};
use http::{Method, Request, StatusCode, header};
use http_body_util::BodyExt as _;
use jiff::Timestamp;
use serde_json::Value;

pub use self::refusal::probe_kubelet_writes as refusal_of_kubelet;
pub use self::refusal::{NodeAdmissionProbe, Refused};
use crate::resource::version_path;
use crate::system::RUNTIME;

/// The time limit of one request.
pub const TIMEOUT: Duration = Duration::from_secs(15);
/// The path of CertificateSigningRequests.
pub const SIGNING_REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
/// The path of the Secrets in `kube-system`.
pub const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";

const PAGE_SIZE: usize = 250;
/// This exceeds the API server's own timeout for writes, which is 34 s.
const MAX_WRITE_TIMEOUT: Duration = Duration::from_secs(40);

/// A blocking client of the API server.
pub struct Api {
    client: client::kube::Client,
    /// The time limit of one request.
    timeout: Duration,
    /// The time that is left of [`Api::with_write_limit`].
    write_limit: Option<Mutex<Duration>>,
    /// The configuration of the client, for connections that upgrade.
    context: Option<Box<Kubeconfig>>,
}

impl Api {
    fn new(client: client::kube::Client) -> Self {
        Self { client, timeout: TIMEOUT, write_limit: None, context: None }
    }

    /// Returns a client on the same connection whose requests have this time limit, and no limit on their total.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, context: self.context.clone(), ..Self::new(self.client.clone()) }
    }

    /// Limits the total time of this client's writes. One that times out fails with [`Refused`], because a
    /// webhook that does not answer has that effect.
    #[must_use]
    pub fn with_write_limit(self, total: Duration) -> Self {
        Self { write_limit: Some(Mutex::new(total)), ..self }
    }

    /// Connects with a local kubeconfig, without watching it for changes.
    pub fn from_file(path: &Path) -> anyhow::Result<Self> {
        Self::connect(kubeconfig::read(path)?)
    }

    /// Uses only the static credentials of `config`, so a kubeconfig from discovery cannot run an exec plugin.
    pub fn with_static_credentials(config: Kubeconfig) -> anyhow::Result<Self> {
        Self::connect(config.without_plugins()?)
    }

    /// Connects with a kubeconfig that the caller has read, and may have changed.
    pub fn connect(mut context: Kubeconfig) -> anyhow::Result<Self> {
        let _within = RUNTIME.enter();
        context.files.clear();
        let client = client::connect::connect_with_config(context.clone(), "kubeadm")?;
        Ok(Self { context: Some(Box::new(context)), ..Self::new(client) })
    }

    /// Returns a client of the same server whose requests can be upgraded.
    pub fn upgradable_client(&self) -> anyhow::Result<client::kube::Client> {
        let context = self.context.clone().context("this client has no kubeconfig")?;
        RUNTIME.block_on(client::connect::connect_interactive(*context, "kubeadm"))
    }

    /// Returns the underlying async client.
    pub fn into_client(self) -> client::kube::Client {
        self.client
    }

    /// Connects without credentials and without verifying the server, so the caller must verify the responses.
    pub fn anonymous(server: &str) -> anyhow::Result<Self> {
        let (_within, mut config) = (RUNTIME.enter(), client::kube::Config::new(server.parse()?));
        // Without an explicit list, the client would load the system's CAs, which a minimal host lacks.
        (config.accept_invalid_certs, config.root_cert) = (true, Some(Vec::new()));
        Ok(Self::new(config.try_into()?))
    }

    fn send_raw(
        &self,
        method: Method,
        path: &str,
        kind: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<http::Response<Value>> {
        tracing::debug!(target: "kubeadm::rest", %method, path, "sending API request");
        let body = Body::from(body.map(Value::to_string).unwrap_or_default().into_bytes());
        let request = Request::builder().method(&method).uri(path).header(header::CONTENT_TYPE, kind).body(body)?;
        let answer = async {
            let (head, body) = self.client.send(request).await?.into_parts();
            let body = body.collect().await?.to_bytes();
            let text = || String::from_utf8_lossy(&body).into();
            anyhow::Ok(http::Response::from_parts(head, serde_json::from_slice(&body).unwrap_or_else(|_| text())))
        };
        let within = |timeout| RUNTIME.block_on(async { tokio::time::timeout(timeout, answer).await });
        let Some(limit) = self.write_limit.as_ref().filter(|_| method != Method::GET) else {
            let late = |_| Err(anyhow::anyhow!("no answer in {:.0?}", self.timeout));
            return within(self.timeout).unwrap_or_else(late).with_context(|| format!("{method} {path}"));
        };
        let (mut remaining, started) = (limit.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        let answer = (!remaining.is_zero()).then(|| within(MAX_WRITE_TIMEOUT.min(*remaining)).ok()).flatten();
        *remaining = remaining.saturating_sub(started.elapsed());
        let is_in_time = |answer: &anyhow::Result<http::Response<Value>>| {
            !answer.as_ref().is_ok_and(|answer| answer.status() == StatusCode::GATEWAY_TIMEOUT)
        };
        let late = || Refused(format!("{method} {path}: timed out, possibly waiting for an admission webhook"));
        answer.filter(is_in_time).ok_or_else(late)?.with_context(|| format!("{method} {path}"))
    }

    /// Returns `None` if the object does not exist. A write that admission refuses fails with [`Refused`].
    fn send(&self, method: Method, path: &str, kind: &str, body: Option<&Value>) -> anyhow::Result<Option<Value>> {
        let (head, body) = self.send_raw(method.clone(), path, kind, body)?.into_parts();
        if head.status.is_success() {
            return Ok(Some(body));
        }
        let message = body["message"].as_str().or(body.as_str()).unwrap_or_default();
        let error = format!("{method} {path}: {}: {message}", head.status);
        match head.status {
            // A webhook may deny a request with any code, including 404.
            _ if method != Method::GET && Refused::is_refusal_message(message) => Err(Refused(error).into()),
            StatusCode::NOT_FOUND => Ok(None),
            _ => bail!(error),
        }
    }

    fn write(&self, method: Method, path: &str, kind: &str, body: &Value) -> anyhow::Result<Value> {
        self.send(method, path, kind, Some(body))?.with_context(|| format!("{path} not found"))
    }

    /// Gets an object, or `None` if it does not exist.
    pub fn find(&self, path: &str) -> anyhow::Result<Option<Value>> {
        self.send(Method::GET, path, "application/json", None)
    }

    /// Gets an object that must exist.
    pub fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.find(path)?.with_context(|| format!("{path} not found"))
    }

    /// Returns the items of a list.
    pub fn list(&self, path: &str) -> anyhow::Result<Vec<Value>> {
        Ok(serde_json::from_value(self.get(path)?["items"].take())?)
    }

    /// Like [`Api::list`], but requests one page at a time. An error ends the iteration.
    pub fn list_paged(&self, path: &str) -> impl Iterator<Item = anyhow::Result<Value>> + use<'_> {
        let first = format!("{path}{}limit={PAGE_SIZE}", if path.contains('?') { '&' } else { '?' });
        let pages = std::iter::successors(Some(self.get(&first)), move |page| {
            let token = api::meta::text(page.as_ref().ok()?, "continue");
            let encoded = String::from_iter(url::form_urlencoded::byte_serialize(token.as_bytes()));
            (!token.is_empty()).then(|| self.get(&format!("{first}&continue={encoded}")))
        });
        pages.flat_map(|page| match page {
            Ok(mut page) => match page.get_mut("items").map(Value::take) {
                Some(Value::Array(items)) => items.into_iter().map(Ok).collect(),
                _ => Vec::new(),
            },
            Err(error) => vec![Err(error)],
        })
    }

    /// Creates an object.
    pub fn post(&self, path: &str, object: &Value) -> anyhow::Result<Value> {
        self.write(Method::POST, path, "application/json", object)
    }

    /// Replaces an object.
    pub fn put(&self, path: &str, object: &Value) -> anyhow::Result<Value> {
        self.write(Method::PUT, path, "application/json", object)
    }

    /// Sends a JSON merge patch.
    pub fn merge(&self, path: &str, patch: &Value) -> anyhow::Result<Value> {
        self.write(Method::PATCH, path, "application/merge-patch+json", patch)
    }

    /// Deletes an object, and returns whether it existed.
    pub fn delete(&self, path: &str) -> anyhow::Result<bool> {
        Ok(self.send(Method::DELETE, path, "application/json", None)?.is_some())
    }

    /// Deletes the object at `path`, unless it has been replaced by one with another UID.
    pub fn delete_uid(&self, path: &str, uid: &str) -> anyhow::Result<()> {
        self.delete_with(path, &serde_json::json!({"preconditions": {"uid": uid}}))
    }

    /// Deletes the object at `path`, if it exists, with these `DeleteOptions`.
    pub(crate) fn delete_with(&self, path: &str, options: &Value) -> anyhow::Result<()> {
        self.send(Method::DELETE, path, "application/json", Some(options)).map(drop)
    }

    /// Like [`Self::delete_uid`], without a grace period.
    pub fn delete_now(&self, path: &str, uid: &str) -> anyhow::Result<()> {
        let options = serde_json::json!({"preconditions": {"uid": uid}, "gracePeriodSeconds": 0});
        self.delete_with(path, &options)
    }

    /// Deletes the object at `path`, unless it has changed since it was read.
    pub fn delete_unchanged(&self, path: &str, object: &Value) -> anyhow::Result<()> {
        let options = serde_json::json!({"preconditions": {"resourceVersion": api::meta::resource_version(object)}});
        self.delete_with(path, &options)
    }

    /// Applies an object on the server as the field manager `kubeadm`, overriding conflicts.
    pub fn apply(&self, object: &Value) -> anyhow::Result<Value> {
        self.apply_at(&path_of(object), "kubeadm", object)
    }

    pub(crate) fn apply_at(&self, path: &str, manager: &str, object: &Value) -> anyhow::Result<Value> {
        let path = format!("{path}?fieldManager={manager}&force=true");
        self.write(Method::PATCH, &path, "application/apply-patch+yaml", object)
    }

    /// Whether the server responds with a 5xx status. False if it is unreachable.
    pub fn returns_server_error(&self, path: &str) -> bool {
        self.send_raw(Method::GET, path, "application/json", None).is_ok_and(|answer| answer.status().is_server_error())
    }

    /// Whether the server rejects this client's credentials.
    pub fn is_unauthorized(&self) -> bool {
        let response = self.send_raw(Method::GET, "/version", "application/json", None);
        response.is_ok_and(|response| response.status() == StatusCode::UNAUTHORIZED)
    }

    /// Returns the time on the server's clock, to the second.
    pub fn server_time(&self) -> anyhow::Result<Timestamp> {
        let answer = self.send_raw(Method::GET, "/livez", "application/json", None)?;
        let date = answer.headers().get(header::DATE).context("the API server response has no Date header")?;
        Ok(jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date.as_bytes())?)
    }

    /// Calls `changed` whenever the watch delivers data, until it ends.
    pub fn watch(&self, path: &str, changed: impl Fn()) -> anyhow::Result<()> {
        RUNTIME.block_on(async {
            let mut answer = self.client.send(Request::get(path).body(Body::empty())?).await?;
            while answer.status().is_success() && answer.body_mut().frame().await.transpose()?.is_some() {
                changed();
            }
            Ok(())
        })
    }
}

/// Returns the URL path of an object whose kind has a regular plural.
pub(crate) fn path_of(object: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (version, kind) = (text(&object["apiVersion"]), text(&object["kind"]).to_lowercase());
    let within = object["metadata"]["namespace"]
        .as_str()
        .map(|namespace| format!("namespaces/{namespace}/"))
        .unwrap_or_default();
    let plural = if kind.ends_with('s') { "es" } else { "s" };
    format!("{}/{within}{kind}{plural}/{}", version_path(&version), text(&object["metadata"]["name"]))
}

/// The entries of a list in an object.
pub fn each(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Whether an object's status condition of this type is `True`.
pub fn has_condition(object: &Value, name: &str) -> bool {
    each(&object["status"]["conditions"]).any(|condition| condition["type"] == name && condition["status"] == "True")
}
