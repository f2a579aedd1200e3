//! Isolates the work that unauthenticated clients can cause from the requests of users. A connection is accepted on
//! separate pre-auth threads, and stays there until its first request header has arrived. Responses to failed
//! authentication are rate-limited.

use std::cell::Cell;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Mutex;
use tokio_util::task::AbortOnDropHandle;

/// The interval between two rejections to one address. It slows a client that waits for responses, and so limits how
/// fast it fills the audit log.
const REJECTION_INTERVAL: Duration = Duration::from_millis(1);
/// The longest that a rejection waits in its queue.
const MAX_REJECTION_DELAY: Duration = Duration::from_secs(10);
/// The number of queues. Addresses are assigned to them by a randomly keyed hash.
const QUEUES: usize = 64;

/// The bytes that a connection may send before its first request. Each further read is rate-limited like a rejection.
const UNTHROTTLED_BYTES: usize = 32 << 10;
/// How long a pre-auth thread runs before it yields the CPU.
const TIME_SLICE: Duration = Duration::from_micros(150);
/// A yield that takes this long means that other threads had more than one request to run, so the machine is busy.
const BUSY_THRESHOLD: Duration = Duration::from_millis(2);

thread_local! {
    static RUNS_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
    static IS_PREAUTH: Cell<bool> = const { Cell::new(false) };
}

pub struct PreAuth {
    /// The main runtime, which serves requests.
    pub main_runtime: Handle,
    /// The pre-auth runtime. It is `None` only during drop.
    threads: Option<Runtime>,
    queues: [Arc<Mutex<()>>; QUEUES],
    hasher: RandomState,
}

impl PreAuth {
    pub fn new() -> io::Result<Self> {
        let half = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2));
        let mut threads = Builder::new_multi_thread();
        let threads = threads.worker_threads(half).thread_name("preauth").on_thread_start(|| IS_PREAUTH.set(true));
        Ok(Self {
            main_runtime: Handle::current(),
            threads: Some(threads.enable_all().build()?),
            queues: std::array::from_fn(|_| Arc::default()),
            hasher: RandomState::new(),
        })
    }

    /// Runs `work` on the pre-auth threads. Dropping the future cancels it.
    pub async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> Option<T> {
        AbortOnDropHandle::new(self.threads.as_ref()?.spawn(work)).await.ok()
    }

    /// Polls a connection until `has_request` returns true, then moves it to the main runtime. `has_request` is checked
    /// only after each poll.
    pub async fn receive(&self, mut connection: BoxFuture<'static, ()>, has_request: impl Fn() -> bool) {
        let goes_on = std::future::poll_fn(|cx| match connection.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(false),
            Poll::Pending if has_request() => Poll::Ready(true),
            Poll::Pending => Poll::Pending,
        });
        if goes_on.await {
            self.main_runtime.spawn(connection);
        }
    }

    pub async fn throttle_rejection(&self, address: IpAddr) {
        rate_limit(self.queue(address)).await;
    }

    pub fn socket(&self, stream: TcpStream, address: IpAddr) -> Socket {
        Socket { stream: Some(stream), is_on_main_runtime: false, read: 0, queue: self.queue(address), delay: None }
    }

    fn queue(&self, address: IpAddr) -> Arc<Mutex<()>> {
        self.queues[self.hasher.hash_one(address) as usize % QUEUES].clone()
    }
}

async fn rate_limit(queue: Arc<Mutex<()>>) {
    if let Ok(_turn) = tokio::time::timeout(MAX_REJECTION_DELAY, queue.lock()).await {
        tokio::time::sleep(REJECTION_INTERVAL).await;
    }
}

/// Yields the CPU. Otherwise a thread that waits for it may run only at the kernel's next tick, milliseconds later. On
/// a busy machine the pre-auth thread then runs for as long as it has waited, or users could not connect.
pub fn yield_cpu() {
    let offered = Instant::now();
    if RUNS_UNTIL.get().is_none_or(|until| until <= offered) {
        std::thread::yield_now();
        let waited = offered.elapsed();
        RUNS_UNTIL.set(Some(offered + waited + if waited < BUSY_THRESHOLD { TIME_SLICE } else { waited }));
    }
}

impl Drop for PreAuth {
    fn drop(&mut self) {
        self.threads.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// Holds a request until [`PreAuth`] has moved its connection to the main runtime, which polls it again.
pub async fn wait_for_main_runtime() {
    std::future::poll_fn(|_| if IS_PREAUTH.get() { Poll::Pending } else { Poll::Ready(()) }).await;
}

/// A socket that moves to the main runtime with its connection, so that its readiness does not depend on threads that
/// unauthenticated clients can keep busy.
pub struct Socket {
    /// `None` if moving it failed.
    stream: Option<TcpStream>,
    is_on_main_runtime: bool,
    /// The bytes read on pre-auth threads.
    read: usize,
    queue: Arc<Mutex<()>>,
    /// The rate limit delay before the next read.
    delay: Option<BoxFuture<'static, ()>>,
}

impl Socket {
    fn stream(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        if IS_PREAUTH.get() {
            yield_cpu();
        } else if !self.is_on_main_runtime {
            (self.is_on_main_runtime, self.delay) = (true, None);
            self.stream = self.stream.take().map(|stream| TcpStream::from_std(stream.into_std()?)).transpose()?;
        }
        self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !IS_PREAUTH.get() {
            return self.stream()?.poll_read(cx, into);
        }
        if let Some(delay) = &mut self.delay {
            ready!(delay.as_mut().poll(cx));
            self.delay = None;
        }
        let before = into.filled().len();
        ready!(self.stream()?.poll_read(cx, into))?;
        self.read += into.filled().len() - before;
        if self.read > UNTHROTTLED_BYTES {
            self.delay = Some(Box::pin(rate_limit(self.queue.clone())));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{OnceLock, mpsc};

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rejections_are_throttled_for_a_limited_time() {
        let preauth = PreAuth::new().expect("a thread");
        for (count, takes) in [(100, 100 * REJECTION_INTERVAL), (20_000, MAX_REJECTION_DELAY)] {
            let start = Instant::now();
            futures::future::join_all((0..count).map(|_| preauth.throttle_rejection([10, 0, 0, 1].into()))).await;
            assert!((takes..=2 * takes).contains(&start.elapsed()), "{:?}", start.elapsed());
        }
    }

    #[tokio::test]
    async fn requests_are_served_while_preauth_threads_are_blocked() {
        let preauth = Arc::new(PreAuth::new().expect("a thread"));
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let mut client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
        let (accepted, peer) = listener.accept().expect("a client");
        accepted.set_nonblocking(true).expect("a socket");
        let (host, asked) = (preauth.clone(), Arc::new(OnceLock::new()));
        let received = preauth.run(async move {
            let (mut socket, asks) =
                (host.socket(TcpStream::from_std(accepted).expect("a socket"), peer.ip()), asked.clone());
            let echo = async move {
                while let Ok(byte) = socket.read_u8().await {
                    asks.get_or_init(|| ());
                    wait_for_main_runtime().await;
                    socket.write_u8(byte).await.expect("written");
                }
            };
            host.receive(Box::pin(echo), || asked.get().is_some()).await;
        });
        let mut echoed = async |byte| {
            client.write_u8(byte).await.expect("written");
            tokio::time::timeout(MAX_REJECTION_DELAY, client.read_u8()).await.expect("in time").expect("an answer")
        };
        assert_eq!(tokio::join!(echoed(1), received), (1, Some(())));
        let threads = preauth.threads.as_ref().expect("running");
        let stand_still = |_| {
            let ((stands, standing), (go, gone)) = (mpsc::channel(), mpsc::channel::<()>());
            threads.spawn(async move { stands.send(()).map(|()| gone.recv()) });
            standing.recv().map(|()| go).expect("a thread has taken it")
        };
        let _held: Vec<_> = (0..threads.metrics().num_workers()).map(stand_still).collect();
        assert_eq!(echoed(2).await, 2);
    }

    #[tokio::test]
    async fn a_long_request_header_is_throttled() {
        let preauth = Arc::new(PreAuth::new().expect("a thread"));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let mut client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
        let (accepted, peer) = listener.accept().await.expect("a client");
        let (mut socket, queue) = (preauth.socket(accepted, peer.ip()), preauth.queue(peer.ip()));
        let read = preauth.run(async move {
            let ahead = queue.lock().await;
            socket.read_exact(&mut vec![0; UNTHROTTLED_BYTES + 1]).await.expect("at once");
            assert!(futures::poll!(Box::pin(socket.read_u8())).is_pending(), "it is not its turn");
            drop(ahead);
            socket.read_u8().await.expect("in its turn")
        });
        client.write_all(&vec![7; UNTHROTTLED_BYTES + 2]).await.expect("written");
        assert_eq!(read.await, Some(7));
    }
}
