//! `/dashboard/session`: exchanges a bearer token or a link token for a session.
//!
//! Sessions are never cookies, because browsers send those to every port of a host.

use std::time::Instant;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, StatusCode};
use serde_json::{Value, json};

use crate::response::{self, Failure, Request, Response, Result};
use crate::sessions::{Session, Sessions, User};
use crate::upstream::{self, Upstream};
use crate::{proxy, websocket};

const MAX_SIGN_IN_BYTES: usize = 16 << 10;

/// Returns the session secret that a request presents, or an empty string.
pub fn secret(headers: &HeaderMap) -> &str {
    let bearer = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    // Browsers cannot set headers on WebSockets, and URLs end up in logs.
    bearer.or_else(|| websocket::protocols(headers).find_map(|name| name.strip_prefix("session."))).unwrap_or_default()
}

/// Describes the sign-in mode, and the session if there is one.
pub fn describe(upstream: &Upstream, session: Option<&Session>) -> Value {
    let mode = if upstream.context().is_some() { "local" } else { "token" };
    let Some(session) = session else { return json!({"mode": mode, "authenticated": false}) };
    let account = session.user_name().strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
    let namespace = account.map_or(upstream.namespace.as_str(), |(namespace, _)| namespace);
    json!({"mode": mode, "authenticated": true, "context": upstream.context().unwrap_or_default(), "namespace": namespace})
}

pub async fn sign_in(upstream: &Upstream, sessions: &Sessions, request: Request) -> Result<Response> {
    let body = proxy::read_body(request.into_body(), MAX_SIGN_IN_BYTES).await?;
    let body: Value = serde_json::from_slice(&body).unwrap_or_default();
    let token = body["token"].as_str().ok_or_else(|| Failure::bad_request("expected a JSON object with a token"))?;
    let user = match upstream.context() {
        None => Some(review(upstream, token).await?),
        Some(_) if sessions.redeem_link(token, Instant::now()) => None,
        Some(_) => return Err(Failure::new(StatusCode::UNAUTHORIZED, "this link has expired or was already used")),
    };
    let (secret, session) = sessions.create(user, Instant::now());
    let mut description = describe(upstream, Some(&session));
    description["session"] = secret.into();
    Ok(response::json(&description))
}

/// Authenticates a token by using it for a SelfSubjectReview.
async fn review(upstream: &Upstream, pasted: &str) -> Result<User> {
    let rejected = || Failure::new(StatusCode::UNAUTHORIZED, "the token is invalid or has expired");
    let token = pasted.trim_start_matches('\u{feff}').trim().trim_start_matches("Bearer ");
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(rejected());
    }
    let mut authorization = HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| rejected())?;
    authorization.set_sensitive(true);
    let request = http::Request::post("/apis/authentication.k8s.io/v1/selfsubjectreviews")
        .header(CONTENT_TYPE, "application/json")
        .body(Bytes::from(r#"{"apiVersion":"authentication.k8s.io/v1","kind":"SelfSubjectReview"}"#))?;
    let response = upstream.send(request, Some(&authorization)).await?;
    match response.status() {
        StatusCode::UNAUTHORIZED => return Err(rejected()),
        code if !code.is_success() => return Err(upstream::failure(response).await),
        _ => {}
    }
    let review = upstream::small_json(response).await;
    let name = review["status"]["userInfo"]["username"].as_str().filter(|name| *name != "system:anonymous");
    let name = name.ok_or_else(rejected)?;
    tracing::info!(user = name, "user signed in");
    Ok(User { name: name.to_owned(), authorization })
}
