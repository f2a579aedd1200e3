//! Serves generated documents with ETags and cache headers.

use apiserver_model::catalog::documents::Document;
use apiserver_model::http::reply::{JSON, Payload, Reply};
use apiserver_request::request::Request;
use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};

/// A document whose URL carries its hash never changes.
const CACHE_IMMUTABLE: &str = "public, immutable, max-age=31536000";

/// Serves a document. Responds with 304 if the client has it, and with 301 if the URL has an outdated hash.
pub fn serve_document(request: &Request, document: &Document, hash: Option<&str>) -> Reply {
    tagged(request, &document.hash, hash, || Payload::Bytes(document.bytes.clone()))
}

/// Like [`serve_document`], for a JSON payload whose hash is `current`.
pub(crate) fn tagged(request: &Request, current: &str, hash: Option<&str>, payload: impl FnOnce() -> Payload) -> Reply {
    if hash.is_some_and(|hash| hash != current) {
        let current = format!("{}?hash={current}", request.uri.path());
        let current = HeaderValue::from_bytes(current.as_bytes()).expect("a URI fits a header");
        return Reply::text(StatusCode::MOVED_PERMANENTLY, "").with_header(header::LOCATION, current);
    }
    let etag = HeaderValue::from_str(&format!("{current:?}")).expect("a hash is a valid header value");
    let mut reply = if request.headers.get(header::IF_NONE_MATCH) == Some(&etag) {
        Reply::new(StatusCode::NOT_MODIFIED, JSON, Payload::Bytes(Bytes::new()))
    } else {
        Reply::new(StatusCode::OK, JSON, payload())
    };
    if hash.is_some() {
        reply.headers.push((header::CACHE_CONTROL, HeaderValue::from_static(CACHE_IMMUTABLE)));
    }
    reply.with_header(header::ETAG, etag)
}
