//! Proxies a request to the aggregated API server that serves it.

use std::sync::Arc;

use api::ApiError;
use apiserver_model::http::info::RequestInfo;
use apiserver_model::http::reply::Reply;
use apiserver_request::request::Request;
use apiserver_rest::proxy::{self, Backend, Destination};
use apiserver_storage::listers::Listers;
use apiserver_storage::service_resolver;
use http::{HeaderValue, Method, StatusCode, header};

use super::identity;
use super::remote::RemoteServer;
use crate::etag;

/// The most endpoints that are tried for one request.
pub(super) const MAX_TRIES: usize = 3;
const REDIRECTED: &str = "the backend attempted to redirect this request, which is not permitted";

/// Returns a 503 with upstream's plain text message.
fn unavailable(why: &str) -> Reply {
    error_reply(StatusCode::SERVICE_UNAVAILABLE, why)
}

fn error_reply(code: StatusCode, why: &str) -> Reply {
    let no_sniffing = HeaderValue::from_static("nosniff");
    Reply::text(code, format!("{why}\n")).with_header(header::X_CONTENT_TYPE_OPTIONS, no_sniffing)
}

/// Proxies a request that this server has authorized. The aggregated server authorizes it again.
pub async fn forward(
    listers: &dyn Listers,
    backend: &Backend,
    remote: &Arc<RemoteServer>,
    request: &mut Request,
) -> Result<Reply, ApiError> {
    check_path(&request.info)?;
    if let Some(converted) = remote.state().converted.as_ref().filter(|_| request.info.path.starts_with("/openapi/")) {
        return Ok(etag::serve_document(request, converted, request.query.non_empty("hash")));
    }
    let of = &remote.service;
    if !remote.state().available {
        return Ok(unavailable("service unavailable"));
    }
    let Ok(addresses) = service_resolver::resolve_all(listers, &of.namespace, &of.name, of.port) else {
        return Ok(unavailable("service unavailable"));
    };
    let targets = addresses.into_iter().take(MAX_TRIES).map(|address| remote.destination(address));
    let targets = match targets.collect::<Result<Vec<_>, _>>() {
        Ok(targets) => targets,
        Err(why) => return Ok(error_reply(StatusCode::INTERNAL_SERVER_ERROR, &why)),
    };
    relay(backend, &targets, request).await
}

/// Sends the request to one of `targets`, which must not be empty, on behalf of its user.
pub(super) async fn relay(
    backend: &Backend,
    targets: &[Destination],
    request: &mut Request,
) -> Result<Reply, ApiError> {
    identity::set_headers(&mut request.headers, &request.user)?;
    request.headers.insert("audit-id", request.audit_id.clone());
    let answered = send_with_retries(backend, targets, request).await;
    let mut reply = match answered {
        // Reject redirects, because clients would follow them with their credentials.
        Ok(reply) if redirects(&reply) => {
            return Ok(error_reply(StatusCode::BAD_GATEWAY, REDIRECTED));
        }
        Ok(reply) => reply,
        Err(error) if error.code() == 500 => {
            return Ok(unavailable(&proxy::to_unavailable(error).to_string()));
        }
        Err(error) => return Err(error),
    };
    // This server sets these headers itself.
    reply.headers.retain(|(name, _)| name != "audit-id" && *name != header::CACHE_CONTROL);
    Ok(reply)
}

/// Sends the request. An endpoint may just have gone away, so reads are retried on the next one.
async fn send_with_retries(
    backend: &Backend,
    targets: &[Destination],
    request: &mut Request,
) -> Result<Reply, ApiError> {
    let path = request.uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
    let (last, others) = targets.split_last().expect("a service without endpoints is an error");
    if request.headers.contains_key(header::UPGRADE) {
        return proxy::tunnel(backend, last, &path, request).await;
    }
    let (method, body) = (request.method.clone(), request.take_body());
    if method == Method::GET && body.as_ref().is_none_or(hyper::body::Body::is_end_stream) {
        for to in others {
            if let Ok(answer) = proxy::stream(backend, to, Method::GET, &path, request, None).await {
                return Ok(proxy::to_reply(answer));
            }
        }
    }
    proxy::stream(backend, last, method, &path, request, body).await.map(proxy::to_reply)
}

/// Rejects paths that the other server could parse differently from how they were authorized here.
pub(super) fn check_path(info: &RequestInfo) -> Result<(), ApiError> {
    let named = [&info.namespace, &info.resource, &info.name, &info.subresource];
    let mut steps = named.into_iter().chain(&info.rest).flat_map(|step| step.split('/'));
    if named.iter().any(|step| step.contains('/')) || steps.any(|step| matches!(step, "." | "..")) {
        return Err(ApiError::bad_request("a path segment may not be '.' or '..', nor contain '/'"));
    }
    Ok(())
}

fn redirects(reply: &Reply) -> bool {
    reply.code.is_redirection() && reply.headers.iter().any(|(name, _)| name == header::LOCATION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_are_recognized() {
        let located = |code| Reply::text(code, "").with_header(header::LOCATION, HeaderValue::from_static("/a"));
        let replies =
            [located(StatusCode::FOUND), located(StatusCode::CREATED), Reply::text(StatusCode::NOT_MODIFIED, "")];
        assert_eq!(replies.each_ref().map(redirects), [true, false, false]);
    }
}
