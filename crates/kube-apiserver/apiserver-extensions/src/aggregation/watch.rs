//! Monitors one aggregated API server: its availability, and the resources that it serves. Changes of its Service and
//! endpoints are watched. Whether it responds has to be polled.

use std::sync::Arc;
use std::time::Duration;

use apiserver_model::catalog::documents::Document;
use apiserver_model::http::reply::JSON;
use apiserver_model::user::{MASTERS, User};
use apiserver_model::webhook::ServiceAddress;
use apiserver_rest::proxy::Destination;
use apiserver_rest::write::loopback;
use apiserver_rest::write::update::Rules;
use apiserver_storage::service_resolver;
use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use jiff::Timestamp;
use schema::openapi::AggregatedSpec;
use serde_json::Value;
use tokio::time::Instant;

use super::availability::{self, Availability};
use super::remote::{RemoteServer, RemoteState};
use super::{AggregationContext, GROUP, PATH, PLURAL, discovery, identity, proxy};

const INTERVAL: Duration = Duration::from_secs(30);
/// The first retry delay for a server that does not respond. It doubles up to the polling interval.
const RETRY: Duration = Duration::from_millis(250);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A Service may have several endpoints, and one that responds is enough.
const ATTEMPTS: usize = 3;
/// The size limit of another server's documents, which are held in memory.
const MAX_DOCUMENT_BYTES: usize = 16 << 20;

/// Runs until it is aborted.
pub async fn run(api: Arc<dyn AggregationContext>, remote: Arc<RemoteServer>) {
    let (mut services, mut slices) =
        (api.cached("services/specs").subscribe(), api.cached("endpointslices").subscribe());
    let (mut retry, mut last, mut due) = (RETRY, None, Instant::now());
    loop {
        services.borrow_and_update();
        slices.borrow_and_update();
        let endpoints = check_endpoints(&*api, &remote);
        // Changes of other Services wake this task too.
        if last.as_ref() != Some(&endpoints) || Instant::now() >= due {
            let (availability, has_answered) = match &endpoints.0 {
                Some(service_failure) => (mark_unavailable(&remote, service_failure.clone()), false),
                None => probe(&*api, &remote).await,
            };
            let pause = if has_answered || endpoints.0.is_some() { INTERVAL } else { retry };
            retry = if has_answered { RETRY } else { (retry * 2).min(INTERVAL) };
            due = Instant::now() + pause;
            last = Some(endpoints);
            if let Err(error) = write_condition(&*api, &remote, &availability).await {
                tracing::warn!(name = remote.name, %error, "failed to update the Available condition of APIService");
                due = Instant::now() + RETRY;
            }
            if availability.available && remote.state().openapi_v2.is_none() {
                refresh_openapi_v2(&*api, &remote).await;
            }
        }
        tokio::select! {
            seen = services.changed() => if seen.is_err() { return },
            seen = slices.changed() => if seen.is_err() { return },
            () = tokio::time::sleep_until(due) => {}
        }
    }
}

/// Returns why the Service cannot be reached, if it cannot, and its endpoints.
fn check_endpoints(api: &dyn AggregationContext, remote: &RemoteServer) -> (Option<Availability>, Vec<ServiceAddress>) {
    let of = &remote.service;
    let service = api.cached("services/specs").get(&format!("{}/{}", of.namespace, of.name)).map(|entry| entry.value());
    let slices = service_resolver::slices(api, &of.namespace, &of.name);
    let ready = service_resolver::ready(api, &of.namespace, &of.name, &of.port.to_string()).unwrap_or_default();
    (availability::service_failure(of, service.as_ref(), &slices), ready)
}

fn mark_unavailable(remote: &RemoteServer, availability: Availability) -> Availability {
    remote.set_state(RemoteState { available: false, ..(*remote.state()).clone() });
    availability
}

/// Checks the server and fetches its documents. Also returns whether all requests were answered.
async fn probe(api: &dyn AggregationContext, remote: &RemoteServer) -> (Availability, bool) {
    let mut failure = FetchError::Failed(String::new());
    for _ in 0..ATTEMPTS {
        match fetch_body(api, remote, &discovery::path(&remote.group, &remote.version), JSON).await {
            Ok(listed) => {
                let resources = resources(api, remote, &listed).await;
                let is_discovered = resources.is_some();
                let (documents, state) = (fetch(api, remote, "/openapi/v3").await, remote.state());
                let (openapi, has_answered) = match documents {
                    Ok(index) => (discovery::openapi_document_url(&index, &remote.group, &remote.version), true),
                    Err(FetchError::Refused(_)) => (None, true),
                    // A server that has just started may take long to make its documents.
                    Err(FetchError::ServerError(_) | FetchError::Failed(_)) => (state.openapi.clone(), false),
                };
                // The v2 document is large, so it is assumed unchanged if the resources and the v3 hash are.
                let is_same = state.available && state.resources == resources && state.openapi == openapi;
                let openapi_v2 = state.openapi_v2.clone().filter(|_| is_same);
                let converted = state.converted.clone().filter(|_| openapi.is_none());
                remote.set_state(RemoteState { available: true, resources, openapi, openapi_v2, converted });
                return (Availability::passed(), has_answered && is_discovered);
            }
            Err(error) => failure = error,
        }
    }
    let availability = Availability::failed("FailedDiscoveryCheck", failure.to_string());
    // A server that responds to the check with an error may still list its resources.
    if !matches!(failure, FetchError::Failed(_))
        && let resources @ Some(_) = aggregated_resources(api, remote).await
    {
        remote.set_discovery_state(true, RemoteState { available: false, resources, ..(*remote.state()).clone() });
        return (availability, false);
    }
    (mark_unavailable(remote, availability), false)
}

/// Reads the resources from the response of the group version, or else from the server's aggregated discovery.
async fn resources(api: &dyn AggregationContext, remote: &RemoteServer, listed: &[u8]) -> Option<Vec<Value>> {
    let listed: Value = serde_json::from_slice(listed).unwrap_or_default();
    if listed["resources"].is_array() || listed["groupVersion"].is_string() {
        return Some(discovery::resources(&listed, &remote.group, &remote.version));
    }
    aggregated_resources(api, remote).await
}

async fn aggregated_resources(api: &dyn AggregationContext, remote: &RemoteServer) -> Option<Vec<Value>> {
    let body = fetch_body(api, remote, "/apis", super::AGGREGATED_V2).await;
    let body =
        body.inspect_err(|why| tracing::debug!(name = remote.name, %why, "failed to fetch discovery of APIService"));
    discovery::aggregated_resources(&serde_json::from_slice(&body.ok()?).ok()?, &remote.group, &remote.version)
}

async fn refresh_openapi_v2(api: &dyn AggregationContext, remote: &RemoteServer) {
    let document = match fetch(api, remote, "/openapi/v2").await {
        Ok(document) => document,
        Err(why) => return tracing::debug!(name = remote.name, %why, "failed to fetch OpenAPI v2 of APIService"),
    };
    let part = AggregatedSpec::of(&document, &remote.group, &remote.version).unwrap_or_else(|| {
        tracing::warn!(
            name = remote.name,
            "OpenAPI v2 document of APIService is incomplete; omitting it from /openapi/v2"
        );
        AggregatedSpec::default()
    });
    let state = remote.state();
    let converted = state.openapi.is_none().then(|| part.v3()).flatten().map(Document::new);
    remote.set_state(RemoteState { openapi_v2: Some(part.into()), converted, ..(*state).clone() });
}

#[derive(Debug, thiserror::Error)]
enum FetchError {
    /// The server has responded that it has no such document, or denies access to it.
    #[error("{0}")]
    Refused(String),
    /// It responded with a 5xx status.
    #[error("{0}")]
    ServerError(String),
    #[error("{0}")]
    Failed(String),
}

async fn fetch(api: &dyn AggregationContext, remote: &RemoteServer, path: &str) -> Result<Value, FetchError> {
    let body = fetch_body(api, remote, path, JSON).await?;
    serde_json::from_slice(&body).map_err(|error| FetchError::Refused(format!("invalid response from {path}: {error}")))
}

async fn fetch_body(
    api: &dyn AggregationContext,
    remote: &RemoteServer,
    path: &str,
    accept: &'static str,
) -> Result<Bytes, FetchError> {
    let of = &remote.service;
    let addresses = service_resolver::resolve_all(api, &of.namespace, &of.name, of.port);
    let mut failure = FetchError::Failed(String::new());
    for address in addresses.map_err(|error| FetchError::Failed(error.to_string()))?.into_iter().take(proxy::MAX_TRIES)
    {
        match fetch_at(api, remote, address, path, accept).await {
            Err(error @ (FetchError::ServerError(_) | FetchError::Failed(_))) => failure = error,
            answered => return answered,
        }
    }
    Err(failure)
}

async fn fetch_at(
    api: &dyn AggregationContext,
    remote: &RemoteServer,
    address: ServiceAddress,
    path: &str,
    accept: &'static str,
) -> Result<Bytes, FetchError> {
    let url = format!("https://{}:{}{path}", address.0, address.1);
    let words = |why: &str| format!("failing or missing response from {url}: {why}");
    let to = remote.destination(address).map_err(FetchError::Failed)?;
    let answer = tokio::time::timeout(RESPONSE_TIMEOUT, get(api, &to, path, accept)).await;
    match answer.unwrap_or_else(|_| Err("timed out".to_owned())) {
        Ok((code, _)) if !code.is_success() => {
            let why = words(&format!("bad status from {url}: {}", code.as_u16()));
            Err(if code.is_server_error() { FetchError::ServerError(why) } else { FetchError::Refused(why) })
        }
        Ok((_, body)) => Ok(body),
        Err(why) => Err(FetchError::Failed(words(&why))),
    }
}

async fn get(
    api: &dyn AggregationContext,
    to: &Destination,
    path: &str,
    accept: &'static str,
) -> Result<(StatusCode, Bytes), String> {
    let mut request = Request::get(path).body(apiserver_rest::proxy::empty_body()).map_err(|e| e.to_string())?;
    let host = http::HeaderValue::try_from(to.authority()).map_err(|e| e.to_string())?;
    request.headers_mut().insert(header::HOST, host);
    request.headers_mut().insert(header::ACCEPT, http::HeaderValue::from_static(accept));
    // Use `system:masters`, so that the other server always allows discovery.
    let user = User { name: "system:kube-aggregator".to_owned(), groups: vec![MASTERS.to_owned()], ..User::default() };
    identity::set_headers(request.headers_mut(), &user).map_err(|e| e.to_string())?;
    let (head, body) = api.backend().send(to, request).await.map_err(|e| e.to_string())?.into_parts();
    let body = Limited::new(body, MAX_DOCUMENT_BYTES).collect().await.map_err(|e| e.to_string())?;
    Ok((head.status, body.to_bytes()))
}

async fn write_condition(
    api: &dyn AggregationContext,
    remote: &RemoteServer,
    availability: &Availability,
) -> Result<(), api::ApiError> {
    let object = api.cached(PATH).get(&remote.name).map(|entry| entry.value());
    if object.is_none_or(|object| availability::has_condition(&object, availability)) {
        return Ok(());
    }
    if !availability.available {
        api.record_unavailable(&remote.name, availability.reason);
    }
    let kind = api.kind(GROUP, "v1", PLURAL);
    let now = Timestamp::now();
    loopback::change(api, kind, "", &remote.name, Rules::Status, &|old| {
        availability::with_condition(old, availability, now)
    })
    .await
}
