//! Aborts the response to a client that has stopped reading, which frees its data.
//!
//! The body of such a response is no longer polled, so it cannot end itself. Instead it sets a deadline for the task
//! that sends it. Ending that task resets one stream in HTTP/2, and closes the connection in HTTP/1.1.

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use http_body::{Body, Frame, SizeHint};
use tokio::time::{Instant, Sleep};

use super::reply::{BoxError, ResponseBody};
use super::rope::Rope;

/// HTTP/2 buffers a frame of any size before it polls for the next. Splitting a large event paces it to the client's
/// reads.
const MAX_CHUNK_BYTES: usize = 64 << 10;

/// This much of a response may stay in a connection's buffers for the connection's lifetime.
pub const MAX_BUFFERED_BYTES: usize = 32 << 10;

tokio::task_local! {
    static STATE: Cell<State>;
}

#[derive(Clone, Copy)]
enum State {
    Reading,
    /// The next frame must be polled within this time.
    PendingFrame(Duration),
    /// The next frame was not polled at once, as it usually is, so the stall timer has been started.
    Overdue,
}

/// Marks a frame as being sent. Drop it when the next frame is polled.
pub struct PendingFrame(());

impl PendingFrame {
    pub fn within(timeout: Duration) -> Self {
        set_state(State::PendingFrame(timeout));
        Self(())
    }
}

impl Drop for PendingFrame {
    fn drop(&mut self) {
        set_state(State::Reading);
    }
}

/// Truncates `frame` to its first piece and returns the rest. The last piece may stay buffered indefinitely, so it must
/// not keep the others in memory.
pub fn split_frame(frame: &mut Bytes) -> Option<Bytes> {
    let rest = (frame.len() > MAX_CHUNK_BYTES).then(|| frame.split_off(MAX_CHUNK_BYTES))?;
    Some(if rest.len() > MAX_CHUNK_BYTES { rest } else { Bytes::copy_from_slice(&rest) })
}

/// A response body that must be sent by a deadline, and that holds a value until it has been sent.
///
/// HTTP/2 keeps the last frame buffered after the sending task has ended, when nothing can abort it. So the last byte
/// of a long frame is sent separately: it is polled at once, but accepted only when the bytes before it have been sent.
pub struct DeadlineBody<T> {
    body: ResponseBody,
    last_byte: Option<Rope>,
    _held: (PendingFrame, T),
}

impl<T> DeadlineBody<T> {
    pub fn within(timeout: Duration, body: ResponseBody, held: T) -> Self {
        Self { body, last_byte: None, _held: (PendingFrame::within(timeout), held) }
    }
}

impl<T: Unpin> Body for DeadlineBody<T> {
    type Data = Rope;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Rope>, BoxError>>> {
        if let Some(byte) = self.last_byte.take() {
            return Poll::Ready(Some(Ok(Frame::data(byte))));
        }
        let mut frame = ready!(Pin::new(&mut self.body).poll_frame(cx)?);
        let long = frame.as_mut().and_then(Frame::data_mut).filter(|data| data.remaining() > MAX_BUFFERED_BYTES);
        self.last_byte = long.and_then(Rope::pop);
        Poll::Ready(frame.map(Ok))
    }

    fn size_hint(&self) -> SizeHint {
        let more = u64::from(self.last_byte.is_some());
        self.body.size_hint().exact().map_or_else(SizeHint::default, |left| SizeHint::with_exact(left + more))
    }
}

fn set_state(state: State) {
    // Outside a sending task, there is nothing to abort.
    let _ = STATE.try_with(|cell| cell.set(state));
}

/// Runs a task that sends responses, until it finishes or a frame misses its deadline.
pub async fn abort_on_stall(task: impl Future) {
    let (mut task, mut clock) = (pin!(task), None::<Pin<Box<Sleep>>>);
    let watched = std::future::poll_fn(|cx| {
        if task.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        match STATE.get().get() {
            State::Reading => clock = None,
            State::PendingFrame(timeout) => {
                clock = Some(Box::pin(tokio::time::sleep_until(Instant::now() + timeout)));
                set_state(State::Overdue);
            }
            State::Overdue => {}
        }
        clock.as_mut().map_or(Poll::Pending, |clock| clock.as_mut().poll(cx))
    });
    STATE.scope(Cell::new(State::Reading), watched).await;
}

/// Runs each HTTP/2 stream in a [`abort_on_stall`] task.
#[derive(Clone)]
pub struct Executor(pub tokio::runtime::Handle);

impl<F: Future + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        self.0.spawn(abort_on_stall(task));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_stalled_reader_is_aborted() {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        abort_on_stall(async {
            for reading in [9, 9, 9, 100] {
                let handed = PendingFrame::within(seconds(10));
                sleep(seconds(reading)).await;
                drop(handed);
                sleep(seconds(20)).await;
            }
        })
        .await;
        assert_eq!(start.elapsed(), seconds(3 * 29 + 10));
    }

    #[test]
    fn the_last_piece_is_a_copy() {
        let whole = Bytes::from(vec![7; 2 * MAX_CHUNK_BYTES + 1]);
        let mut second = split_frame(&mut whole.clone()).expect("more");
        let mut last = split_frame(&mut second).expect("more");
        assert_eq!([&second, &last].map(|piece| whole.as_ptr_range().contains(&piece.as_ptr())), [true, false]);
        assert_eq!((second.len(), last.len(), split_frame(&mut last)), (MAX_CHUNK_BYTES, 1, None));
    }
}
