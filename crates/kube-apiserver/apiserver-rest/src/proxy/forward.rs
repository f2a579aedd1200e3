//! Forwards a request and its response, and joins two connections after a protocol upgrade.

use std::sync::Arc;
use std::time::Duration;

use api::ApiError;
use apiserver_model::http::reply::{Body, BoxError, Payload, Reply};
use apiserver_model::metrics::GaugeGuard;
use apiserver_request::request::Request as ClientRequest;
use bytes::Bytes;
use daemon::join::FrameAligned;
use futures::StreamExt;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;

use super::{Backend, Destination, LinkRewriter, empty_body};

/// How much of a backend's error response is quoted.
const MAX_ERROR_BYTES: usize = 50 << 10;
/// How long the two sides may take to switch protocols.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(30);
/// Hop-by-hop headers (RFC 9110, section 7.6.1), and the client's credentials.
const NOT_FORWARDED: &[&str] = &[
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "host",
    "authorization",
];

/// Forwards a request and streams the response.
pub async fn stream(
    backend: &Backend,
    to: &Destination,
    method: Method,
    path_and_query: &str,
    request: &ClientRequest,
    body: Option<Incoming>,
) -> Result<Response<Incoming>, ApiError> {
    let body: Body = match body {
        Some(body) => body.map_err(BoxError::from).boxed_unsync(),
        None => empty_body(),
    };
    let mut forwarded = build_request(to, method, path_and_query, body)?;
    copy_headers(request, forwarded.headers_mut());
    if request.header("accept").contains("text/html") {
        // Request an uncompressed page, because its links are rewritten.
        forwarded.headers_mut().remove(header::ACCEPT_ENCODING);
    }
    backend.send(to, forwarded).await
}

/// Sends a GET as the server itself, without any of the client's headers.
pub async fn get(backend: &Backend, to: &Destination, path_and_query: &str) -> Result<Response<Incoming>, ApiError> {
    backend.send(to, build_request(to, Method::GET, path_and_query, empty_body())?).await
}

fn build_request(
    to: &Destination,
    method: Method,
    path_and_query: &str,
    body: Body,
) -> Result<Request<Body>, ApiError> {
    let host = to.authority();
    let request = Request::builder().method(method).uri(path_and_query).header(header::HOST, host).body(body);
    request.map_err(|e| ApiError::bad_request(e.to_string()))
}

/// The `Connection` header can name further hop-by-hop headers.
fn is_forwarded(name: &HeaderName, all: &HeaderMap) -> bool {
    let lists = all.get_all(header::CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let mut named = lists.flat_map(|list| list.split(','));
    !NOT_FORWARDED.contains(&name.as_str()) && !named.any(|own| own.trim().eq_ignore_ascii_case(name.as_str()))
}

fn copy_headers(request: &ClientRequest, to: &mut HeaderMap) {
    for (name, value) in &request.headers {
        if is_forwarded(name, &request.headers) && !name.as_str().starts_with("impersonate-") {
            to.append(name.clone(), value.clone());
        }
    }
    join_cookies(to);
    let from = request.caller.address.to_string();
    let earlier = request.headers.get_all("x-forwarded-for").iter().filter_map(|value| value.to_str().ok());
    let hops = earlier.chain([&*from]).collect::<Vec<_>>().join(", ");
    let host = request.host();
    let origin = [
        ("x-forwarded-for", &*hops),
        ("x-forwarded-host", host),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-uri", request.uri.path()),
    ];
    for (name, text) in origin.into_iter().chain((!host.is_empty()).then_some(("host", host))) {
        to.insert(
            name,
            HeaderValue::from_bytes(text.as_bytes()).expect("addresses, headers and URIs have no control characters"),
        );
    }
}

/// Joins the Cookie headers. HTTP/2 may have one per cookie, but HTTP/1.1 allows only one (RFC 9113, section 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let all: Vec<&[u8]> = headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if all.len() > 1 {
        let joined = HeaderValue::from_bytes(&all.join(&b"; "[..])).expect("it is made of headers' values");
        headers.insert(header::COOKIE, joined);
    }
}

pub fn to_reply(response: Response<Incoming>) -> Reply {
    let (parts, body) = response.into_parts();
    let content_type = parts.headers.get(header::CONTENT_TYPE).cloned();
    let mut reply = Reply::new(parts.status, "", Payload::Stream(body.map_err(BoxError::from).boxed_unsync()));
    if let Some(content_type) = content_type {
        reply.content_type = content_type;
    }
    for (name, value) in &parts.headers {
        let kept = is_forwarded(name, &parts.headers) && name != header::CONTENT_TYPE && name != header::DATE;
        if kept {
            reply.headers.push((name.clone(), value.clone()));
        }
    }
    reply
}

/// Like [`to_reply`], and rewrites links so that they go through the proxy too.
pub fn reply_with_proxied_links(response: Response<Incoming>, rewriter: LinkRewriter) -> Reply {
    let has_links = LinkRewriter::has_links(response.headers());
    let mut reply = to_reply(response);
    for (name, value) in &mut reply.headers {
        let moved = value.to_str().ok().filter(|_| *name == header::LOCATION).and_then(|url| rewriter.rewrite_url(url));
        if let Some(url) = moved.and_then(|url| url.parse().ok()) {
            *value = url;
        }
    }
    if has_links {
        reply.headers.retain(|(name, _)| name != header::CONTENT_LENGTH);
        reply.payload = match reply.payload {
            Payload::Stream(body) => {
                let page = rewriter.rewrite_page(body.into_data_stream()).map(|chunk| chunk.map(Frame::data));
                Payload::Stream(StreamBody::new(page).boxed_unsync())
            }
            other => other,
        };
    }
    reply
}

/// Converts a kubelet's error response to an API error.
pub async fn kubelet_error(response: Response<Incoming>) -> ApiError {
    let code = response.status();
    let body = Limited::new(response.into_body(), MAX_ERROR_BYTES).collect().await;
    let text = body.map(|b| String::from_utf8_lossy(&b.to_bytes()).trim_end().to_owned()).unwrap_or_default();
    match code {
        StatusCode::INTERNAL_SERVER_ERROR => ApiError::internal(text),
        StatusCode::BAD_REQUEST => ApiError::bad_request(text),
        StatusCode::NOT_FOUND => {
            ApiError::new(404, "NotFound", format!("the server could not find the requested resource ({text})"))
        }
        StatusCode::FORBIDDEN => ApiError::new(403, "Forbidden", text),
        StatusCode::UNAUTHORIZED => ApiError::new(401, "Unauthorized", text),
        StatusCode::TOO_MANY_REQUESTS => ApiError::new(429, "TooManyRequests", text),
        StatusCode::SERVICE_UNAVAILABLE => ApiError::service_unavailable(text),
        other if other.is_redirection() => ApiError::internal("redirects forbidden"),
        other => ApiError::new(other.as_u16(), "InternalError", text),
    }
}

/// Forwards an upgrade request. If the backend switches protocols, so does this server, and bytes are relayed unchanged
/// in both directions.
pub async fn tunnel(
    backend: &Backend,
    to: &Destination,
    path_and_query: &str,
    request: &ClientRequest,
) -> Result<Reply, ApiError> {
    let mut forwarded = build_request(to, request.method.clone(), path_and_query, empty_body())?;
    copy_headers(request, forwarded.headers_mut());
    for name in [header::CONNECTION, header::UPGRADE] {
        if let Some(value) = request.headers.get(&name) {
            forwarded.headers_mut().insert(name, value.clone());
        }
    }
    let Some(client) = request.take_upgrade().filter(|_| request.headers.contains_key(header::UPGRADE)) else {
        return Err(ApiError::bad_request("Upgrade request required"));
    };
    let mut response = backend.send(to, forwarded).await?;
    if response.status().is_redirection() {
        // The client would follow a redirect with its credentials, for example to a pod on another node.
        return Err(ApiError::new(
            500,
            "",
            format!("invalid upgrade response: status code {}", response.status().as_u16()),
        ));
    }
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(to_reply(response));
    }
    let server = hyper::upgrade::on(&mut response);
    let protocol = response.headers().get(header::UPGRADE);
    let is_websocket = protocol.is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"));
    tokio::spawn(relay_upgraded(client, server, is_websocket, request.long_running.clone()));
    let mut switched = Reply::new(StatusCode::SWITCHING_PROTOCOLS, "", Payload::Bytes(Bytes::new()));
    switched.headers = switching_headers(response.headers());
    Ok(switched)
}

fn switching_headers(headers: &HeaderMap) -> Vec<(HeaderName, HeaderValue)> {
    let kept = |name: &HeaderName| {
        name == header::CONNECTION
            || name == header::UPGRADE
            || name.as_str().starts_with("sec-websocket")
            || name.as_str().starts_with("x-stream")
    };
    headers.iter().filter(|(name, _)| kept(name)).map(|(n, v)| (n.clone(), v.clone())).collect()
}

async fn relay_upgraded(client: OnUpgrade, server: OnUpgrade, is_websocket: bool, _counted: Option<Arc<GaugeGuard>>) {
    let both = async { tokio::try_join!(client, server) };
    match tokio::time::timeout(UPGRADE_TIMEOUT, both).await {
        Ok(Ok((client, server))) if is_websocket => {
            daemon::join::copy_bidirectional(FrameAligned::new(TokioIo::new(client)), TokioIo::new(server)).await;
        }
        Ok(Ok((client, server))) => daemon::join::copy_bidirectional(TokioIo::new(client), TokioIo::new(server)).await,
        Ok(Err(error)) => tracing::debug!(%error, "protocol upgrade of proxied connection failed"),
        Err(_) => tracing::debug!("protocol upgrade of proxied connection timed out"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hop_by_hop_headers_are_not_forwarded() {
        let all = HeaderMap::from_iter([(header::CONNECTION, HeaderValue::from_static("close, X-Hop"))]);
        let forwarded = ["x-hop", "te", "x-other"].map(|name| is_forwarded(&HeaderName::from_static(name), &all));
        assert_eq!(forwarded, [false, false, true]);
    }

    #[test]
    fn cookies_go_in_one_header() {
        let mut all = HeaderMap::from_iter(["a=1", "b=2"].map(|one| (header::COOKIE, HeaderValue::from_static(one))));
        join_cookies(&mut all);
        assert_eq!(all[header::COOKIE], "a=1; b=2");
    }
}
