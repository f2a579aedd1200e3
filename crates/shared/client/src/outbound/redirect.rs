//! Decides which redirects are followed, and when a request loses its credentials.

use http::Request;
use http_body_util::Full;
use hyper::body::Bytes;
use tower::BoxError;
use tower_http::follow_redirect::policy::{Action, Attempt, Policy};

use super::url::{is_https, origin, redacted};

const MAX_REDIRECTS: usize = 10;

/// Marks a request that was redirected to another scheme, host or port, even if it came back afterwards.
#[derive(Clone)]
pub(super) struct CrossOriginRedirect;

#[derive(Clone)]
pub(super) struct Redirects {
    has_secret_body: bool,
    count: usize,
    left_origin: bool,
}

impl Redirects {
    pub fn new(has_secret_body: bool) -> Self {
        Self { has_secret_body, count: 0, left_origin: false }
    }
}

impl Policy<Full<Bytes>, BoxError> for Redirects {
    fn redirect(&mut self, attempt: &Attempt<'_>) -> Result<Action, BoxError> {
        let (from, to) = (attempt.previous(), attempt.location());
        self.count += 1;
        self.left_origin |= origin(from) != origin(to);
        let reason = if self.count >= MAX_REDIRECTS {
            format!("stopped after {MAX_REDIRECTS} redirects")
        } else if is_https(from) && !is_https(to) {
            "refusing to leave HTTPS".to_owned()
        } else if self.left_origin && self.has_secret_body {
            "refusing to send a token to another host".to_owned()
        } else {
            return Ok(Action::Follow);
        };
        Err(format!("{reason} ({} to {})", attempt.status(), redacted(to)).into())
    }

    fn on_request(&mut self, request: &mut Request<Full<Bytes>>) {
        if self.left_origin {
            request.headers_mut().remove(http::header::AUTHORIZATION);
            request.extensions_mut().insert(CrossOriginRedirect);
        }
    }

    fn clone_body(&self, body: &Full<Bytes>) -> Option<Full<Bytes>> {
        Some(body.clone())
    }
}
