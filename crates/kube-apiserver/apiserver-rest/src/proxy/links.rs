//! Rewrites the links in HTML pages that are served through `proxy` subresources, as the conformance tests require.
//!
//! A backend's `/` appears below the proxy path of its pod or Service, so absolute links need that prefix too. Pages
//! are requested uncompressed, and rewritten while streaming to bound memory.

use std::sync::Arc;

use apiserver_model::http::reply::BoxError;
use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use http::{HeaderMap, header};
use lol_html::errors::RewritingError;
use lol_html::send::{Element, HtmlRewriter, Settings};
use lol_html::{MemorySettings, OutputSink, element};
use parking_lot::Mutex;

/// The buffer limit for an unfinished tag and the open elements. Beyond it, the rest of the page is passed on
/// unchanged.
const MAX_BUFFERED_BYTES: usize = 1 << 20;

/// The HTML attributes that hold URLs, except those of rare elements.
const ATTRIBUTES: &[(&str, &[&str])] = &[
    ("a, area, base, link", &["href"]),
    ("audio, embed, img, input, script, source, video, frame, iframe", &["src"]),
    ("img, frame, iframe", &["longdesc"]),
    ("img, input, object", &["usemap"]),
    ("blockquote, del, ins, q", &["cite"]),
    ("button, input", &["formaction"]),
    ("object", &["classid", "codebase", "data"]),
    ("form", &["action"]),
    ("video", &["poster"]),
    ("body", &["background"]),
    ("html", &["manifest"]),
];

/// Rewrites the links of one backend to its proxy path.
#[derive(Clone, Debug)]
pub struct LinkRewriter {
    /// `/api/v1/namespaces/a/pods/b/proxy`
    pub prefix: String,
    /// The hosts by which a page may refer to itself: the backend's, such as `10.0.0.1:80`, and the one that the client
    /// requested.
    pub hosts: [String; 2],
}

impl LinkRewriter {
    /// Returns the URL through the proxy, or `None` if it needs no change.
    pub(crate) fn rewrite_url(&self, url: &str) -> Option<String> {
        let bare = ["http://", "https://"].iter().find_map(|scheme| url.strip_prefix(scheme));
        let own = self.hosts.iter().find_map(|host| bare?.strip_prefix(host));
        let path = match own {
            Some("") => "/",
            Some(path) => path,
            None => url,
        };
        if !path.starts_with('/') || path.starts_with("//") {
            return None;
        }
        if path.starts_with(&self.prefix) {
            own.map(|_| path.to_owned())
        } else {
            Some(format!("{}{path}", self.prefix))
        }
    }

    /// Returns whether the response is an HTML page that can be rewritten.
    pub(crate) fn has_links(headers: &HeaderMap) -> bool {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        text(header::CONTENT_TYPE).starts_with("text/html") && text(header::CONTENT_ENCODING).is_empty()
    }

    pub fn rewrite_page<S, E>(self, body: S) -> impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static
    where
        S: Stream<Item = Result<Bytes, E>> + Send + Unpin + 'static,
        E: Into<BoxError>,
    {
        let written = OutputBuffer::default();
        let rewriter = HtmlRewriter::new(self.settings(), written.clone());
        stream::unfold((body, Some(rewriter), written), |(mut body, mut rewriter, written)| async move {
            loop {
                let outcome = match body.next().await {
                    Some(Ok(chunk)) => match rewriter.as_mut().map(|rewriter| rewriter.write(&chunk)) {
                        None => return Some((Ok(chunk), (body, None, written))),
                        Some(Err(RewritingError::MemoryLimitExceeded(_))) => {
                            rewriter = None;
                            Ok(())
                        }
                        Some(outcome) => outcome.map_err(BoxError::from),
                    },
                    Some(Err(error)) => Err(error.into()),
                    None => rewriter.take()?.end().map_err(BoxError::from),
                };
                let chunk = std::mem::take(&mut *written.0.lock());
                match outcome {
                    Err(error) => return Some((Err(error), (body, None, written))),
                    Ok(()) if chunk.is_empty() => {}
                    Ok(()) => return Some((Ok(chunk.into()), (body, rewriter, written))),
                }
            }
        })
    }

    fn settings(self) -> Settings<'static, 'static> {
        let place = Arc::new(self);
        let memory = MemorySettings::new()
            .with_max_allowed_memory_usage(MAX_BUFFERED_BYTES)
            .with_graceful_bail_out_on_memory_limit_exceeded(true);
        ATTRIBUTES.iter().fold(Settings::new_send().with_memory_settings(memory), |settings, (elements, attributes)| {
            let place = place.clone();
            settings.append_element_content_handler(element!(*elements, move |element: &mut Element<'_, '_>| {
                for attribute in *attributes {
                    if let Some(url) = element.get_attribute(attribute).and_then(|url| place.rewrite_url(&url)) {
                        element.set_attribute(attribute, &url)?;
                    }
                }
                Ok(())
            }))
        })
    }
}

/// The rewriter's output that has not been sent yet.
#[derive(Clone, Default)]
struct OutputBuffer(Arc<Mutex<Vec<u8>>>);

impl OutputSink for OutputBuffer {
    fn handle_chunk(&mut self, chunk: &[u8]) {
        self.0.lock().extend_from_slice(chunk);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place() -> LinkRewriter {
        LinkRewriter {
            prefix: "/api/v1/namespaces/a/pods/b/proxy".to_owned(),
            hosts: ["10.0.0.1:80", "api:6443"].map(str::to_owned),
        }
    }

    #[test]
    fn urls() {
        let check = |url: &str, expected: Option<&str>| {
            let expected = expected.map(|path| format!("{}{path}", place().prefix));
            assert_eq!(place().rewrite_url(url), expected, "{url}");
        };
        check("/x", Some("/x"));
        check("/", Some("/"));
        check("http://10.0.0.1:80/x?y", Some("/x?y"));
        check("http://10.0.0.1:80", Some("/"));
        check("x", None);
        check("#x", None);
        check("//cdn.example.com/x", None);
        check("https://example.com/x", None);
        check("/api/v1/namespaces/a/pods/b/proxy/x", None);
    }

    #[tokio::test]
    async fn a_page_that_comes_in_pieces() {
        let pieces = [r#"<html><a hr"#, r#"ef="/rewriteme">te"#, r#"st</a><img src="x.png"></html>"#];
        let body = stream::iter(pieces.map(|piece| Ok::<_, BoxError>(Bytes::from(piece))));
        let page: Vec<Bytes> = place().rewrite_page(body).map(|chunk| chunk.expect("a page")).collect().await;
        let expected =
            r#"<html><a href="/api/v1/namespaces/a/pods/b/proxy/rewriteme">test</a><img src="x.png"></html>"#;
        assert_eq!(String::from_utf8(page.concat()).expect("text"), expected);
    }

    #[tokio::test]
    async fn an_endless_tag_is_not_buffered() {
        let pieces =
            std::iter::once(Bytes::from("<a href='")).chain(vec![Bytes::from(vec![b'x'; MAX_BUFFERED_BYTES / 4]); 12]);
        let page = place().rewrite_page(stream::iter(pieces.map(Ok::<_, BoxError>)));
        let lengths: Vec<usize> = page.map(|chunk| chunk.expect("a page").len()).collect().await;
        assert_eq!(lengths.iter().sum::<usize>(), 9 + 3 * MAX_BUFFERED_BYTES);
        assert!(lengths.iter().all(|length| *length < 2 * MAX_BUFFERED_BYTES), "{lengths:?}");
    }
}
