//! Runs the HTTP/2 streams of one connection.
//!
//! Each request gets a task. A watch that has caught up moves into the connection's task, so that an event wakes one
//! task instead of two, and events for several watches share a system call. Nothing waits for more events to arrive.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use apiserver_model::http::stall;
use apiserver_request::connections::detect_idle_watch;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;

/// How many watches are polled between two writes. h2 never shrinks its frame queue, so a larger batch costs memory.
const WATCHES_PER_WRITE: usize = 16;
/// How long watches are polled before other tasks get a turn.
const TIME_SLICE: Duration = Duration::from_millis(1);

type Task = BoxFuture<'static, ()>;

/// The work that waits for a connection's task. It is also the waker of the connection's own future.
#[derive(Default)]
struct ConnectionInbox(Mutex<PendingWork>);

/// The queues are bounded by the number of streams.
#[derive(Default)]
struct PendingWork {
    new_watches: Vec<Task>,
    /// Indexes into [`Driver::watches`].
    woken_watches: VecDeque<usize>,
    is_connection_woken: bool,
    is_closed: bool,
    /// The task's waker. It is `None` while the task runs, because a task that wakes itself also wakes another thread.
    task: Option<Waker>,
}

impl ConnectionInbox {
    fn update_and_wake<T>(&self, change: impl FnOnce(&mut PendingWork) -> T) -> T {
        let mut work = self.0.lock();
        let (result, task) = (change(&mut work), work.task.take());
        drop(work);
        if let Some(task) = task {
            task.wake();
        }
        result
    }

    fn add_watch(&self, watch: Task) {
        // Dropping a stream calls wakers, so it must happen outside the lock.
        let _rejected = self.update_and_wake(|work| {
            work.new_watches.push(watch);
            work.is_closed.then(|| work.new_watches.pop())
        });
    }
}

impl Wake for ConnectionInbox {
    fn wake(self: Arc<Self>) {
        self.update_and_wake(|work| work.is_connection_woken = true);
    }
}

struct WatchWaker {
    inbox: Arc<ConnectionInbox>,
    index: usize,
    is_queued: AtomicBool,
}

impl Wake for WatchWaker {
    fn wake(self: Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.inbox.update_and_wake(|work| work.woken_watches.push_back(self.index));
        }
    }
}

#[derive(Clone)]
pub struct StreamExecutor {
    runtime: Handle,
    inbox: Arc<ConnectionInbox>,
}

impl StreamExecutor {
    pub fn new(runtime: Handle) -> Self {
        Self { runtime, inbox: Arc::default() }
    }

    /// Returns a future that runs `connection` and its watches. The watches end with it.
    pub fn drive(self, connection: Task) -> Task {
        Driver { connection, waker: self.inbox.clone().into(), inbox: self.inbox, watches: Vec::new() }.boxed()
    }
}

impl<F: Future + Send + 'static> hyper::rt::Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        let (mut stream, inbox) = (stall::abort_on_stall(stream).boxed(), self.inbox.clone());
        self.runtime.spawn(async move {
            let is_watch = std::future::poll_fn(|cx| match detect_idle_watch(|| stream.poll_unpin(cx)) {
                (Poll::Ready(()), _) => Poll::Ready(false),
                (Poll::Pending, true) => Poll::Ready(true),
                (Poll::Pending, false) => Poll::Pending,
            });
            if is_watch.await {
                inbox.add_watch(stream);
            }
        });
    }
}

struct Driver {
    connection: Task,
    waker: Waker,
    inbox: Arc<ConnectionInbox>,
    /// Slots are reused, together with their wakers.
    watches: Vec<(Option<Task>, Arc<WatchWaker>)>,
}

impl Driver {
    fn insert(&mut self, watch: Task) {
        let index = self.watches.iter().position(|(slot, _)| slot.is_none()).unwrap_or(self.watches.len());
        if index == self.watches.len() {
            let waker = WatchWaker { inbox: self.inbox.clone(), index, is_queued: false.into() };
            self.watches.push((None, Arc::new(waker)));
        }
        let (slot, waker) = &mut self.watches[index];
        *slot = Some(watch);
        // The next poll replaces the wakers of its former task.
        waker.wake_by_ref();
    }

    /// Polls one batch of woken watches. Returns whether it was full and time remains for another.
    fn poll_watches(&mut self, deadline: Instant) -> bool {
        for _ in 0..WATCHES_PER_WRITE {
            let Some(index) = self.inbox.0.lock().woken_watches.pop_front() else { return false };
            let (slot, waker) = &mut self.watches[index];
            // `swap` rather than `store`, to acquire the writes of a thread that found the flag set.
            waker.is_queued.swap(false, Ordering::AcqRel);
            let waker = Waker::from(waker.clone());
            slot.take_if(|watch| {
                let polled = catch_unwind(AssertUnwindSafe(|| watch.poll_unpin(&mut Context::from_waker(&waker))));
                !matches!(polled, Ok(Poll::Pending))
            });
            if Instant::now() >= deadline {
                return false;
            }
        }
        true
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let (this, deadline) = (self.get_mut(), Instant::now() + TIME_SLICE);
        let mut work = this.inbox.0.lock();
        let (_task, new_watches) = (work.task.take(), std::mem::take(&mut work.new_watches));
        drop(work);
        new_watches.into_iter().for_each(|watch| this.insert(watch));
        let mut has_more = true;
        while has_more {
            has_more = this.poll_watches(deadline);
            this.inbox.0.lock().is_connection_woken = false;
            // Polled even if it was not woken, because `preauth::wait_for_main_runtime` registers no waker.
            if this.connection.poll_unpin(&mut Context::from_waker(&this.waker)).is_ready() {
                return Poll::Ready(());
            }
        }
        let mut work = this.inbox.0.lock();
        if work.is_connection_woken || !work.woken_watches.is_empty() || !work.new_watches.is_empty() {
            drop(work);
            cx.waker().wake_by_ref();
        } else {
            work.task = Some(cx.waker().clone());
        }
        Poll::Pending
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        // The lock is released before the watches are dropped.
        let _work =
            std::mem::replace(&mut *self.inbox.0.lock(), PendingWork { is_closed: true, ..PendingWork::default() });
    }
}

#[cfg(test)]
mod tests {
    use apiserver_request::connections::report_idle_watch;
    use futures::future::pending;
    use hyper::rt::Executor as _;
    use tokio::sync::oneshot;
    use tokio::task::{self, JoinHandle};

    use super::*;

    fn connect() -> (StreamExecutor, JoinHandle<()>) {
        let streams = StreamExecutor::new(Handle::current());
        (streams.clone(), tokio::spawn(streams.drive(pending().boxed())))
    }

    /// Starts a stream that reports in which task it finished.
    fn start(streams: &StreamExecutor, is_watch: bool, body: Task) -> oneshot::Receiver<task::Id> {
        let (report, reported) = oneshot::channel();
        streams.execute(async move {
            if is_watch {
                report_idle_watch();
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            body.await;
            report.send(task::id())
        });
        reported
    }

    #[tokio::test(start_paused = true)]
    async fn only_watches_move_to_the_connection() {
        let (streams, connection) = connect();
        for is_watch in [true, false, true] {
            for stream in Vec::from_iter((0..250).map(|_| start(&streams, is_watch, async {}.boxed()))) {
                assert_eq!(stream.await.expect("it finishes") == connection.id(), is_watch);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_or_panic_ends_only_that_watch() {
        let (streams, connection) = connect();
        let stalls = async {
            let _frame = stall::PendingFrame::within(Duration::from_secs(60));
            pending::<()>().await;
        };
        assert!(start(&streams, true, stalls.boxed()).await.is_err());
        assert!(start(&streams, true, async { panic!("expected by the test") }.boxed()).await.is_err());
        assert_eq!(start(&streams, true, async {}.boxed()).await, Ok(connection.id()));
    }

    #[tokio::test(start_paused = true)]
    async fn watches_end_with_the_connection() {
        let (streams, connection) = connect();
        let open = start(&streams, true, pending().boxed());
        tokio::time::sleep(Duration::from_secs(2)).await;
        connection.abort();
        assert!(open.await.is_err());
        assert!(start(&streams, true, pending().boxed()).await.is_err());
    }
}
