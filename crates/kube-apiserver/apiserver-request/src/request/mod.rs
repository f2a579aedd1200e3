//! A request in flight: its user, its attributes and the response format that it accepts.

pub mod conversions;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use api::ApiError;
use apiserver_model::blocking;
use apiserver_model::http::accept::Accept;
use apiserver_model::http::body;
use apiserver_model::http::info::RequestInfo;
use apiserver_model::http::query::Query;
use apiserver_model::metrics::GaugeGuard;
use apiserver_model::user::User;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Uri};
use hyper::body::{Body as _, Incoming};
use hyper::upgrade::OnUpgrade;
use jiff::Timestamp;
use parking_lot::Mutex;

use self::conversions::Conversions;
use crate::audit::context::RequestHead;
use crate::audit::{AuditContext, Auditor, DeliveryReceipt};
use crate::connections::ClientConnection;
use crate::flow_control::{Classification, Seat};

/// The most warnings in a response, because clients limit the size of headers.
const MAX_WARNINGS: usize = 64;
/// If all warnings together are longer, each is cut to `TRUNCATED_WARNING_CHARS` and the rest are dropped, as in
/// upstream.
const MAX_TOTAL_WARNING_CHARS: usize = 4096;
const TRUNCATED_WARNING_CHARS: usize = 256;
/// A larger object may take seconds to validate or to merge.
const LARGE_OBJECT_BYTES: usize = 64 << 10;
/// How long a request keeps its seat while it waits for admission webhooks.
const SLOW_WEBHOOK_THRESHOLD: Duration = Duration::from_millis(500);

pub struct Request {
    pub caller: Arc<ClientConnection>,
    pub method: Method,
    pub uri: Uri,
    pub headers: HeaderMap,
    pub info: RequestInfo,
    pub query: Query,
    pub accept: Accept,
    pub user: User,
    pub now: Timestamp,
    /// The time by which the response must begin, once it is known.
    pub deadline: Option<Instant>,
    /// The store's revision, if it has been read since the request began.
    pub latest: Option<u64>,
    pub audit_id: HeaderValue,
    /// The request's FlowSchema and priority level.
    pub classified: Option<Classification>,
    /// The flow control seat. A handler that continues after the response has begun takes it.
    pub seat: Mutex<Option<Seat>>,
    /// The permit that the request holds after it has released its seat to wait for a slow webhook.
    parked: Mutex<Option<tokio::sync::OwnedSemaphorePermit>>,
    pub conversions: Conversions,
    /// Counts a long-running request. A handler that continues after the response has begun keeps a clone.
    pub long_running: Option<Arc<GaugeGuard>>,
    /// The time spent waiting for a seat and for admission webhooks.
    waited: Mutex<Duration>,
    audit_context: Mutex<Option<Box<AuditContext>>>,
    is_heavy: AtomicBool,
    body: Mutex<Option<Incoming>>,
    upgrade: Mutex<Option<OnUpgrade>>,
    warnings: Mutex<Vec<String>>,
}

impl Request {
    pub fn new(
        request: http::Request<Incoming>,
        caller: Arc<ClientConnection>,
        info: RequestInfo,
        query: Query,
        audit_id: HeaderValue,
    ) -> Self {
        let (mut parts, body) = request.into_parts();
        let upgrade = parts.extensions.remove::<OnUpgrade>();
        Self {
            caller,
            deadline: None,
            latest: None,
            audit_context: Mutex::default(),
            is_heavy: false.into(),
            method: parts.method,
            uri: parts.uri,
            headers: parts.headers,
            info,
            query,
            accept: Accept::default(),
            user: User::anonymous(),
            now: Timestamp::now(),
            audit_id,
            classified: None,
            seat: Mutex::default(),
            parked: Mutex::default(),
            conversions: Conversions::default(),
            long_running: None,
            waited: Mutex::default(),
            body: Mutex::new(Some(body)),
            upgrade: Mutex::new(upgrade),
            warnings: Mutex::default(),
        }
    }

    /// Reads the whole body. A second call returns an empty one.
    pub async fn read_body(&self) -> Result<Bytes, ApiError> {
        let body = self.read_unaudited().await?;
        self.audit(|audit_context| audit_context.record_raw_body(body::media_type(&self.headers), &body));
        Ok(body)
    }

    /// Like [`Self::read_body`], for a caller that records the decoded object in the audit event itself.
    pub async fn read_unaudited(&self) -> Result<Bytes, ApiError> {
        let Some(incoming) = self.take_body() else { return Ok(Bytes::new()) };
        let body = body::read(incoming).await?;
        self.report_work_size(body.len()).await;
        Ok(body)
    }

    /// Starts auditing the request, unless the policy excludes it. `user` is `None` if authentication failed.
    pub fn begin_audit(&self, auditor: Option<&Arc<Auditor>>, user: Option<&User>) -> DeliveryReceipt {
        let head = || RequestHead {
            info: &self.info,
            uri: &self.uri,
            audit_id: &self.audit_id,
            peer: self.caller.address,
            forwarded_for: self.header("x-forwarded-for"),
            real_ip: self.header("x-real-ip"),
            user_agent: self.header("user-agent"),
            now: self.now,
        };
        let (audit_context, receipt) = auditor.and_then(|auditor| AuditContext::open(auditor, &head(), user)).unzip();
        *self.audit_context.lock() = audit_context.map(Box::new);
        receipt.unwrap_or_default()
    }

    /// Does nothing for a request that is not audited.
    pub fn audit(&self, note: impl FnOnce(&mut AuditContext)) {
        if let Some(audit_context) = self.audit_context.lock().as_mut() {
            note(audit_context);
        }
    }

    pub fn is_audited(&self) -> bool {
        self.audit_context.lock().is_some()
    }

    pub fn take_audit_context(&self) -> Option<Box<AuditContext>> {
        self.audit_context.lock().take()
    }

    /// Reports that `bytes` are about to be processed. A large amount marks the request as heavy.
    pub async fn report_work_size(&self, bytes: usize) {
        if bytes > LARGE_OBJECT_BYTES && !self.is_heavy.swap(true, Ordering::Relaxed) {
            tokio::task::yield_now().await;
        }
    }

    /// Runs the request's handler. Once the request is marked as heavy, it runs off the async workers.
    pub async fn run_handler<T>(&self, handler: impl Future<Output = T>) -> T {
        let mut handler = std::pin::pin!(handler);
        std::future::poll_fn(|cx| {
            let mut poll = || handler.as_mut().poll(cx);
            if self.is_heavy.load(Ordering::Relaxed) { blocking::run_blocking(poll) } else { poll() }
        })
        .await
    }

    /// Awaits `others`, and excludes the time from the latency for which the server is responsible.
    pub async fn exclude_from_latency<T>(&self, others: impl Future<Output = T>) -> T {
        let start = Instant::now();
        let outcome = others.await;
        *self.waited.lock() += start.elapsed();
        outcome
    }

    /// Awaits admission webhooks, excluding their latency. If they are slow, a small request releases its seat, so a
    /// webhook that hangs does not stall the requests it does not match.
    pub async fn wait_for_webhooks<T>(&self, calls: impl Future<Output = T>) -> T {
        let mut calls = std::pin::pin!(self.exclude_from_latency(calls));
        if let Ok(outcome) = tokio::time::timeout(SLOW_WEBHOOK_THRESHOLD, &mut calls).await {
            return outcome;
        }
        self.release_seat_for_webhook();
        calls.await
    }

    fn release_seat_for_webhook(&self) {
        let mut seat = self.seat.lock();
        if !self.is_heavy.load(Ordering::Relaxed)
            && let Some(permit) = seat.as_ref().and_then(Seat::try_reserve_webhook_wait)
        {
            (*seat, *self.parked.lock()) = (None, Some(permit));
        }
    }

    pub fn time_waited(&self) -> Duration {
        *self.waited.lock()
    }

    /// Returns the length of the body, if the client has declared it.
    pub fn body_bytes(&self) -> Option<u64> {
        self.body.lock().as_ref().map_or(Some(0), |body| body.size_hint().exact())
    }

    pub fn take_body(&self) -> Option<Incoming> {
        self.body.lock().take()
    }

    pub fn take_upgrade(&self) -> Option<OnUpgrade> {
        self.upgrade.lock().take()
    }

    pub fn warn(&self, text: impl Into<String>) {
        let (mut warnings, text) = (self.warnings.lock(), text.into());
        if !text.is_empty() && warnings.len() < MAX_WARNINGS && !warnings.contains(&text) {
            warnings.push(text);
        }
    }

    pub fn warnings(&self) -> Vec<String> {
        let warnings = self.warnings.lock();
        let long = warnings.iter().flat_map(|text| text.chars()).nth(MAX_TOTAL_WARNING_CHARS).is_some();
        let length = if long { TRUNCATED_WARNING_CHARS } else { MAX_TOTAL_WARNING_CHARS };
        let mut written = 0;
        let fits = |text: &String| {
            let before = written;
            written += text.chars().count();
            before < MAX_TOTAL_WARNING_CHARS
        };
        warnings.iter().map(|text| text.chars().take(length).collect()).take_while(fits).collect()
    }

    /// Returns the host name that the client used for this server.
    pub fn host(&self) -> &str {
        self.uri.authority().map_or_else(|| self.header("host"), |authority| authority.as_str())
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default()
    }
}

/// The user, time and dry-run mode of a write.
#[derive(Clone, Copy)]
pub struct Writer<'a> {
    pub user: &'a User,
    pub now: Timestamp,
    pub dry_run: bool,
    /// Receives warnings. `None` for the server's own writes.
    pub request: Option<&'a Request>,
}

impl<'a> Writer<'a> {
    pub fn of(request: &'a Request, dry_run: bool) -> Self {
        Self { user: &request.user, now: request.now, dry_run, request: Some(request) }
    }

    /// A write that the server makes itself.
    pub fn loopback() -> Self {
        static USER: LazyLock<User> = LazyLock::new(User::loopback);
        Self { user: &USER, now: Timestamp::now(), dry_run: false, request: None }
    }

    pub fn warn(&self, text: String) {
        if let Some(request) = self.request {
            request.warn(text);
        }
    }
}
