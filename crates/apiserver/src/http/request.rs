//! One request on its way through the server: who asks, for what, how the answer should look.

use std::net::IpAddr;

use api::ApiError;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Uri};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use jiff::Timestamp;
use parking_lot::Mutex;

use super::accept::Accept;
use super::body;
use super::info::RequestInfo;
use super::query::Query;
use crate::authn::User;
use crate::flow::{Classified, Seat};
use crate::rest::conversions::Conversions;

/// More warnings than this are not sent: header space is bounded at the other end.
const MAX_WARNINGS: usize = 64;
/// Once all of them together are longer than the first, each is cut to the second; in characters, as upstream has it.
const LONG_WARNINGS: usize = 4096;
const CUT_WARNING: usize = 256;

pub struct Request {
    pub from: IpAddr,
    pub method: Method,
    pub uri: Uri,
    pub headers: HeaderMap,
    pub info: RequestInfo,
    pub query: Query,
    pub accept: Accept,
    pub user: User,
    pub now: Timestamp,
    pub audit_id: HeaderValue,
    /// What flow control takes it for.
    pub classified: Option<Classified>,
    pub seat: Option<Seat>,
    pub conversions: Conversions,
    body: Mutex<Option<Incoming>>,
    upgrade: Mutex<Option<OnUpgrade>>,
    warnings: Mutex<Vec<String>>,
}

impl Request {
    pub fn new(
        request: http::Request<Incoming>,
        from: IpAddr,
        info: RequestInfo,
        query: Query,
        audit_id: HeaderValue,
    ) -> Self {
        let (mut parts, body) = request.into_parts();
        let upgrade = parts.extensions.remove::<OnUpgrade>();
        Self {
            from,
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
            seat: None,
            conversions: Conversions::default(),
            body: Mutex::new(Some(body)),
            upgrade: Mutex::new(upgrade),
            warnings: Mutex::default(),
        }
    }

    /// The whole body; a second reader finds it empty.
    pub async fn read_body(&self) -> Result<Bytes, ApiError> {
        let Some(incoming) = self.take_body() else { return Ok(Bytes::new()) };
        body::read(incoming).await
    }

    pub fn take_body(&self) -> Option<Incoming> {
        self.body.lock().take()
    }

    pub fn take_upgrade(&self) -> Option<OnUpgrade> {
        self.upgrade.lock().take()
    }

    pub fn warn(&self, text: impl Into<String>) {
        let (mut warnings, text) = (self.warnings.lock(), text.into());
        if warnings.len() < MAX_WARNINGS && !warnings.contains(&text) {
            warnings.push(text);
        }
    }

    pub fn warnings(&self) -> Vec<String> {
        let warnings = self.warnings.lock();
        let long = warnings.iter().flat_map(|text| text.chars()).nth(LONG_WARNINGS).is_some();
        let length = if long { CUT_WARNING } else { LONG_WARNINGS };
        warnings.iter().map(|text| text.chars().take(length).collect()).collect()
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default()
    }
}
