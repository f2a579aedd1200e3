//! exec, attach, run and portForward requests.

use std::time::Duration;

use cri::v1::{AttachRequest, ExecRequest, ExecSyncResponse, PortForwardRequest};
use daemon::join::{FrameAligned, copy_bidirectional};
use http::{Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kubelet_pods::manager::Pods;

use crate::body::{self, Body, ErrorResponse, text};
use crate::request::{self, Query};
use crate::streaming::bridge::{self, RequestedStreams, Subprotocol, V4};
use crate::streaming::stdin_guard::StdinGuard;
use crate::streaming::tunnel;
use crate::streaming::upgrade::{self, STREAM_PROTOCOL, UpgradeProtocol};

const TUNNEL_PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
const PORT_FORWARD_PROTOCOL: &str = "portforward.k8s.io";

/// Parses `{verb}/{namespace}/{pod}/{container}`. The pod's UID may come before the container.
fn parse_target_path<'a>(parts: &[&'a str]) -> Option<(&'a str, &'a str, Option<&'a str>, &'a str)> {
    match parts {
        [_, namespace, pod, container] => Some((namespace, pod, None, container)),
        [_, namespace, pod, uid, container] => Some((namespace, pod, Some(uid), container)),
        _ => None,
    }
}

/// Parses the requested streams. The API server renames `stdin`, `stdout` and `stderr` to `input`, `output` and
/// `error`.
fn parse_requested_streams(query: &Query) -> Result<RequestedStreams, ErrorResponse> {
    let either = |one: &str, other: &str| query.flag(one) || query.flag(other);
    let tty = query.flag("tty");
    let streams = RequestedStreams {
        stdin: either("input", "stdin"),
        stdout: either("output", "stdout"),
        stderr: either("error", "stderr") && !tty,
        tty,
    };
    if !(streams.stdin || streams.stdout || streams.stderr) {
        return Err(body::error(StatusCode::BAD_REQUEST, "you must specify at least 1 of stdin, stdout, stderr"));
    }
    Ok(streams)
}

pub async fn exec_or_attach(
    cri: &cri::Client,
    pods: &Pods,
    request: Request<Incoming>,
    parts: &[&str],
) -> Result<Response<Body>, ErrorResponse> {
    let (namespace, pod, uid, container) = parse_target_path(parts).ok_or_else(body::not_found)?;
    let query = Query::of(request.uri());
    let streams = parse_requested_streams(&query)?;
    let entry = request::pod(pods, namespace, pod, uid).await?;
    let instance = request::running_container(&entry, container)?;
    let RequestedStreams { stdin, stdout, stderr, tty } = streams;
    let url = if parts[0] == "exec" {
        if stdin && let Some(guard) = StdinGuard::prepare(cri, &instance.id).await {
            let (cri, id) = (cri.clone(), instance.id.clone());
            let wait = move |exec_id: String| {
                let (cri, id) = (cri.clone(), id.clone());
                async move { cri::tasks::wait_for_exec(&cri, &id, &exec_id).await }
            };
            tokio::spawn(guard.run(wait));
        }
        let cmd = query.all("command");
        let message = ExecRequest { container_id: instance.id, cmd, tty, stdin, stdout, stderr };
        cri.exec(message).await.map_err(internal_error)?.url
    } else {
        let message = AttachRequest { container_id: instance.id, tty, stdin, stdout, stderr };
        cri.attach(message).await.map_err(internal_error)?.url
    };
    match upgrade::requested_protocol(request.headers()) {
        Some(UpgradeProtocol::WebSocket) => serve_websocket(request, &url, streams).await,
        Some(UpgradeProtocol::Spdy) => serve_spdy(request, &url).await,
        None => Err(body::error(StatusCode::BAD_REQUEST, "unable to upgrade: missing upgrade headers in request")),
    }
}

fn internal_error(error: impl std::fmt::Display) -> ErrorResponse {
    body::error(StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}"))
}

async fn serve_websocket(
    mut request: Request<Incoming>,
    url: &str,
    streams: RequestedStreams,
) -> Result<Response<Body>, ErrorResponse> {
    let protocol = upgrade::negotiate(request.headers(), &bridge::PROTOCOLS);
    if protocol.is_none() && request.headers().contains_key(header::SEC_WEBSOCKET_PROTOCOL) {
        return Err(body::error(StatusCode::BAD_REQUEST, "no supported WebSocket subprotocol was offered"));
    }
    let response = upgrade::accept_websocket(request.headers(), protocol)
        .ok_or_else(|| body::error(StatusCode::BAD_REQUEST, "invalid WebSocket handshake"))?;
    // The runtime gets v4 even for a v5 client, since the two differ only in how the client closes stdin.
    let runtime = upgrade::connect(url, &[V4]).await.map_err(internal_error)?;
    let upgraded = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let Ok(upgraded) = upgraded.await else { return };
        let client = upgrade::open_websocket(TokioIo::new(upgraded)).await;
        if let Err(error) = bridge::run(client, runtime.io, streams, Subprotocol::of(protocol)).await {
            tracing::debug!(error = format!("{error:#}"), "exec or attach stream closed with an error");
        }
    });
    Ok(response)
}

/// Relays a SPDY client to the runtime without parsing its frames.
async fn serve_spdy(request: Request<Incoming>, url: &str) -> Result<Response<Body>, ErrorResponse> {
    let offered = upgrade::header_list(request.headers(), STREAM_PROTOCOL);
    let runtime = upgrade::connect(url, &offered).await.map_err(internal_error)?;
    Ok(relay(request, runtime))
}

/// Returns the runtime's handshake to the client, and relays the bytes that follow.
fn relay(mut request: Request<Incoming>, runtime: upgrade::RuntimeStream) -> Response<Body> {
    let mut response = Response::new(Body::default());
    (*response.status_mut(), *response.headers_mut()) = (StatusCode::SWITCHING_PROTOCOLS, runtime.headers);
    let upgraded = hyper::upgrade::on(&mut request);
    let protocol = upgrade::requested_protocol(request.headers());
    tokio::spawn(async move {
        let Ok(client) = upgraded.await.map(TokioIo::new) else { return };
        match protocol {
            Some(UpgradeProtocol::WebSocket) => copy_bidirectional(FrameAligned::new(client), runtime.io).await,
            _ => copy_bidirectional(client, runtime.io).await,
        }
    });
    response
}

pub async fn port_forward(
    cri: &cri::Client,
    pods: &Pods,
    mut request: Request<Incoming>,
    parts: &[&str],
) -> Result<Response<Body>, ErrorResponse> {
    let (namespace, pod, uid) = match parts {
        [_, namespace, pod] => (*namespace, *pod, None),
        [_, namespace, pod, uid] => (*namespace, *pod, Some(*uid)),
        _ => return Err(body::not_found().into()),
    };
    let entry = request::pod(pods, namespace, pod, uid).await?;
    let view = entry.view();
    let host = podsync::pod::host_network(&entry.desired().pod);
    let sandbox = view.runtime.current_sandbox(host).map(|s| s.id.clone());
    let sandbox = sandbox.ok_or_else(|| internal_error(format!("failed to find sandbox for pod {pod:?}")))?;
    let lists = Query::of(request.uri()).all("port");
    let port = lists.iter().flat_map(|list| list.split(',')).map(|port| port.parse::<u16>().map(i32::from));
    let port = port
        .collect::<Result<_, _>>()
        .map_err(|error| body::error(StatusCode::BAD_REQUEST, format!("unable to parse a port: {error}")))?;
    let url = cri.port_forward(PortForwardRequest { pod_sandbox_id: sandbox, port }).await;
    let url = url.map_err(internal_error)?.url;
    match upgrade::requested_protocol(request.headers()) {
        Some(UpgradeProtocol::Spdy) => return serve_spdy(request, &url).await,
        Some(UpgradeProtocol::WebSocket) => {}
        None => {
            return Err(body::error(StatusCode::BAD_REQUEST, "unable to upgrade: missing upgrade headers in request"));
        }
    }
    // The older WebSocket protocol, with two channels per port, is passed through because the runtime implements it.
    if upgrade::negotiate(request.headers(), &[TUNNEL_PROTOCOL]).is_none() {
        let runtime = upgrade::connect_websocket(&url, request.headers()).await.map_err(internal_error)?;
        return Ok(relay(request, runtime));
    }
    let response = upgrade::accept_websocket(request.headers(), Some(TUNNEL_PROTOCOL))
        .ok_or_else(|| body::error(StatusCode::BAD_REQUEST, "invalid WebSocket handshake"))?;
    let runtime = upgrade::connect(&url, &[PORT_FORWARD_PROTOCOL]).await.map_err(internal_error)?;
    let upgraded = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let Ok(upgraded) = upgraded.await else { return };
        let client = upgrade::open_websocket(TokioIo::new(upgraded)).await;
        tunnel::relay_websocket(client, runtime.io).await;
    });
    Ok(response)
}

/// Serves `/run`: runs a command to completion, and responds with its output.
pub async fn run(
    cri: &cri::Client,
    pods: &Pods,
    request: &Request<Incoming>,
    parts: &[&str],
) -> Result<Response<Body>, ErrorResponse> {
    let (namespace, pod, uid, container) = parse_target_path(parts).ok_or_else(body::not_found)?;
    let entry = request::pod(pods, namespace, pod, uid).await?;
    let instance = request::running_container(&entry, container)?;
    let query = Query::of(request.uri());
    let command = query.get("cmd").unwrap_or_default();
    let words = command.split(' ').map(ToOwned::to_owned).collect();
    Ok(run_response(command, cri.exec_sync(&instance.id, words, Duration::ZERO).await.map_err(internal_error)?))
}

fn run_response(command: &str, done: ExecSyncResponse) -> Response<Body> {
    if done.exit_code != 0 {
        let (code, stderr) = (done.exit_code, String::from_utf8_lossy(&done.stderr));
        return text(StatusCode::INTERNAL_SERVER_ERROR, format!("command '{command}' exited with {code}: {stderr}"));
    }
    body::content_response(StatusCode::OK, body::TEXT, [done.stdout, done.stderr].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_fails_is_an_error() {
        let status =
            |exit_code| run_response("c", ExecSyncResponse { exit_code, ..Default::default() }).status().as_u16();
        assert_eq!([0, 1].map(status), [200, 500]);
    }
}
