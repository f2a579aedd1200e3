//! OpenTelemetry tracing: `--tracing-config-file`, and the span of each request.

use std::path::Path;
use std::time::Instant;

use apiserver_model::config_file::VERSIONS;
use apiserver_model::egress::Dialer;
use apiserver_model::http::info::RequestInfo;
use apiserver_model::{identity, user};
use apiserver_request::request::Request;
use http::{Method, StatusCode, header};
use serde::de::IgnoredAny;
use traces::{CallerTrust, Provider, Span};

/// Only members of these groups can have their requests sampled on demand.
const TRUSTED_GROUPS: [&str; 2] = [user::MASTERS, "system:monitoring"];

#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct File {
    #[serde(rename = "apiVersion")]
    _api_version: IgnoredAny,
    #[serde(rename = "kind")]
    _kind: IgnoredAny,
    endpoint: Option<String>,
    sampling_rate_per_million: Option<i32>,
}

/// Reads a `TracingConfiguration` and starts the exporter.
pub fn provider(path: &Path, dialer: &Dialer) -> anyhow::Result<Provider> {
    let File { endpoint, sampling_rate_per_million, .. } =
        daemon::config::load_any(path, VERSIONS, "TracingConfiguration")?;
    let config = traces::Config { endpoint, sampling_rate_per_million };
    let resource = [("service.name", "apiserver"), ("service.instance.id", &identity::own_name())];
    Ok(Provider::start_with_connector(&config, &resource, &|endpoint| dialer.channel(endpoint))?)
}

/// Starts the span of a request, after authentication and before impersonation.
pub fn start(provider: Option<&Provider>, request: &Request, received: Instant) -> Span {
    let Some(provider) = provider else { return Span::default() };
    let is_trusted = TRUSTED_GROUPS.iter().any(|group| request.user.in_group(group));
    let caller = if is_trusted { CallerTrust::Trusted } else { CallerTrust::Untrusted };
    let agent = request.headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    // The query is omitted, because that of an exec request contains the command line.
    provider
        .start_server_span(&name(&request.method, &request.info), &request.headers, caller, received.elapsed())
        .with("http.request.method", &request.method)
        .with("url.path", &request.info.path)
        .with("client.address", request.caller.address)
        .with("user_agent.original", agent.unwrap_or_default())
        .with("audit-id", request.audit_id.to_str().unwrap_or_default())
}

pub fn record_status(span: &Span, status: StatusCode) {
    span.set_number("http.response.status_code", status.as_u16().into());
    if status.is_server_error() {
        span.fail(&status);
    }
}

/// Returns the method and a path template, such as `GET /api/v1/nodes/{:name}`.
fn name(method: &Method, info: &RequestInfo) -> String {
    if !info.is_resource {
        return method.to_string();
    }
    let prefix = if info.group.is_empty() { "api" } else { "apis" };
    let namespace = if info.namespace.is_empty() { "" } else { "namespaces/{:namespace}" };
    let name = if info.name.is_empty() { "" } else { "{:name}" };
    let parts = [prefix, &info.group, &info.version, namespace, &info.resource, name, &info.subresource];
    format!("{method} /{}", Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("/"))
}
