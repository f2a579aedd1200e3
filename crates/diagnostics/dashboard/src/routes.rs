//! Checks each request and dispatches it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use daemon::health::Health;
use http::header::UPGRADE;
use http::{Method, StatusCode};
use tokio::sync::Semaphore;

use crate::access::StreamAccess;
use crate::api_path::{self, ApiPath};
use crate::assets::{Asset, Assets};
use crate::flags::Flags;
use crate::forward::Forwards;
use crate::metrics::Metrics;
use crate::oidc::Oidc;
use crate::origin::OriginPolicy;
use crate::response::{self, Failure, Request, Response, Result};
use crate::sessions::{Session, Sessions};
use crate::upstream::Upstream;
use crate::websocket::WebSockets;
use crate::{proxy, sign_in, why};

/// Each diagnosis holds a few MiB of objects. Further requests wait.
const MAX_DIAGNOSES: usize = 2;
/// A scan can hold a summary of the whole cluster. It has its own limit, so that it does not delay diagnoses.
const MAX_SCANS: usize = 2;
const ASSETS_PREFIX: &str = "/assets/";

#[derive(Clone, Copy, Debug)]
enum Route {
    Api,
    Asset,
    Forwards,
    Health,
    Oidc,
    Page,
    Scan,
    Session,
    Stream,
    Unknown,
    Why,
}

impl Route {
    fn of(path: &str) -> Self {
        match path {
            "/dashboard/forwards" => Self::Forwards,
            "/dashboard/oidc" => Self::Oidc,
            "/dashboard/scan" => Self::Scan,
            "/dashboard/session" => Self::Session,
            "/dashboard/stream" => Self::Stream,
            "/dashboard/why" => Self::Why,
            "/healthz" | "/livez" | "/readyz" => Self::Health,
            _ if api_path::is_api(path) => Self::Api,
            _ if path.starts_with(ASSETS_PREFIX) => Self::Asset,
            _ if path.starts_with("/dashboard/") || path == "/metrics" => Self::Unknown,
            _ => Self::Page,
        }
    }
}

pub struct Dashboard {
    pub sessions: Arc<Sessions>,
    assets: Assets,
    diagnoses: Semaphore,
    scans: Semaphore,
    forwards: Forwards,
    oidc: Option<Arc<Oidc>>,
    health: Health,
    metrics: Metrics,
    origins: OriginPolicy,
    upstream: Arc<Upstream>,
    websockets: WebSockets,
}

impl Dashboard {
    pub async fn new(flags: &Flags, embedded: &'static [Asset], health: Health) -> anyhow::Result<Self> {
        let assets = Assets::new(embedded, flags.assets_dir.clone())?;
        let upstream = Arc::new(Upstream::new(flags).await?);
        let metrics = health.metrics().register(Metrics::new);
        Ok(Self {
            sessions: Arc::default(),
            diagnoses: Semaphore::new(MAX_DIAGNOSES),
            scans: Semaphore::new(MAX_SCANS),
            forwards: Forwards::new(upstream.clone(), flags.address().ip()),
            oidc: Oidc::new(&flags.oidc)?.map(Arc::new),
            origins: OriginPolicy {
                has_tls: flags.tls_cert_file.is_some(),
                allowed_hosts: flags.allowed_hosts.clone(),
            },
            websockets: WebSockets::new(upstream.clone(), metrics.websockets.clone()),
            assets,
            health,
            metrics,
            upstream,
        })
    }

    pub async fn handle(&self, request: Request, local_ip: IpAddr) -> Response {
        let route = Route::of(request.uri().path());
        let mut response = match daemon::framing::reject_ambiguous_framing(&request) {
            Some(refusal) => refusal.map(Into::into),
            None => self.dispatch(route, request, local_ip).await.unwrap_or_else(Failure::into_response),
        };
        response::add_security_headers(response.headers_mut());
        self.metrics.count(&format!("{route:?}").to_lowercase(), response.status());
        response
    }

    async fn dispatch(&self, route: Route, request: Request, local_ip: IpAddr) -> Result<Response> {
        self.origins.check(request.headers(), local_ip)?;
        let session = self.sessions.find(sign_in::session_secret(request.headers()), Instant::now());
        let session = session.ok_or_else(|| Failure::new(StatusCode::UNAUTHORIZED, "not signed in"));
        let not_found = || Failure::new(StatusCode::NOT_FOUND, "path not found");
        let uri = request.uri().clone();
        match (route, request.method().clone()) {
            (Route::Api, Method::GET | Method::HEAD | Method::POST | Method::PUT | Method::PATCH | Method::DELETE) => {
                self.proxy_api_request(session?, request).await
            }
            (Route::Stream, Method::GET) => self.websockets.stream(session?, request),
            (Route::Why, Method::GET) => {
                let session = session?;
                let _permit = self.diagnoses.acquire().await;
                why::diagnose(&self.upstream, &session, &uri).await
            }
            (Route::Scan, Method::GET) => {
                let session = session?;
                let _permit = self.scans.acquire().await;
                why::scan(&self.upstream, &session, &uri).await
            }
            (Route::Forwards, Method::GET | Method::POST | Method::DELETE) => {
                self.forwards.handle(session?, request).await
            }
            (Route::Oidc, Method::POST) => {
                sign_in::start_oidc(self.oidc.as_deref().ok_or_else(not_found)?, request.headers()).await
            }
            (Route::Oidc, Method::PUT) => {
                let oidc = self.oidc.clone().ok_or_else(not_found)?;
                Box::pin(sign_in::finish_oidc(oidc, &self.upstream, self.sessions.clone(), request)).await
            }
            (Route::Session, Method::GET) => Ok(self.session_response(session.as_deref().ok())),
            (Route::Session, Method::POST) => sign_in::sign_in(&self.upstream, &self.sessions, request).await,
            (Route::Session, Method::DELETE) => {
                if let Ok(session) = session {
                    self.sessions.close(&session);
                }
                Ok(self.session_response(None))
            }
            (Route::Page, Method::GET | Method::HEAD) => self.assets.page(),
            (Route::Asset, Method::GET | Method::HEAD) => self.assets.file(&uri.path()[ASSETS_PREFIX.len()..]),
            (Route::Health, Method::GET | Method::HEAD) => {
                let answer = self.health.respond(uri.path(), uri.query().unwrap_or_default());
                answer.map(|(code, kind, body)| response::new(code, kind, body.into())).ok_or_else(not_found)
            }
            (Route::Unknown, _) => Err(not_found()),
            (_, method) => Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, format!("{method} is not allowed here"))),
        }
    }

    fn session_response(&self, session: Option<&Session>) -> Response {
        let mut description = sign_in::describe_session(&self.upstream, session);
        description["oidc"] = self.oidc.is_some().into();
        response::json(&description)
    }

    async fn proxy_api_request(&self, session: Arc<Session>, request: Request) -> Result<Response> {
        let path = ApiPath::parse(&request.uri().to_string())?;
        if path.is_terminal {
            self.websockets.terminal(session, path, request).await
        } else if request.headers().contains_key(UPGRADE) {
            Err(Failure::bad_request("only exec and attach can be upgraded; use /dashboard/stream"))
        } else {
            let is_read = request.method() == Method::GET;
            let mut response = proxy::forward(&self.upstream, &session, path.clone(), request).await?;
            if is_read {
                response.extensions_mut().insert(StreamAccess { upstream: self.upstream.clone(), session, path });
            }
            Ok(response)
        }
    }
}
