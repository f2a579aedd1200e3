//! Measures how a flood of unauthenticated clients affects the p99 latency of an authenticated one, in alternating
//! rounds with and without the flood.
//!
//! A real flood would use its own CPUs. This one runs on one thread at idle priority, and yields at every step, because
//! the kernel would let even that thread run until the next tick.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use pki::{Authority, CertAndKey, Leaf};
use rustls::ClientConfig;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

use super::{Flags, NAMESPACE};
use crate::api::connection::{ApiRequest, Connection};
use crate::api::server::Server;

const ROUNDS: usize = 3;
/// The number of authenticated requests per round, and the interval between them.
const REQUESTS: usize = 1_000;
const REQUEST_INTERVAL: Duration = Duration::from_millis(2);
const NEW_CLIENTS: usize = 100;
const REQUEST_HEAD: &str = "GET /api/v1/pods HTTP/1.1\r\nhost: a\r\n";
/// A JWT with `alg=none`.
const TOKEN: &str = "authorization: Bearer eyJhbGciOiJub25lIn0.eyJzdWIiOiJhZG1pbiJ9.\r\n\r\n";

/// A kind of flood. Each of its clients connects, and keeps sending for as long as the server responds.
struct Flood {
    name: &'static str,
    clients: usize,
    transport: Transport,
    sent: fn() -> Vec<u8>,
}

#[derive(Clone, Copy, PartialEq)]
enum Transport {
    Plain,
    Tls,
    /// The client disconnects after the handshake, as one that expected another server name does.
    HandshakeOnly,
    Expired,
    WrongCa,
}

const fn flood(name: &'static str, clients: usize, transport: Transport, sent: fn() -> Vec<u8>) -> Flood {
    Flood { name, clients, transport, sent }
}

fn request() -> Vec<u8> {
    format!("{REQUEST_HEAD}\r\n").into()
}

const FLOODS: [Flood; 10] = [
    flood("silent", 2_000, Transport::Plain, Vec::new),
    flood("slowloris", 2_000, Transport::Tls, || REQUEST_HEAD.into()),
    flood("plain-http", 64, Transport::Plain, request),
    flood("tls-1.1", 64, Transport::Plain, || {
        [&[22, 3, 1, 0, 45, 1, 0, 0, 41, 3, 2][..], &[0; 32], &[0, 0, 2, 0xc0, 9, 1, 0]].concat()
    }),
    flood("handshakes", 64, Transport::HandshakeOnly, Vec::new),
    flood("expired", 64, Transport::Expired, request),
    flood("wrong-authority", 64, Transport::WrongCa, request),
    flood("giant-headers", 64, Transport::Tls, || format!("{REQUEST_HEAD}x: {}", "y".repeat(2 << 20)).into()),
    flood("smuggling", 64, Transport::Tls, || {
        format!("{REQUEST_HEAD}content-length: 0\r\ncontent-length: 9\r\n\r\n{REQUEST_HEAD}\r\n").into()
    }),
    flood("bad-tokens", 64, Transport::Tls, || format!("{REQUEST_HEAD}{TOKEN}").into()),
];

/// The API server under the flood.
struct Target {
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    /// The number of connections and responses that the flood has had.
    attempts: AtomicU64,
}

pub async fn measure(flags: &Flags) -> Result<Value> {
    let server = Server::start(&flags.bin, &flags.dir).await?;
    let user = server.connections(1).await?.remove(0);
    let mut line = json!({"unit": "us"});
    for flood in &FLOODS {
        let (address, tls) = server.unauthenticated_target(flood.identity(&server.ca)?)?;
        let target = Arc::new(Target { address, tls, attempts: 0.into() });
        let (mut calm, mut flooded, mut lasted) = (Vec::new(), Vec::new(), Duration::ZERO);
        let (mut calm_arrivals, mut arrivals) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            calm_arrivals.extend(new_client_latencies(&server).await?);
            calm.extend(latencies(&user).await?);
            let (stop, begun) = (CancellationToken::new(), Instant::now());
            let (stops, target) = (stop.clone().drop_guard(), target.clone());
            let clients = std::thread::spawn(move || flood.run(&target, &stop));
            flooded.extend(latencies(&user).await?);
            arrivals.extend(new_client_latencies(&server).await?);
            drop(stops);
            lasted += begun.elapsed();
            clients.join().expect("flood clients finish")?;
        }
        let rate = (target.attempts.swap(0, Ordering::Relaxed) as f64 / lasted.as_secs_f64()).round();
        ensure!(rate > 0.0, "the unauthenticated flood did not reach the API server");
        let [calm, flooded, new_calm, new] = [calm, flooded, calm_arrivals, arrivals].map(p99);
        let ratio = (100.0 * flooded as f64 / calm as f64).round() / 100.0;
        line[flood.name] = json!({"p99_calm": calm, "p99": flooded, "ratio": ratio, "p99_new_calm": new_calm, "p99_new": new, "attempts_per_second": rate});
        ensure!(
            flags.max_slowdown.is_none_or(|most| ratio < most),
            "flood ({}) exceeded --max-slowdown: {line}",
            flood.name
        );
    }
    Ok(line)
}

async fn latencies(user: &Connection) -> Result<Vec<Duration>> {
    let (mut all, mut pace) = (Vec::new(), tokio::time::interval(REQUEST_INTERVAL));
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for _ in 0..REQUESTS {
        pace.tick().await;
        let begun = Instant::now();
        user.send(ApiRequest::get(NAMESPACE)).await?;
        all.push(begun.elapsed());
    }
    Ok(all)
}

/// Returns the latencies of authenticated clients that connect for a single request.
async fn new_client_latencies(server: &Server) -> Result<Vec<Duration>> {
    let mut all = Vec::new();
    for _ in 0..NEW_CLIENTS {
        tokio::time::sleep(REQUEST_INTERVAL).await;
        let begun = Instant::now();
        server.connections(1).await?[0].send(ApiRequest::get(NAMESPACE)).await?;
        all.push(begun.elapsed());
    }
    Ok(all)
}

fn p99(mut all: Vec<Duration>) -> u128 {
    all.sort();
    all[all.len() * 99 / 100].as_micros()
}

impl Flood {
    fn identity(&self, ca: &CertAndKey) -> Result<Option<CertAndKey>> {
        let (ca, at) = match (self.transport, Timestamp::now()) {
            (Transport::Expired, now) => (ca.clone(), now - SignedDuration::from_hours(24 * 800)),
            (Transport::WrongCa, now) => (Authority::create("kubernetes", now)?, now),
            _ => return Ok(None),
        };
        Ok(Some(Authority::load(&ca)?.issue(&Leaf::client("admin", Some("system:masters")), at)?))
    }

    fn run(&self, target: &Target, stop: &CancellationToken) -> Result<()> {
        let thread = nix::unistd::gettid().to_string();
        let idle = std::process::Command::new("chrt").args(["--idle", "--pid", "0", &thread]).status();
        ensure!(idle.context("cannot run chrt")?.success(), "chrt has failed");
        let sent = (self.sent)();
        let client = async || {
            while !stop.is_cancelled() {
                // The result is ignored, because the server rejects these clients in many ways.
                let mut attempt = std::pin::pin!(self.attempt(target, &sent));
                let step = std::future::poll_fn(|cx| {
                    std::thread::yield_now();
                    attempt.as_mut().poll(cx)
                });
                let _ = step.await;
            }
        };
        let all = futures::future::join_all((0..self.clients).map(|_| client()));
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(stop.run_until_cancelled(all));
        Ok(())
    }

    async fn attempt(&self, target: &Target, sent: &[u8]) -> std::io::Result<()> {
        let socket = TcpStream::connect(target.address).await?;
        socket.set_zero_linger()?;
        if self.transport == Transport::Plain {
            return self.send_repeatedly(socket, target, sent).await;
        }
        let stream = TlsConnector::from(target.tls.clone()).connect(target.address.ip().into(), socket).await?;
        self.send_repeatedly(stream, target, sent).await
    }

    async fn send_repeatedly(
        &self,
        mut stream: impl AsyncReadExt + AsyncWriteExt + Unpin,
        target: &Target,
        sent: &[u8],
    ) -> std::io::Result<()> {
        loop {
            target.attempts.fetch_add(1, Ordering::Relaxed);
            for piece in sent.chunks(32 << 10) {
                stream.write_all(piece).await?;
                std::thread::yield_now();
            }
            stream.flush().await?;
            if self.transport == Transport::HandshakeOnly
                || stream.read(&mut [0; 2048]).await? == 0
                || self.transport == Transport::Plain
            {
                return Ok(());
            }
        }
    }
}
