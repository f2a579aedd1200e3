//! `/dashboard/session` and `/dashboard/oidc`: exchange a bearer token, link token or OIDC response for a session.
//!
//! Sessions are never cookies, because browsers send those to every port of a host.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, ORIGIN};
use http::{HeaderMap, StatusCode};
use serde_json::{Value, json};

use crate::oidc::Oidc;
use crate::response::{self, Failure, Request, Response, Result};
use crate::sessions::{Session, Sessions, User, bearer};
use crate::upstream::{self, Upstream};
use crate::{proxy, websocket};

const MAX_SIGN_IN_BYTES: usize = 16 << 10;

/// Returns the session secret that a request presents, or an empty string.
pub fn session_secret(headers: &HeaderMap) -> &str {
    let bearer = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    // Browsers cannot set headers on WebSockets, and URLs end up in logs.
    bearer.or_else(|| websocket::protocols(headers).find_map(|name| name.strip_prefix("session."))).unwrap_or_default()
}

/// Describes the sign-in mode, and the session if there is one.
pub fn describe_session(upstream: &Upstream, session: Option<&Session>) -> Value {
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
        None => Some(authenticate_token(upstream, token).await?),
        Some(_) if sessions.redeem_link(token, Instant::now()) => None,
        Some(_) => return Err(Failure::new(StatusCode::UNAUTHORIZED, "this link has expired or was already used")),
    };
    let (secret, session) = sessions.create(user, Instant::now());
    Ok(sign_in_response(upstream, &session, secret))
}

fn sign_in_response(upstream: &Upstream, session: &Session, secret: String) -> Response {
    let mut description = describe_session(upstream, Some(session));
    description["session"] = secret.into();
    response::json(&description)
}

/// Returns the page's origin, which has already been checked against the allowed hosts.
fn origin(headers: &HeaderMap) -> Result<String> {
    let origin = headers.get(ORIGIN).and_then(|origin| origin.to_str().ok());
    origin.map(str::to_owned).ok_or_else(|| Failure::bad_request("the Origin header is required"))
}

fn oidc_failure(code: StatusCode, error: &anyhow::Error) -> Failure {
    Failure::new(code, format!("single sign-on failed: {error:#}"))
}

pub async fn start_oidc(oidc: &Oidc, headers: &HeaderMap) -> Result<Response> {
    let attempt = oidc.start_sign_in(&origin(headers)?).await;
    Ok(response::json(&attempt.map_err(|error| oidc_failure(StatusCode::BAD_GATEWAY, &error))?))
}

/// Starts a session that ends when its ID token can no longer be refreshed.
pub async fn finish_oidc(
    oidc: Arc<Oidc>,
    upstream: &Upstream,
    sessions: Arc<Sessions>,
    request: Request,
) -> Result<Response> {
    let origin = origin(request.headers())?;
    let grant = oidc.finish_sign_in(&origin, proxy::read_json(request, MAX_SIGN_IN_BYTES).await?).await;
    let grant = grant.map_err(|error| oidc_failure(StatusCode::UNAUTHORIZED, &error))?;
    let user = authenticate_token(upstream, &grant.identity.token).await.map_err(|failure| match failure.code {
        StatusCode::UNAUTHORIZED => Failure::new(
            failure.code,
            "the API server rejected the ID token; check its OIDC issuer, audience and claims",
        ),
        _ => failure,
    })?;
    let (secret, session) = sessions.create(Some(user), Instant::now());
    let response = sign_in_response(upstream, &session, secret);
    tokio::spawn(async move {
        tokio::select! {
            () = oidc.refresh_until_expired(grant, &session) => sessions.close(&session),
            () = session.ended() => {}
        }
    });
    Ok(response)
}

/// Authenticates a token by using it for a SelfSubjectReview.
async fn authenticate_token(upstream: &Upstream, pasted: &str) -> Result<User> {
    let rejected = || Failure::new(StatusCode::UNAUTHORIZED, "the token is invalid or has expired");
    let token = pasted.trim_start_matches('\u{feff}').trim().trim_start_matches("Bearer ");
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(rejected());
    }
    let authorization = bearer(token).map_err(|_| rejected())?;
    let request = http::Request::post("/apis/authentication.k8s.io/v1/selfsubjectreviews")
        .header(CONTENT_TYPE, "application/json")
        .body(Bytes::from(r#"{"apiVersion":"authentication.k8s.io/v1","kind":"SelfSubjectReview"}"#))?;
    let response = upstream.send(request, Some(&authorization)).await?;
    match response.status() {
        StatusCode::UNAUTHORIZED => return Err(rejected()),
        code if !code.is_success() => return Err(upstream::failure_from_response(response).await),
        _ => {}
    }
    let review = upstream::read_small_json(response).await;
    let name = review["status"]["userInfo"]["username"].as_str().filter(|name| *name != "system:anonymous");
    let name = name.ok_or_else(rejected)?;
    tracing::info!(user = name, "user signed in");
    Ok(User { name: name.to_owned(), authorization: authorization.into() })
}
