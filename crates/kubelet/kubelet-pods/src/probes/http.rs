//! HTTP and TCP checks from the node, as probes and hooks make them.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::{Container, HTTPGetAction};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use url::Url;

use super::tls;

/// The maximum size of a probe's response body that is read, as upstream.
pub(crate) const MAX_BODY: usize = 10 * 1024;

const MAX_HEADERS: usize = 1000;
/// The maximum number of requests of one probe, including redirects.
const MAX_REQUESTS: usize = 10;
const PATH_ESCAPES: &percent_encoding::AsciiSet =
    &percent_encoding::CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// Returns the user agent of probes in the emulated version.
pub(crate) fn probe_user_agent() -> String {
    format!("kube-probe/{}", daemon::emulation::reported())
}

/// Returns the user agent of lifecycle hooks in the emulated version.
pub(crate) fn hook_user_agent() -> String {
    format!("kube-lifecycle/{}", daemon::emulation::reported())
}

#[derive(Debug)]
pub(crate) struct ProbeResponse {
    pub status: u16,
    pub body: String,
}

/// Resolves a port number, or the name of one of the container's ports.
pub fn port(container: &Container, port: &IntOrString) -> Result<u16, String> {
    let number = match port {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => {
            let named = container.ports.iter().flatten().find(|p| p.name.as_deref() == Some(name));
            named.map(|p| p.container_port).or_else(|| name.parse().ok())
        }
    };
    let valid = number.and_then(|n| u16::try_from(n).ok()).filter(|n| *n > 0);
    valid.ok_or_else(|| format!("couldn't find port: {} in container {}", serde_json::json!(port), container.name))
}

/// Formats `host:port`, with an IPv6 address in brackets.
pub fn authority(host: &str, port: impl fmt::Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

pub async fn connect(host: &str, port: u16, timeout: Duration) -> Result<TcpStream, String> {
    let address = authority(host, port);
    match tokio::time::timeout(timeout, TcpStream::connect(&address)).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) => Err(format!("dial tcp {address}: connect: {}", go_error_text(&error))),
        Err(_) => Err(format!("dial tcp {address}: i/o timeout")),
    }
}

/// Formats a connection error as Go does.
fn go_error_text(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => "connection refused".into(),
        std::io::ErrorKind::HostUnreachable => "no route to host".into(),
        _ => error.to_string(),
    }
}

/// The URL of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    https: bool,
    host: String,
    port: u16,
    path: String,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.https { "https" } else { "http" };
        write!(f, "{scheme}://{}{}", self.authority(), self.path)
    }
}

impl Target {
    pub fn of(container: &Container, action: &HTTPGetAction, pod_ip: &str) -> Result<Target, String> {
        let host = action.host.as_deref().filter(|h| !h.is_empty()).unwrap_or(pod_ip);
        let path = action.path.as_deref().filter(|p| !p.is_empty()).unwrap_or("/");
        // If `path` is a full URL, only its path and query are used.
        let absolute = Url::parse(path).ok().filter(Url::has_host);
        let path = absolute.as_ref().map_or(path, |url| &url[url::Position::BeforePath..url::Position::AfterQuery]);
        let path = percent_encoding::utf8_percent_encode(path, PATH_ESCAPES).to_string();
        Ok(Target {
            https: action.scheme.as_deref().is_some_and(|s| s.eq_ignore_ascii_case("https")),
            host: host.to_owned(),
            port: port(container, &action.port)?,
            path: if path.starts_with('/') { path } else { format!("/{path}") },
        })
    }

    pub fn authority(&self) -> String {
        authority(&self.host, self.port)
    }

    #[must_use]
    pub(crate) fn without_tls(&self) -> Target {
        Target { https: false, ..self.clone() }
    }

    /// Resolves a `Location` header relative to this target.
    fn resolve_location(&self, location: &str) -> Result<Target, String> {
        let failed = |why: &dyn fmt::Display| format!("failed to parse Location header {location:?}: {why}");
        let base = Url::parse(&self.to_string()).map_err(|e| failed(&e))?;
        let url = base.join(location).map_err(|e| failed(&e))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(format!("unsupported protocol scheme {:?}", url.scheme()));
        }
        let host = url.host_str().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
        let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
        Ok(Target {
            https: url.scheme() == "https",
            host: host.to_owned(),
            port: url.port_or_known_default().unwrap_or(80),
            path: format!("{}{query}", url.path()),
        })
    }
}

/// Returns the target of a redirect, if it stays on the original host. Another host's response says nothing about the
/// pod.
fn redirect(first: &Target, at: &Target, status: u16, location: Option<&str>) -> Result<Option<Target>, String> {
    let Some(location) = location.filter(|l| !l.is_empty() && matches!(status, 301 | 302 | 303 | 307 | 308)) else {
        return Ok(None);
    };
    Ok(Some(at.resolve_location(location)?).filter(|next| next.host.eq_ignore_ascii_case(&first.host)))
}

/// The parameters of a request other than its target.
pub(crate) struct RequestOptions<'a> {
    pub action: &'a HTTPGetAction,
    pub user_agent: &'a str,
    pub timeout: Duration,
}

pub async fn get(first: &Target, options: &RequestOptions<'_>) -> Result<ProbeResponse, String> {
    let mut target = first.clone();
    let exchange = async {
        // A custom `Host` header is kept on relative redirects only.
        let mut keeps_host_header = true;
        for _ in 0..MAX_REQUESTS {
            let (answer, location) = send_once(&target, options, keeps_host_header).await?;
            let Some(next) = redirect(first, &target, answer.status, location.as_deref())? else { return Ok(answer) };
            keeps_host_header &=
                location.is_some_and(|l| Url::parse(&l) == Err(url::ParseError::RelativeUrlWithoutBase));
            target = next;
        }
        Err(format!("stopped after {MAX_REQUESTS} redirects"))
    };
    let outcome = tokio::time::timeout(options.timeout, exchange).await;
    let timed_out = || Err("context deadline exceeded (Client.Timeout exceeded while awaiting headers)".into());
    outcome.unwrap_or_else(|_| timed_out()).map_err(|error| format!("Get {:?}: {error}", first.to_string()))
}

async fn send_once(
    target: &Target,
    options: &RequestOptions<'_>,
    keeps_host_header: bool,
) -> Result<(ProbeResponse, Option<String>), String> {
    let stream = connect(&target.host, target.port, options.timeout).await?;
    let request = request(target, options, keeps_host_header)?;
    if target.https {
        send(tls::connect(stream, &target.host).await?, request).await
    } else {
        send(stream, request).await
    }
}

fn request(
    target: &Target,
    options: &RequestOptions<'_>,
    keeps_host_header: bool,
) -> Result<http::Request<Empty<Bytes>>, String> {
    let mut builder = http::Request::get(&target.path);
    let headers = options.action.http_headers.as_deref().unwrap_or_default();
    let headers = || headers.iter().filter(|h| keeps_host_header || !h.name.eq_ignore_ascii_case("host"));
    let has = |name: &str| headers().any(|h| h.name.eq_ignore_ascii_case(name));
    let authority = target.authority();
    for (name, value) in [("host", authority.as_str()), ("user-agent", options.user_agent), ("accept", "*/*")] {
        if !has(name) {
            builder = builder.header(name, value);
        }
    }
    for header in headers().filter(|h| !h.value.is_empty()) {
        builder = builder.header(&header.name, header.value.as_bytes());
    }
    builder.header("connection", "close").body(Empty::new()).map_err(|e| e.to_string())
}

/// Sends one request. Returns the response and its `Location` header.
async fn send<S>(stream: S, request: http::Request<Empty<Bytes>>) -> Result<(ProbeResponse, Option<String>), String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    // Writes and parses headers as Go does, because many probed servers are short shell scripts.
    let mut builder = hyper::client::conn::http1::Builder::new();
    builder
        .title_case_headers(true)
        .max_headers(MAX_HEADERS)
        .ignore_invalid_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true)
        .allow_obsolete_multiline_headers_in_responses(true);
    let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(|e| e.to_string())?;
    let driver = tokio::spawn(connection);
    let answer = async {
        let response = sender.send_request(request).await.map_err(|e| request_error_text(&e))?;
        let status = response.status().as_u16();
        let location = response.headers().get(http::header::LOCATION).and_then(|l| l.to_str().ok());
        let location = location.map(ToOwned::to_owned);
        Ok((ProbeResponse { status, body: read_body(response.into_body()).await? }, location))
    };
    let answer = answer.await;
    driver.abort();
    answer
}

/// Formats an error as Go's HTTP client does.
fn request_error_text(error: &hyper::Error) -> String {
    if error.is_canceled() || error.is_incomplete_message() {
        return "EOF".into();
    }
    let mut innermost: &dyn std::error::Error = error;
    while let Some(source) = innermost.source() {
        innermost = source;
    }
    innermost.to_string()
}

/// Reads the body up to [`MAX_BODY`]. A short body is read to its end, so that the server sees no connection reset.
async fn read_body(mut body: Incoming) -> Result<String, String> {
    // Go accepts a body without a declared length that ends without a TLS `close_notify`.
    let has_length = hyper::body::Body::size_hint(&body).exact().is_some();
    let mut read = Vec::new();
    while read.len() < MAX_BODY
        && let Some(frame) = body.frame().await.filter(|frame| frame.is_ok() || has_length)
    {
        read.extend_from_slice(frame.map_err(|_| "unexpected EOF")?.data_ref().map_or(&[], |data| data));
    }
    read.truncate(MAX_BODY);
    Ok(String::from_utf8_lossy(&read).into_owned())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    fn target(https: bool, host: &str, port: u16, path: &str) -> Target {
        Target { https, host: host.into(), port, path: path.into() }
    }

    #[test]
    fn a_header_may_have_any_text() {
        let action = serde_json::json!({"port": 80, "httpHeaders": [{"name": "city", "value": "Köln"}]});
        let action = serde_json::from_value(action).expect("an action");
        let options = RequestOptions { action: &action, user_agent: "probe", timeout: Duration::ZERO };
        let request = request(&target(false, "a", 80, "/"), &options, true).expect("a request");
        assert_eq!(request.headers()["city"], *"Köln".as_bytes());
    }

    #[test]
    fn redirects_stay_on_the_host() {
        let first = target(false, "10.0.0.1", 8080, "/a/b?c");
        let check = |status: u16, location: &str, expected: Result<Option<&str>, &str>| {
            let next = redirect(&first, &first, status, Some(location));
            match expected {
                Ok(url) => assert_eq!(next.map(|t| t.map(|t| t.to_string())).as_ref().map(Option::as_deref), Ok(url)),
                Err(word) => assert!(next.as_ref().is_err_and(|e| e.contains(word)), "{location}: {next:?}"),
            }
        };
        check(302, "/ready", Ok(Some("http://10.0.0.1:8080/ready")));
        check(307, "d?e=f", Ok(Some("http://10.0.0.1:8080/a/d?e=f")));
        check(301, "https://10.0.0.1/x", Ok(Some("https://10.0.0.1:443/x")));
        check(308, "//10.0.0.1:9090/", Ok(Some("http://10.0.0.1:9090/")));
        check(302, "http://example.com/", Ok(None));
        check(302, "", Ok(None));
        check(304, "/ready", Ok(None));
        check(200, "/ready", Ok(None));
        check(302, "ftp://10.0.0.1/", Err("unsupported protocol scheme"));
        check(302, "http://[", Err("failed to parse Location"));
    }

    /// Serves `answers` to successive connections, and repeats the last one. Returns the port.
    pub(crate) async fn serve(answers: &[&str]) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        let answers: Vec<String> = answers.iter().map(ToString::to_string).collect();
        tokio::spawn(async move {
            for index in 0.. {
                let Ok((mut stream, _)) = listener.accept().await else { return };
                let answer = &answers[index.min(answers.len() - 1)];
                let _ = stream.read(&mut [0; 4096]).await;
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        });
        port
    }

    async fn ask(https: bool, answers: &[&str]) -> Result<(u16, String), String> {
        let target = target(https, "127.0.0.1", serve(answers).await, "/");
        let action = HTTPGetAction::default();
        let options =
            RequestOptions { action: &action, user_agent: "kube-probe/1.36", timeout: Duration::from_secs(30) };
        get(&target, &options).await.map(|answer| (answer.status, answer.body))
    }

    const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
    const ON: &str = "HTTP/1.1 302 Found\r\nlocation: /on\r\ncontent-length: 0\r\n\r\n";
    const AWAY: &str = "HTTP/1.1 302 Found\r\nlocation: http://example.com/\r\ncontent-length: 4\r\n\r\ngone";

    #[tokio::test]
    async fn redirects_are_followed_up_to_a_limit() {
        assert_eq!(ask(false, &[ON, ON, OK]).await, Ok((200, "ok".into())));
        assert_eq!(ask(false, &[ON, AWAY]).await, Ok((302, "gone".into())));
        assert!(ask(false, &[""]).await.expect_err("no answer").ends_with(": EOF"));
        let endless = ask(false, &[ON]).await.expect_err("no end");
        assert!(endless.contains("stopped after 10 redirects"), "{endless}");
        let plain = ask(true, &[OK]).await.expect_err("not encrypted");
        assert!(plain.contains(tls::PLAIN_HTTP_ERROR), "{plain}");
    }
}
