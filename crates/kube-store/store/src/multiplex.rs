//! Runs a connection and all of its calls in one task. See docs/design/store.md.
//!
//! The streams of an HTTP/2 connection share one lock and one socket. As separate tasks, calls would contend for that
//! lock, and each would wake the connection for a single response. Here the task reads all available requests and polls
//! the calls that are ready, so a batch's responses leave in one write. This limits a connection to one CPU.
//!
//! Invariants
//! - A call's work on this task takes about as long as receiving or sending its bytes. Longer work uses [`run_in_task`].
//! - The calls and the connection wake each other without involving the runtime, which would wake another thread
//!   needlessly.
//! - The task yields after [`MAX_POLL_ROUNDS`] rounds.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use tokio::task::unconstrained;
use tokio_util::task::AbortOnDropHandle;

use crate::error::RequestError;
use crate::wake_flag::WakeFlag;

/// The most rounds per poll. Reading, writing and flushing take one round each.
const MAX_POLL_ROUNDS: usize = 4;

type Call = BoxFuture<'static, ()>;

/// A hyper executor that queues a connection's calls for [`Executor::run`], instead of spawning a task for each.
#[derive(Clone, Default)]
pub struct Executor(Arc<Mutex<Vec<Call>>>);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, call: F) {
        // A panic has already been logged, and must end only this call.
        self.0.lock().push(Box::pin(AssertUnwindSafe(call).catch_unwind().map(drop)));
    }
}

impl Executor {
    /// Runs a connection that uses this executor, together with its calls.
    pub async fn run<T>(self, connection: impl Future<Output = T>) -> T {
        let mut connection = pin!(connection);
        let mut connection_task = ConnectionTask {
            accepted: self,
            calls: FuturesUnordered::new(),
            wakes: [WakeFlag::new(), WakeFlag::new()],
        };
        let ended = poll_fn(|cx| connection_task.poll(connection.as_mut(), cx)).await;
        if !connection_task.calls.is_empty() {
            // The remaining calls must still read their last messages and see that the connection is closed.
            tokio::spawn(connection_task.calls.collect::<()>());
        }
        ended
    }
}

/// Runs work that may take long in a separate task, so that the connection is not blocked.
pub async fn run_in_task<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RequestError> + Send + 'static,
) -> Result<T, RequestError> {
    match AbortOnDropHandle::new(tokio::spawn(async { work() })).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        Err(_) => Err(RequestError::Stopped),
    }
}

struct ConnectionTask {
    accepted: Executor,
    calls: FuturesUnordered<Call>,
    /// The wake-ups of the connection and of the calls, in that order.
    wakes: [WakeFlag; 2],
}

impl ConnectionTask {
    fn poll<F: Future>(&mut self, mut connection: Pin<&mut F>, cx: &mut Context<'_>) -> Poll<F::Output> {
        self.wakes.iter().for_each(WakeFlag::stop_forwarding);
        let [of_connection, of_calls] = &self.wakes;
        for _ in 0..MAX_POLL_ROUNDS {
            let before = self.calls.len();
            if of_connection.take_woken() {
                let polled = connection.as_mut().poll(&mut of_connection.context());
                self.calls.extend(self.accepted.0.lock().drain(..));
                if polled.is_ready() {
                    return polled;
                }
            }
            if of_calls.take_woken() || self.calls.len() > before {
                // Tokio's cooperative budget is sized for a single call. The work here is bounded by the data already
                // read and the room to write, and neither grows until the connection is polled again.
                let _ = unconstrained(self.calls.by_ref().collect::<()>()).poll_unpin(&mut of_calls.context());
            }
        }
        self.wakes.iter().for_each(|wakes| wakes.forward_to(cx.waker()));
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::channel::oneshot;
    use futures::future::join_all;
    use hyper::rt::Executor as _;

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(30);

    /// Submits a call as a connection does, and returns its result.
    fn call<T: Send + 'static>(to: &Executor, call: impl Future<Output = T> + Send + 'static) -> oneshot::Receiver<T> {
        let (answer, answered) = oneshot::channel();
        to.execute(call.map(|done| drop(answer.send(done))));
        answered
    }

    /// Returns the result of a poll, and whether the task was woken since the previous one.
    fn poll<F: Future>(task: &WakeFlag, running: Pin<&mut F>) -> (Poll<F::Output>, bool) {
        task.take_woken();
        (running.poll(&mut task.context()), task.take_woken())
    }

    #[test]
    fn calls_that_need_not_wait_are_answered_without_the_runtime() {
        let executor = Executor::default();
        let connection = async { join_all((0..20).map(|n| call(&executor, async move { n }))).await };
        let polled = poll(&WakeFlag::new(), pin!(executor.clone().run(connection)));
        assert_eq!(polled, (Poll::Ready((0..20).map(Ok).collect()), false));
    }

    #[test]
    fn a_call_wakes_the_task_that_sleeps() {
        let (executor, task, (apply, applied)) = (Executor::default(), WakeFlag::new(), oneshot::channel());
        let mut running = pin!(executor.clone().run(call(&executor, applied)));
        assert_eq!(poll(&task, running.as_mut()), (Poll::Pending, false));
        apply.send(7).expect("it waits");
        assert!(task.take_woken());
        assert_eq!(poll(&task, running), (Poll::Ready(Ok(Ok(7))), false));
    }

    #[test]
    fn a_busy_connection_lets_others_run_and_comes_back() {
        let executor = Executor::default();
        let connection = async { while call(&executor, async {}).await.is_ok() {} };
        assert_eq!(poll(&WakeFlag::new(), pin!(executor.clone().run(connection))), (Poll::Pending, true));
    }

    #[test]
    fn a_panic_ends_its_call_alone() {
        let executor = Executor::default();
        let calls = [call(&executor, async { panic!("a bug") }), call(&executor, async { 1 })];
        let (polled, _) = poll(&WakeFlag::new(), pin!(executor.run(join_all(calls))));
        assert_eq!(polled, Poll::Ready(vec![Err(oneshot::Canceled), Ok(1)]));
    }

    #[tokio::test]
    async fn calls_outlive_their_connection() {
        let executor = Executor::default();
        let last = call(&executor, async { "read" });
        executor.run(async {}).await;
        assert_eq!(tokio::time::timeout(DEADLINE, last).await, Ok(Ok("read")));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn long_work_holds_no_other_call_up() {
        let (executor, (begin, begun), (end, ended)) =
            (Executor::default(), oneshot::channel(), std::sync::mpsc::channel());
        let long =
            call(&executor, run_in_task(move || Ok(begin.send(()).is_ok() && ended.recv_timeout(DEADLINE).is_ok())));
        executor.execute(begun.map(move |_| end.send(()).expect("it is still at work")));
        assert_eq!(executor.run(long).await, Ok(Ok(true)));
    }
}
