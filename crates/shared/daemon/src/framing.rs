//! Rejects HTTP/1 requests that hyper accepts but a proxy in front might parse differently, which would allow request
//! smuggling (RFC 9112, sections 3.2 and 6.1).

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, TRANSFER_ENCODING};
use http::{HeaderValue, Request, Response, StatusCode, Version};

/// Returns the response that rejects such a request and closes the connection. It is plain text, like upstream's.
pub fn reject_ambiguous_framing<B>(request: &Request<B>) -> Option<Response<Bytes>> {
    if request.version() > Version::HTTP_11 {
        return None;
    }
    let all = |name| request.headers().get_all(name).into_iter();
    let is_chunked =
        |(nth, coding): (usize, &HeaderValue)| nth == 0 && coding.as_bytes().eq_ignore_ascii_case(b"chunked");
    let (code, text) = match all(HOST).count() {
        _ if !all(TRANSFER_ENCODING).enumerate().all(is_chunked) => {
            (StatusCode::NOT_IMPLEMENTED, "Unsupported transfer encoding")
        }
        0 if request.version() == Version::HTTP_11 => {
            (StatusCode::BAD_REQUEST, "400 Bad Request: missing required Host header")
        }
        0 | 1 => return None,
        _ => (StatusCode::BAD_REQUEST, "400 Bad Request"),
    };
    let mut response = Response::new(Bytes::from(text));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    Some(response)
}
