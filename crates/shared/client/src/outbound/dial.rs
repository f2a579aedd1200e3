//! Opens the byte streams that HTTP runs over.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, select_ok};
use futures::{FutureExt as _, TryFutureExt as _};
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use tower::{BoxError, Service, ServiceExt as _};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const NEXT_SERVER_DELAY: Duration = Duration::from_millis(250);

type Dialing = BoxFuture<'static, Result<Stream, BoxError>>;

/// A type-erased connector. The default opens TCP connections.
#[derive(Clone)]
pub struct Dial(Arc<dyn Fn(Uri) -> Dialing + Send + Sync>);

impl Default for Dial {
    fn default() -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        Self::new(tcp)
    }
}

impl Dial {
    /// Wraps a hyper connector.
    pub fn new<S>(connector: S) -> Self
    where
        S: Service<Uri> + Clone + Send + Sync + 'static,
        S::Response: Read + Write + Connection + Send + Unpin + 'static,
        S::Error: Into<BoxError>,
        S::Future: Send,
    {
        Self::from_fn(move |url| {
            let erase = |io: S::Response| Stream { io: Box::new(io), is_forwarded: false };
            connector.clone().oneshot(url).map_ok(erase).err_into::<BoxError>().boxed()
        })
    }

    pub(super) fn from_fn(open: impl Fn(Uri) -> Dialing + Send + Sync + 'static) -> Self {
        Self(Arc::new(open))
    }

    pub(super) fn open(&self, url: Uri) -> Dialing {
        (self.0)(url)
    }

    /// Unless `servers` is empty, connects to the first of them that accepts. Each has a head start over the next, as
    /// in RFC 8305, so a host that is switched off costs a quarter of a second.
    pub(super) fn race_servers(self, servers: Vec<Uri>) -> Self {
        if servers.is_empty() {
            return self;
        }
        Self::from_fn(move |_| {
            let attempts = servers.iter().cloned().zip(0_u32..).map(|(server, nth)| {
                let dial = self.clone();
                async move {
                    if nth > 0 {
                        tokio::time::sleep(NEXT_SERVER_DELAY * nth).await;
                    }
                    dial.open(server).await
                }
                .boxed()
            });
            select_ok(attempts).map_ok(|(first, _)| first).boxed()
        })
    }
}

impl Service<Uri> for Dial {
    type Response = Stream;
    type Error = BoxError;
    type Future = Dialing;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Dialing {
        self.open(url)
    }
}

trait Io: Read + Write + Connection + Send + Unpin {}

impl<T: Read + Write + Connection + Send + Unpin> Io for T {}

/// A connection that a [`Dial`] opened.
pub struct Stream {
    io: Box<dyn Io>,
    is_forwarded: bool,
}

impl Stream {
    /// Marks a connection to a proxy that expects absolute URLs in requests.
    pub(super) fn via_http_proxy(self) -> Self {
        Self { is_forwarded: true, ..self }
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        let connected = self.io.connected();
        if self.is_forwarded { connected.proxy(true) } else { connected }
    }
}

impl Read for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io).poll_read(cx, buffer)
    }
}

impl Write for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use hyper_util::client::legacy::connect::HttpInfo;

    use super::*;

    #[tokio::test]
    async fn the_next_is_taken_when_one_refuses() {
        let open = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = open.local_addr().expect("bound");
        let closed = tokio::net::TcpSocket::new_v4().expect("a socket");
        closed.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let [closed, open] = [closed.local_addr().expect("bound"), address]
            .map(|address| format!("https://{address}").parse::<Uri>().expect("a URL"));
        let stream = Dial::default().race_servers(vec![closed.clone(), open]).open(closed.clone()).await;
        let mut extras = http::Extensions::new();
        stream.expect("the second").connected().get_extras(&mut extras);
        assert_eq!(extras.get::<HttpInfo>().map(HttpInfo::remote_addr), Some(address));
        assert!(Dial::default().race_servers(Vec::new()).open(closed).await.is_err());
    }
}
