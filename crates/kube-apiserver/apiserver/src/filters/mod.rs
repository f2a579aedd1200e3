//! The filters that every request passes. `filter_chain` lists them in order.

mod cache_freshness;
mod crd_updates;

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::ApiError;
use apiserver_auth::authn::request_header::FrontProxies;
use apiserver_auth::authn::{CertIdentity, impersonation};
use apiserver_extensions::aggregation::{self, identity};
use apiserver_history::handler as history;
use apiserver_model::authz::Attributes;
use apiserver_model::http::accept::{Accept, Encoding, SupportedFormats, accepts_gzip};
use apiserver_model::http::body;
use apiserver_model::http::info::RequestInfo;
use apiserver_model::http::query::Query;
use apiserver_model::http::reply::{Reply, ResponseBody, respond};
use apiserver_model::http::rope::Rope;
use apiserver_model::http::stall::{self, DeadlineBody};
use apiserver_model::user;
use apiserver_request::audit::{AuditContext, DeliveryReceipt};
use apiserver_request::connections::ClientConnection;
use apiserver_request::flow_control::{Classification, Seat};
use apiserver_request::request::Request;
use apiserver_rest::{router, websocket};
use apiserver_storage::listers::Listers as _;
use bytes::Buf;
use daemon::tls::trust::ClientTrust;
use http::{HeaderValue, Response};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use traces::Span;

use crate::revocation::RevocableCertificate;
use crate::server_metrics::requests::RequestLabels;
use crate::state::Api;
use crate::{preauth, request_tracing, routes};

/// How long a request waits for a server that has only just started.
const STARTUP_WAIT: Duration = Duration::from_secs(5);

/// The minimum time that a client gets to read a response, even if the request's deadline is near.
const MIN_READ_TIME: Duration = Duration::from_secs(1);

pub struct Chain {
    pub preauth: preauth::PreAuth,
    pub api: Arc<Api>,
    /// The CAs of client certificates.
    pub clients: Arc<ClientTrust>,
    /// The front proxies that may authenticate other users.
    pub front_proxies: Option<FrontProxies>,
}

/// The client certificate of a request's connection.
#[derive(Clone, Copy)]
pub(crate) struct ClientCertificate<'a> {
    pub certified: CertIdentity<'a>,
    pub revocable: Option<&'a RevocableCertificate>,
}

impl ClientCertificate<'_> {
    fn check_revocation(self, api: &Api) -> Result<(), ApiError> {
        self.revocable.map_or(Ok(()), |certificate| api.revocations.check(certificate))
    }
}

/// Converts a response for HEAD. It keeps the headers of GET, including the length, and drops the body, which would be
/// a protocol error in HTTP/2.
fn without_body(response: Response<ResponseBody>) -> Response<ResponseBody> {
    let (mut head, body) = response.into_parts();
    if let Some(length) = body.size_hint().exact() {
        head.headers.insert(http::header::CONTENT_LENGTH, http::HeaderValue::from(length));
    }
    Response::from_parts(head, http_body_util::Empty::new().map_err(|never| match never {}).boxed_unsync())
}

/// A long response keeps its seat while it is sent, and is aborted at the request's deadline.
fn with_deadline(body: ResponseBody, seat: Option<Seat>, left: Duration) -> ResponseBody {
    let is_short = body.size_hint().upper().is_some_and(|length| length <= stall::MAX_BUFFERED_BYTES as u64);
    if is_short { body } else { DeadlineBody::within(left, body, seat).boxed_unsync() }
}

/// Keeps `held` alive until the body has been sent.
fn hold_while_sending(body: ResponseBody, held: impl Send + 'static) -> ResponseBody {
    let carry = move |error| {
        let _held = &held;
        error
    };
    body.map_err(carry).boxed_unsync()
}

fn log_rejection(request: &Request, error: &ApiError) {
    let (info, user) = (&request.info, &request.user.name);
    // An error from a webhook or policy could quote a Secret.
    let why = error.loggable_message().filter(|_| info.resource != "secrets").unwrap_or(error.reason());
    tracing::debug!(path = info.path, verb = info.verb, user, code = error.code(), why, "request failed");
}

/// Writes the audit event of a response. For a stream, the final event is written when it ends.
fn audit_response(
    response: Response<ResponseBody>,
    audit_context: Option<Box<AuditContext>>,
    goes_on: bool,
) -> (Response<ResponseBody>, DeliveryReceipt) {
    match audit_context {
        Some(mut audit_context) if goes_on => {
            let receipt = audit_context.write_response_started();
            (response.map(|stream| hold_while_sending(stream, audit_context)), receipt)
        }
        Some(audit_context) => (response, audit_context.write_response_complete()),
        None => (response, DeliveryReceipt::default()),
    }
}

/// The span of a request. It starts late, because sampling depends on the authenticated user.
struct Trace {
    received: Instant,
    span: Option<Span>,
}

impl Trace {
    fn span(&mut self, api: &Api, request: &Request) -> &Span {
        self.span.get_or_insert_with(|| request_tracing::start(api.tracer.as_ref(), request, self.received))
    }
}

/// Keeps a sampled span open until the response is sent.
fn hold_span_while_sending(response: Response<ResponseBody>, span: &Span) -> Response<ResponseBody> {
    if !span.is_sampled() {
        return response;
    }
    request_tracing::record_status(span, response.status());
    response.map(|body| hold_while_sending(body, span.clone()))
}

impl Chain {
    /// Serves a request whose connection presented `certificate`. Latency counts from `received`.
    pub(crate) async fn serve(
        &self,
        incoming: http::Request<Incoming>,
        caller: Arc<ClientConnection>,
        certificate: ClientCertificate<'_>,
        received: Instant,
    ) -> Response<ResponseBody> {
        let started = Instant::now();
        let query = Query::parse(incoming.uri().query().unwrap_or_default());
        let info = RequestInfo::parse(incoming.method(), incoming.uri().path(), &query);
        let info = history::resolve_namespace_path(info);
        let audit_id = audit_id(&incoming);
        let mut request = Request::new(incoming, caller, info, query, audit_id);
        let mut trace = Trace { received, span: None };
        let mut result = self.with_timeout(&mut request, certificate, &mut trace).await;
        request.audit(|audit_context| audit_context.record_response(&mut result));
        // Release the seat before sending an error. Any client can provoke a long one, and must not hold a seat by not
        // reading it.
        let seat = request.seat.get_mut().take().filter(|_| result.is_ok());
        if let Err(error) = &result {
            log_rejection(&request, error);
        }
        let is_refused = !result.as_ref().is_ok_and(|reply| !reply.code.is_client_error());
        if is_refused && let Some(body) = request.take_body() {
            body::discard(body).await;
        }
        let result = plain_text_if_timed_out(result, request.deadline);
        let mut response = respond(result, request.accept, &request.audit_id, &request.warnings());
        if let Some(Classification { schema_uid, level_uid }) = request.classified.take() {
            response.headers_mut().insert("x-kubernetes-pf-flowschema-uid", schema_uid);
            response.headers_mut().insert("x-kubernetes-pf-prioritylevel-uid", level_uid);
        }
        if request.method == http::Method::HEAD {
            response = without_body(response);
        } else if !request.info.is_long_running() || is_refused {
            let left = self.timeout(&request).saturating_sub(started.elapsed()).max(MIN_READ_TIME);
            response = response.map(|body| with_deadline(body, seat, left));
        }
        let (response, receipt) =
            audit_response(response, request.take_audit_context(), request.info.is_long_running() && !is_refused);
        // The request has already taken effect, so the response is sent even if its audit event is lost.
        receipt.wait().await;
        let response = hold_span_while_sending(response, trace.span(&self.api, &request));
        self.record_response_metrics(request, response, received)
    }

    fn metric_labels(&self, request: &Request) -> RequestLabels {
        let (catalog, info) = (self.api.catalog(), &request.info);
        RequestLabels::of(request, catalog.find(&info.group, &info.version, &info.resource).map(|kind| &*kind.row))
    }

    fn record_response_metrics(
        &self,
        mut request: Request,
        response: Response<ResponseBody>,
        started: Instant,
    ) -> Response<ResponseBody> {
        let (requests, series) = (&self.api.metrics.requests, self.metric_labels(&request));
        requests.record_response(&series, response.status(), started.elapsed(), request.time_waited());
        // A watch holds its own guard of the long-running gauge.
        if let Some(counted) = request.long_running.take().filter(|_| request.info.verb != "watch") {
            return response.map(|stream| hold_while_sending(stream, counted));
        }
        let Some(mut size) = requests.size_recorder(&series) else { return response };
        if let Some(length) = response.body().size_hint().exact() {
            size.add(length);
            return response;
        }
        let measure = move |frame: &Frame<Rope>| size.add(frame.data_ref().map_or(0, Buf::remaining) as u64);
        response.map(|body| body.inspect_frame(measure).boxed_unsync())
    }

    /// Counts a request that the server rejects to protect itself.
    fn record_load_shedding(&self, request: &Request, error: ApiError) -> ApiError {
        self.api.metrics.requests.terminated(&self.metric_labels(request), error.code());
        error
    }

    async fn with_timeout(
        &self,
        request: &mut Request,
        certificate: ClientCertificate<'_>,
        trace: &mut Trace,
    ) -> Result<Reply, ApiError> {
        let _counted = self.api.metrics.requests.inflight(&request.info);
        requested_timeout(request).inspect_err(|_| drop(request.begin_audit(self.api.auditor.as_ref(), None)))?;
        let timeout = self.timeout(request);
        request.deadline = Some(Instant::now() + timeout);
        let timeout = response_start_timeout(&request.info, timeout);
        let handled = self.filter_chain(request, certificate, trace);
        // The timeout covers only the start of a watch or stream, not its duration.
        match tokio::time::timeout(timeout, handled).await {
            Ok(result) => result,
            Err(_) => {
                if !request.user.in_group(user::AUTHENTICATED) && !request.is_audited() {
                    drop(request.begin_audit(self.api.auditor.as_ref(), None));
                }
                Err(self.record_load_shedding(
                    request,
                    ApiError::timeout("request did not complete within the allotted timeout", 0),
                ))
            }
        }
    }

    /// Runs the filter chain in order. The first filter that fails ends the request.
    async fn filter_chain(
        &self,
        request: &mut Request,
        certificate: ClientCertificate<'_>,
        trace: &mut Trace,
    ) -> Result<Reply, ApiError> {
        let accept = Accept::parse(&request.headers, &request.query, self.supported_formats(&request.info));
        // Errors are also pretty-printed if the client wants that.
        request.accept.pretty = accept.as_ref().is_ok_and(|a| a.pretty);
        self.wait_for_caches(request).await?;
        self.authenticate_and_audit(request, certificate).await?;
        let span = trace.span(&self.api, request);
        span.run(async {
            self.catch_up(request, certificate).await?;
            self.impersonate(request).await?;
            Span::child("priorityandfairness").run(self.flow_control(request)).await?;
            Span::child("authorization").run(self.authorize(request)).await?;
            self.dispatch(request, accept).await
        })
        .await
    }

    async fn authorize(&self, request: &Request) -> Result<(), ApiError> {
        let api = &self.api;
        let asked = Attributes::from(&request.info);
        let decision = api.authorizer.decide_async(&request.user, &asked).await;
        api.metrics.access.record_authorization(&decision);
        request.audit(|audit_context| audit_context.record_decision(&decision));
        decision.enforce(&request.user, &asked)
    }

    /// Passes the request to an extension API server, a non-resource route or the REST handlers.
    async fn dispatch(&self, request: &mut Request, accept: Result<Accept, ApiError>) -> Result<Reply, ApiError> {
        let api = &*self.api;
        if request.info.is_long_running() {
            request.long_running = Some(api.metrics.requests.long_running(&self.metric_labels(request)).into());
        }
        let remote = api.aggregated.find(&request.info);
        if remote.is_some() || request.info.is_long_running() {
            identity::remove_headers(&mut request.headers, api.config.front_proxies.as_ref());
        }
        if let Some(remote) = remote {
            return Box::pin(aggregation::forward(api, &api.backend, &remote, request)).await;
        }
        if let Some(proxy) = &api.peers
            && let Some(peers) = proxy.route(api, request)
        {
            identity::remove_headers(&mut request.headers, api.config.front_proxies.as_ref());
            return Box::pin(proxy.forward(&peers, request)).await;
        }
        if !request.info.is_resource {
            request.accept.gzip = accepts_gzip(&request.headers);
            let is_discovery = matches!(request.info.path.split('/').nth(1), Some("api" | "apis"));
            if is_discovery && accept?.encoding == Encoding::Yaml {
                request.accept.encoding = Encoding::Yaml;
            }
            if request.info.path == "/metrics" {
                api.metrics.store_sizes(&Box::pin(api.separate_stores.sizes(&api.store)).await);
            }
            return routes::handle(api, request);
        }
        if request.info.subresource == history::SUBRESOURCE {
            return history::handle(api.history.as_deref(), api, &api.authorizer, request).await;
        }
        request.accept = match accept {
            Ok(accept) => accept,
            // A stream has no media type, so the Accept header does not matter.
            Err(_) if request.info.is_long_running() && request.info.verb != "watch" => Accept::default(),
            Err(error) => {
                // A Status supports every encoding, even those that the requested object lacks. It is never a Table.
                let for_status = Accept::parse(&request.headers, &request.query, SupportedFormats::default());
                let for_status = for_status.ok().filter(|accept| accept.shape == Accept::default().shape);
                request.accept.encoding = for_status.unwrap_or_default().encoding;
                return Err(error);
            }
        };
        let reply =
            apiserver_history::with_request_author(request, request.run_handler(router::handle(api, request))).await?;
        if crd_updates::is_update(&request.info, &reply) {
            Box::pin(crd_updates::wait_for_catalog(api)).await;
        }
        Ok(reply)
    }

    /// Waits for a seat, and checks the memory limit.
    async fn flow_control(&self, request: &mut Request) -> Result<(), ApiError> {
        let (api, objects, timeout) = (&self.api, self.estimate_list_size(request), self.timeout(request));
        let entered = api.flow.classify_and_admit(&request.user, &request.info, objects, timeout, &api.metrics.flows);
        let (classified, seat) = request.exclude_from_latency(entered).await;
        request.classified = classified;
        *request.seat.get_mut() = seat.map_err(|error| self.record_load_shedding(request, error))?;
        api.memory.check(&request.info, &request.query, request.body_bytes()).map_err(|error| {
            api.caches.all().for_each(|cache| cache.enforce_byte_limit());
            self.record_load_shedding(request, error)
        })
    }

    async fn wait_for_caches(&self, request: &Request) -> Result<(), ApiError> {
        let api = &self.api;
        // Until ServiceAccounts and roles are loaded, every request would be denied, and clients would not retry.
        if request.info.is_resource && !api.caches.is_loaded() {
            let loaded = tokio::time::timeout(STARTUP_WAIT, api.caches.wait_loaded()).await;
            loaded.map_err(|_| starting_error(&request.info))?;
        }
        if request.info.is_resource {
            api.caches.check_not_stalled().map_err(|why| ApiError::service_unavailable(why).with_retry_after(1))?;
        }
        Ok(())
    }

    /// Identifies the user and starts the audit record, which also covers failed authentication.
    async fn authenticate_and_audit(
        &self,
        request: &mut Request,
        certificate: ClientCertificate<'_>,
    ) -> Result<(), ApiError> {
        let api = &self.api;
        websocket::move_token_to_header(&mut request.headers)?;
        let user = api.authenticator.request(certificate.certified, &request.headers, &request.info.path).await;
        let user = certificate.check_revocation(api).and(user);
        let receipt = request.begin_audit(api.auditor.as_ref(), user.as_ref().ok());
        api.authenticator.annotate_audit_event(certificate.certified, request);
        let user = user?;
        if user.in_group(user::AUTHENTICATED) {
            request.caller.record_authenticated();
        }
        request.user = user;
        api.authenticator.warn_about_legacy_token(request);
        if !receipt.wait().await {
            return Err(ApiError::internal("failed to store audit event"));
        }
        Ok(())
    }

    /// Waits for recent revocations to reach the caches, then checks a ServiceAccount token or client certificate again.
    async fn catch_up(&self, request: &mut Request, certificate: ClientCertificate<'_>) -> Result<(), ApiError> {
        let api = &self.api;
        if cache_freshness::catch_up(api, request).await? && request.user.in_group("system:serviceaccounts") {
            Box::pin(api.authenticator.request(certificate.certified, &request.headers, &request.info.path)).await?;
        }
        certificate.check_revocation(api)
    }

    async fn impersonate(&self, request: &mut Request) -> Result<(), ApiError> {
        let api = &self.api;
        if let Some((user, constraint)) = impersonation::apply(&api.authorizer, &api.metrics.access, request).await? {
            request.audit(|audit_context| audit_context.record_impersonation(&user, constraint));
            request.user = user;
        }
        Ok(())
    }

    /// Returns the request's timeout. A client can shorten the server's, but not extend it.
    fn timeout(&self, request: &Request) -> Duration {
        let most = self.api.config.flags.request_timeout;
        requested_timeout(request).ok().flatten().map_or(most, |asked| asked.min(most))
    }

    fn supported_formats(&self, info: &RequestInfo) -> SupportedFormats {
        let catalog = self.api.catalog();
        let kind = catalog.find(&info.group, &info.version, &info.resource);
        // A Scale is a built-in kind, even for a custom resource.
        let is_custom = kind.is_some_and(|kind| kind.custom.is_some()) && info.subresource != "scale";
        SupportedFormats { is_custom, is_list: info.verb == "list", is_watch: info.verb == "watch" }
    }

    /// Estimates how many objects a list has to scan.
    fn estimate_list_size(&self, Request { info, query, user, .. }: &Request) -> usize {
        let is_indexed = user.node_name().is_some() && uses_node_index(info);
        if info.verb != "list" || !info.name.is_empty() || is_indexed {
            return 0;
        }
        let catalog = self.api.catalog();
        let kind = catalog.find(&info.group, &info.version, &info.resource);
        let all = kind.and_then(|kind| self.api.cache(kind)).map_or(0, |cache| cache.len());
        let is_paged = ["labelSelector", "fieldSelector"].iter().all(|of| query.non_empty(of).is_none())
            && query.get("resourceVersion") != Some("0");
        let limit = query.get("limit").and_then(|limit| limit.parse().ok()).filter(|limit| is_paged && *limit > 0);
        all.min(limit.unwrap_or(all))
    }
}

/// Refuses a request before the caches have loaded. client-go resumes a watch after 429, but relists after 503.
fn starting_error(info: &RequestInfo) -> ApiError {
    const MESSAGE: &str = "the server is starting";
    if info.verb == "watch" {
        ApiError::too_many_requests(MESSAGE, 1)
    } else {
        ApiError::service_unavailable(MESSAGE).with_retry_after(1)
    }
}

/// Sends the Status of an expired request as plain text, as upstream does. client-go then reports that the server may
/// still be processing the request.
fn plain_text_if_timed_out(result: Result<Reply, ApiError>, deadline: Option<Instant>) -> Result<Reply, ApiError> {
    match result {
        Err(error) if error.code() == 504 && deadline.is_some_and(|deadline| deadline <= Instant::now()) => {
            let content_type = HeaderValue::from_static(apiserver_model::http::reply::TEXT);
            Ok(Reply { content_type, ..Reply::failure(&error) })
        }
        other => other,
    }
}

/// Returns whether a list reads only one node's pods. The cache chooses its index by the first `spec.nodeName` term.
fn uses_node_index(info: &RequestInfo) -> bool {
    let first = info.fields.iter().find(|(field, _)| field == "spec.nodeName");
    info.group.is_empty() && info.resource == "pods" && first.is_some_and(|(_, node)| !node.is_empty())
}

/// Returns the time allowed until the response begins. A proxied backend may stay silent for as long as the client
/// waits, as in a long poll or a profile.
fn response_start_timeout(info: &RequestInfo, default_timeout: Duration) -> Duration {
    if info.subresource == "proxy" { Duration::MAX } else { default_timeout }
}

fn requested_timeout(request: &Request) -> Result<Option<Duration>, ApiError> {
    let Some(text) = request.query.non_empty("timeout").filter(|_| !request.info.is_long_running()) else {
        return Ok(None);
    };
    let nanoseconds = schema::cel::duration::strict(text).ok_or_else(|| {
        ApiError::bad_request(format!("invalid timeout specified in the request URL - time: invalid duration {text:?}"))
    })?;
    Ok((nanoseconds > 0).then(|| Duration::from_nanos(nanoseconds.unsigned_abs())))
}

/// Returns the audit ID that the client sent, or else a new one.
fn audit_id(request: &http::Request<Incoming>) -> HeaderValue {
    const MAX_AUDIT_ID: usize = 64;
    let given = request.headers().get("audit-id").filter(|v| !v.is_empty() && v.len() <= MAX_AUDIT_ID);
    given.cloned().unwrap_or_else(|| {
        // `new_v4` would make a system call each time.
        let id = uuid::Builder::from_random_bytes(rand::random()).into_uuid();
        HeaderValue::from_str(&id.to_string()).expect("a uuid is a valid header value")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_starting_server_does_not_make_watchers_relist() {
        let code = |query| {
            starting_error(&RequestInfo::parse(&http::Method::GET, "/api/v1/pods", &Query::parse(query))).code()
        };
        assert_eq!(["watch=true", ""].map(code), [429, 503]);
    }

    #[test]
    fn only_a_proxy_waits_for_ever() {
        let time = |path: &str| {
            response_start_timeout(&RequestInfo::parse(&http::Method::GET, path, &Query::default()), STARTUP_WAIT)
        };
        assert_eq!(["/api/v1/nodes/n/proxy/x", "/api/v1/nodes/proxy"].map(time), [Duration::MAX, STARTUP_WAIT]);
    }

    #[test]
    fn a_list_that_scans_all_pods_is_not_priced_as_one_nodes() {
        let is_indexed = |selector: &str| {
            let query = Query::parse(&format!("fieldSelector={}", selector.replace('=', "%3D")));
            uses_node_index(&RequestInfo::parse(&http::Method::GET, "/api/v1/pods", &query))
        };
        let selectors = ["spec.nodeName=n", "spec.nodeName!=n", "spec.nodeName=,spec.nodeName=n"];
        assert_eq!(selectors.map(is_indexed), [true, false, false]);
    }

    #[test]
    fn only_the_timeout_of_the_whole_request_is_plain_text() {
        let reply = |deadline| plain_text_if_timed_out(Err(ApiError::timeout("", 0)), Some(deadline));
        assert!(reply(Instant::now() + STARTUP_WAIT).is_err());
        let plain = reply(Instant::now()).expect("a reply");
        assert!(plain.code == 504 && plain.content_type == apiserver_model::http::reply::TEXT);
    }
}
