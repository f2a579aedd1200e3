//! Lets concurrent requests share one connection attempt.
//!
//! hyper learns only from the TLS handshake that a server speaks HTTP/2. Until then it dials once for every request, so
//! after an API server restart each of a kubelet's watches would cost the server a handshake.

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use http::Uri;
use hyper_util::client::legacy::connect::Connection as _;
use parking_lot::Mutex;
use tower::BoxError;

use super::dial::{Dial, Stream};

/// How long a waiting request delays its failure. hyper hands a new HTTP/2 connection to all waiting requests, except
/// those whose own connection attempt has already failed.
const HTTP2_HANDOVER_WAIT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, thiserror::Error)]
#[error("a concurrent connection attempt failed: {0}")]
struct DialError(String);

struct DialOutcome {
    is_http2: Result<bool, DialError>,
    /// The connection or the error. The first request that sees it takes it.
    result: Mutex<Option<Result<Stream, BoxError>>>,
}

/// A connection attempt. Every waiting request polls it, because the request that began it may no longer be polled.
type Attempt = BoxFuture<'static, Arc<DialOutcome>>;

/// Wraps the connector of one hyper client.
pub(super) fn coalesce(dial: Dial) -> Dial {
    let attempts = Mutex::new(HashMap::new());
    Dial::from_fn(move |url| {
        let (attempt, dial) = (join_or_start_dial(&mut attempts.lock(), &dial, &url), dial.clone());
        async move {
            let outcome = attempt.await;
            let result = outcome.result.lock().take();
            if let Some(result) = result {
                return result;
            }
            if !outcome.is_http2.clone()? {
                return dial.open(url).await;
            }
            tokio::time::sleep(HTTP2_HANDOVER_WAIT).await;
            Err("the new connection was closed".into())
        }
        .boxed()
    })
}

/// Returns the unfinished attempt for a URL, or a new one.
fn join_or_start_dial(attempts: &mut HashMap<Uri, WeakShared<Attempt>>, dial: &Dial, url: &Uri) -> Shared<Attempt> {
    attempts.retain(|_, attempt| attempt.upgrade().is_some_and(|attempt| attempt.peek().is_none()));
    attempts.get(url).and_then(WeakShared::upgrade).unwrap_or_else(|| {
        let attempt = dial.open(url.clone()).map(|result| {
            let is_http2 = result.as_ref().map(|stream| stream.connected().is_negotiated_h2()).map_err(to_dial_error);
            Arc::new(DialOutcome { is_http2, result: Mutex::new(Some(result)) })
        });
        let attempt = attempt.boxed().shared();
        attempts.extend(attempt.downgrade().map(|weak| (url.clone(), weak)));
        attempt
    })
}

fn to_dial_error(error: &BoxError) -> DialError {
    let first: &(dyn Error + 'static) = &**error;
    let causes = std::iter::successors(Some(first), |&error| error.source());
    DialError(Vec::from_iter(causes.map(ToString::to_string)).join(": "))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use hyper_util::rt::{TokioExecutor, TokioIo};
    use kube::client::Body;
    use pki::{Authority, Leaf};

    use super::*;
    use crate::outbound::{Settings, Transport};

    /// Sends 20 requests at once to a server with this ALPN protocol. Returns the numbers of responses and of dials.
    async fn burst(protocol: &'static str) -> (usize, usize) {
        let (dir, now) = (tempfile::tempdir().expect("a directory"), jiff::Timestamp::now());
        let ca = Authority::load(&Authority::create("ca", now).expect("a CA")).expect("valid");
        let leaf = ca.issue(&Leaf::server("api", vec!["127.0.0.1".into()]), now).expect("issued");
        let [cert, key] = [("tls.crt", &*leaf.cert_pem), ("tls.key", &*leaf.key_pem)].map(|(name, pem)| {
            std::fs::write(dir.path().join(name), pem).expect("writable");
            dir.path().join(name)
        });
        let pair = daemon::tls::ReloadingCert::load(&cert, &key).expect("a pair");
        let tls = daemon::tls::server_config(pair, daemon::tls::ClientAuth::None, &[protocol]).expect("valid");
        let tls = tokio_rustls::TlsAcceptor::from(Arc::new(tls));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("https://{}", listener.local_addr().expect("bound"));
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(stream) = tls.accept(stream).await else { continue };
                tokio::spawn(async move {
                    let empty = |_| async { Ok::<_, Infallible>(http::Response::new(String::new())) };
                    let server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                    drop(server.serve_connection(TokioIo::new(stream), hyper::service::service_fn(empty)).await);
                });
            }
        });
        let dials = Arc::new(AtomicUsize::new(0));
        let counted = dials.clone();
        let dial = Dial::from_fn(move |url| {
            counted.fetch_add(1, Ordering::Relaxed);
            Dial::default().open(url)
        });
        let transport = Transport::new(Settings { insecure: true, http2: true, dial, ..Settings::default() });
        let transport = transport.expect("valid");
        let send = |_| transport.clone().send(http::Request::get(&url).body(Body::empty()).expect("valid"));
        let responses = futures::future::join_all((0..20).map(send)).await;
        (responses.iter().flatten().count(), dials.load(Ordering::Relaxed))
    }

    #[tokio::test]
    async fn concurrent_requests_share_one_handshake_or_its_failure() {
        assert_eq!(burst("h2").await, (20, 1));
        assert_eq!(burst("unknown").await, (0, 1));
        assert_eq!(burst("http/1.1").await.0, 20);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_not_polled_blocks_no_other() {
        let dials = AtomicUsize::new(0);
        let dial = coalesce(Dial::from_fn(move |_| {
            let number = dials.fetch_add(1, Ordering::Relaxed);
            tokio::task::yield_now().map(move |()| Err(number.to_string().into())).boxed()
        }));
        let mut suspended = dial.open(Uri::default());
        assert!(futures::poll!(&mut suspended).is_pending());
        for expected in ["0", "1"] {
            let result =
                tokio::time::timeout(HTTP2_HANDOVER_WAIT, dial.open(Uri::default())).await.expect("not blocked");
            assert_eq!(result.err().map(|error| error.to_string()).as_deref(), Some(expected));
        }
    }
}
