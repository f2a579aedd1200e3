//! Ends a stream when its session ends, or its user's credentials or permission are no longer valid.
//!
//! The API server checks a request only when it starts, so the dashboard repeats the check while a stream is open.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, MaybeDone, maybe_done};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use hyper::body::{Body, Frame, SizeHint};
use serde_json::json;
use tower::BoxError;

use crate::api_path::ApiPath;
use crate::response::Response;
use crate::sessions::Session;
use crate::upstream::{self, Upstream};

const TERMINAL_INTERVAL: Duration = Duration::from_secs(5);
/// Watches and logs are checked less often, because a page has many and each check is audited.
pub const STREAM_INTERVAL: Duration = Duration::from_secs(30);
const REVIEW_TIMEOUT: Duration = Duration::from_secs(10);
/// A stream ends after this many checks in a row got no answer.
const MAX_FAILED_REVIEWS: u32 = 3;

/// One user's access to one stream.
#[derive(Clone)]
pub struct StreamAccess {
    pub upstream: Arc<Upstream>,
    pub session: Arc<Session>,
    pub path: ApiPath,
}

impl StreamAccess {
    /// Completes when the session ends or access is revoked, so that the stream must be closed.
    pub async fn revoked(self) {
        let reason = tokio::select! {
            () = self.session.ended() => return,
            reason = self.review_until_denied() => reason,
        };
        tracing::info!(user = self.session.user_name(), path = self.path.uri.path(), reason, "closing a stream");
    }

    async fn review_until_denied(&self) -> &'static str {
        let mut failures = 0;
        while failures < MAX_FAILED_REVIEWS {
            tokio::time::sleep(if self.path.is_terminal { TERMINAL_INTERVAL } else { STREAM_INTERVAL }).await;
            match tokio::time::timeout(REVIEW_TIMEOUT, Box::pin(self.is_allowed())).await {
                Ok(Some(true)) => failures = 0,
                Ok(Some(false)) => return "the credentials or the permission expired or were revoked",
                Ok(None) | Err(_) => failures += 1,
            }
        }
        "the API server does not answer access reviews"
    }

    /// Sends a SelfSubjectAccessReview. Returns `None` if there is no answer.
    pub async fn is_allowed(&self) -> Option<bool> {
        let spec = self.path.review_spec();
        let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": spec});
        let request = http::Request::post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews")
            .header(CONTENT_TYPE, "application/json")
            .body(Bytes::from(review.to_string()))
            .ok()?;
        let response = self.upstream.send(request, self.session.authorization().as_ref()).await.ok()?;
        match response.status() {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Some(false),
            _ => upstream::read_small_json(response).await["status"]["allowed"].as_bool(),
        }
    }
}

/// A response body that fails when access is revoked.
pub struct GuardedBody {
    body: kube::client::Body,
    revoked: Option<MaybeDone<BoxFuture<'static, ()>>>,
}

/// Applies the [`StreamAccess`] in the response's extensions, if there is one, to its body.
pub fn guard_response_body(mut response: Response) -> http::Response<GuardedBody> {
    let revoked = response.extensions_mut().remove::<StreamAccess>().map(|access| maybe_done(access.revoked().boxed()));
    response.map(|body| GuardedBody { body, revoked })
}

impl Body for GuardedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.revoked.as_mut().is_some_and(|revoked| revoked.poll_unpin(cx).is_ready()) {
            return Poll::Ready(Some(Err("access to the stream has ended".into())));
        }
        Pin::new(&mut self.body).poll_frame(cx).map_err(BoxError::from)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
