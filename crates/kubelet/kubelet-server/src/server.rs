//! The node's HTTPS API: every request is authenticated, then authorized by the API server.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::CommandFactory as _;
use daemon::CancellationToken;
use daemon::connection_limit::ConnectionLimiter;
use daemon::health::Health;
use daemon::idle::IdleTimer;
use daemon::tls::trust::{ClientTrust, PeerCertificates};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use kubelet_config::flags::Flags;
use kubelet_pods::manager::Pods;
use local_volumes::backups::STORE_ROUTE;
use local_volumes::moves;
use nix::sys::socket::{setsockopt, sockopt};
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use traces::{CallerTrust, Provider, Span};

use crate::auth::{Attributes, Authenticator, ClientCertificate};
use crate::body::{self, Body, flatten, not_found, text};
use crate::preauth::PreauthBudget;
use crate::request::Query;
use crate::stats::StatsDeps;
use crate::{checkpoint, log_query, logs, metrics, node_logs, pods, stored_backups, streams, tls, volume_operations};

/// The limit on connections without an authorized request. The others have no shared limit, because one tenant could
/// exhaust it by following logs through the API server.
const MAX_PREAUTH_CONNECTIONS: usize = 512;
/// The maximum size of a request head. It has to hold a token and the URL, which includes the command of an `exec`.
const MAX_HEAD: usize = 96 << 10;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const KEEP_ALIVE_SECONDS: u32 = 15;

pub struct Server {
    deps: Arc<dyn StatsDeps>,
    pods: Arc<Pods>,
    health: Health,
    /// Kept apart from `health`, which the unauthenticated healthz port also serves.
    z_pages: Health,
    authenticator: Authenticator,
    tracing: Option<Provider>,
    preauth: PreauthBudget,
}

impl Server {
    /// With `tracing`, the server records a span for each authorized request, continuing the caller's trace.
    pub fn new(
        deps: Arc<dyn StatsDeps>,
        pods: Arc<Pods>,
        health: Health,
        authenticator: Authenticator,
        tracing: Option<Provider>,
    ) -> Server {
        let z_pages = Health::new();
        daemon::z_pages::register(&z_pages, "kubelet", Flags::command);
        Server { deps, pods, health, z_pages, authenticator, tracing, preauth: PreauthBudget::new() }
    }

    pub async fn run(self, listener: TcpListener, tls: tls::Tls) {
        let server = Arc::new(self);
        let acceptor = TlsAcceptor::from(tls.config);
        let mut preauth_connections = ConnectionLimiter::new(MAX_PREAUTH_CONNECTIONS);
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                // The likely cause is a lack of file descriptors, so other connections get time to close.
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            };
            let authorized = CancellationToken::new();
            let mut served =
                Box::pin(server.clone().serve(stream, acceptor.clone(), tls.clients.clone(), authorized.clone()));
            preauth_connections.spawn(peer.ip(), async move {
                if authorized.run_until_cancelled(&mut served).await.is_none() {
                    tokio::spawn(served);
                }
            });
        }
    }

    async fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        acceptor: TlsAcceptor,
        clients: Option<Arc<ClientTrust>>,
        authorized: CancellationToken,
    ) {
        let _ = stream.set_nodelay(true);
        let _ = keep_alive(&stream);
        let trusted = authorized.child_token();
        let (reader, writer) = stream.into_split();
        let stream = tokio::io::join(self.preauth.limit(reader, trusted.clone()), writer);
        let Ok(Ok(stream)) = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await else { return };
        let peer = clients.map(|trust| Arc::new(PeerCertificates::new(trust, stream.get_ref().1.peer_certificates())));
        if peer.as_ref().is_some_and(|peer| peer.certificate().is_some() && peer.is_trusted()) {
            trusted.cancel();
        }
        let service = service_fn(move |request| {
            let (server, peer, authorized) = (self.clone(), peer.clone(), authorized.clone());
            async move { Ok::<_, std::convert::Infallible>(server.handle(request, peer.as_deref(), &authorized).await) }
        });
        // HTTP/1.1 only, because exec, attach and port-forward need connection upgrades.
        let connection = hyper::server::conn::http1::Builder::new()
            .timer(IdleTimer::new(move || trusted.is_cancelled()))
            .header_read_timeout(HANDSHAKE_TIMEOUT)
            .max_buf_size(MAX_HEAD)
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades();
        if let Err(error) = connection.await {
            tracing::debug!(%error, "kubelet API connection closed with an error");
        }
    }

    async fn handle(
        &self,
        request: Request<Incoming>,
        peer: Option<&PeerCertificates>,
        authorized: &CancellationToken,
    ) -> Response<Body> {
        if let Some(refusal) = daemon::framing::reject_ambiguous_framing(&request) {
            return refusal.map(body::full);
        }
        let identity = match self.authenticator.authenticate(ClientCertificate::of(peer), request.headers()).await {
            Ok(identity) => identity,
            Err(response) => return response,
        };
        let attributes = Attributes::of(request.method(), request.uri().path());
        if let Err(response) = self.authenticator.authorize(&identity, &attributes).await {
            return response;
        }
        authorized.cancel();
        let span = self.tracing.as_ref().map(|provider| span(provider, &request)).unwrap_or_default();
        let response = span.run(Box::pin(self.route(request))).await;
        span.set_number("http.response.status_code", response.status().as_u16().into());
        response
    }

    async fn route(&self, request: Request<Incoming>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
        let read = matches!(*request.method(), Method::GET | Method::HEAD);
        let config = &self.deps.settings().config;
        match parts.as_slice() {
            ["run" | "exec" | "attach" | "portForward" | "containerLogs" | "logs" | "configz" | "runningpods", ..]
            | ["checkpoint" | "flagz" | "statusz" | moves::ROUTE | STORE_ROUTE, ..]
                if !config.enable_debugging_handlers =>
            {
                text(StatusCode::METHOD_NOT_ALLOWED, "Debug endpoints are disabled.\n")
            }
            ["logs", ..] if !config.enable_system_log_handler => {
                text(StatusCode::METHOD_NOT_ALLOWED, "logs endpoint is disabled.\n")
            }
            ["pods"] if read => pods::list(&self.pods),
            ["runningpods"] if read => Box::pin(pods::list_running_pods(self.deps.cri())).await,
            ["configz"] if read => {
                let mut shown = json!(config);
                if let Some(policy) = self.deps.cgroups().memory_qos() {
                    kubelet_config::memory_qos::encode_into(policy, &mut shown);
                }
                body::json(&json!({"kubeletconfig": shown}))
            }
            ["checkpoint", namespace, pod, container] if *request.method() == Method::POST => {
                let (query, target) = (Query::of(request.uri()), [*namespace, *pod, *container]);
                Box::pin(checkpoint::serve(self.deps.settings(), self.deps.cri(), &self.pods, target, &query)).await
            }
            ["checkpoint", _, _, _] => text(StatusCode::METHOD_NOT_ALLOWED, "405: Method Not Allowed"),
            ["logs", ..] if read && config.enable_system_log_query => {
                Box::pin(log_query::serve(Path::new(node_logs::ROOT), &path, &Query::of(request.uri()))).await
            }
            ["logs", ..] if read => node_logs::serve(Path::new(node_logs::ROOT), &path),
            ["containerLogs", namespace, pod, container] if read => {
                flatten(logs::serve(self.deps.settings(), &self.pods, &request, [namespace, pod, container]).await)
            }
            [moves::ROUTE] if read => match kubelet_volumes::list_deleted_volumes(self.deps.settings()).await {
                Ok(records) => body::json(&records),
                Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, error),
            },
            [moves::ROUTE, name, operation] => {
                let client = self.authenticator.client();
                Box::pin(volume_operations::serve(&*self.deps, &self.pods, client, request, name, operation)).await
            }
            [STORE_ROUTE, operation] => Box::pin(stored_backups::serve(self.deps.settings(), request, operation)).await,
            ["exec" | "attach", ..] => {
                flatten(streams::exec_or_attach(self.deps.cri(), &self.pods, request, &parts).await)
            }
            ["portForward", ..] => flatten(streams::port_forward(self.deps.cri(), &self.pods, request, &parts).await),
            ["run", ..] if *request.method() == Method::POST => {
                flatten(streams::run(self.deps.cri(), &self.pods, &request, &parts).await)
            }
            ["stats", name @ "summary"] | ["metrics", name @ ("resource" | "cadvisor")] if read => {
                let query = request.uri().query().unwrap_or_default();
                Box::pin(metrics::serve_usage(request.headers(), &self.deps, &self.pods, name, query)).await
            }
            ["metrics"] if read => {
                Box::pin(metrics::kubelet_metrics(request.headers(), &self.deps, &self.pods, &self.health)).await
            }
            ["metrics", "probes"] if read => metrics::probe_metrics(request.headers(), &self.pods),
            ["healthz" | "livez" | "readyz", ..] | ["metrics", "slis"] | ["flagz" | "statusz"] if read => {
                let pages = if matches!(parts[0], "flagz" | "statusz") { &self.z_pages } else { &self.health };
                let answer = pages.respond(&path, request.uri().query().unwrap_or_default());
                match answer.map(|answer| daemon::exposition::negotiate(request.headers(), answer)) {
                    Some((status, kind, page)) => body::content_response(status, kind, page),
                    None => not_found(),
                }
            }
            _ => not_found(),
        }
    }
}

/// Creates a request's span. It omits the query, which holds the command of an `exec`.
fn span(provider: &Provider, request: &Request<Incoming>) -> Span {
    let path = request.uri().path();
    let route = path.match_indices('/').nth(1).map_or(path, |(end, _)| &path[..end]);
    let span = provider.start_server_span(route, request.headers(), CallerTrust::Trusted, Duration::ZERO);
    span.with("http.request.method", request.method()).with("url.path", path)
}

/// Enables TCP keepalive. An idle log stream or shell would otherwise stay open forever after its client's host has
/// gone.
fn keep_alive(socket: &impl std::os::fd::AsFd) -> nix::Result<()> {
    setsockopt(socket, sockopt::TcpKeepIdle, &KEEP_ALIVE_SECONDS)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &KEEP_ALIVE_SECONDS)?;
    setsockopt(socket, sockopt::KeepAlive, &true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tcp_keepalive_is_enabled() {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        keep_alive(&socket).expect("set");
        assert!(socket.keepalive().expect("readable"));
    }
}
