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
const PIECE: usize = 64 << 10;

/// This much of a response may stay in a connection's buffers for the connection's lifetime.
pub const SHORT: usize = 32 << 10;

tokio::task_local! {
    static STATE: Cell<State>;
}

#[derive(Clone, Copy)]
enum State {
    Reading,
    /// The next frame must be polled within this time.
    PendingFrame(Duration),
    /// The timer is running. Usually the next frame is polled at once, and no timer is started.
    Overdue,
}

/// Marks a frame as being sent. Drop it when the next frame is polled.
pub struct PendingFrame(());

impl PendingFrame {
    pub fn within(patience: Duration) -> Self {
        tell(State::PendingFrame(patience));
        Self(())
    }
}

impl Drop for PendingFrame {
    fn drop(&mut self) {
        tell(State::Reading);
    }
}

/// Truncates `frame` to its first piece and returns the rest. The last piece may stay buffered indefinitely, so it must
/// not keep the others in memory.
pub fn cut(frame: &mut Bytes) -> Option<Bytes> {
    let rest = (frame.len() > PIECE).then(|| frame.split_off(PIECE))?;
    Some(if rest.len() > PIECE { rest } else { Bytes::copy_from_slice(&rest) })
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
    pub fn within(patience: Duration, body: ResponseBody, held: T) -> Self {
        Self { body, last_byte: None, _held: (PendingFrame::within(patience), held) }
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
        let long = frame.as_mut().and_then(Frame::data_mut).filter(|data| data.remaining() > SHORT);
        self.last_byte = long.and_then(Rope::pop);
        Poll::Ready(frame.map(Ok))
    }

    fn size_hint(&self) -> SizeHint {
        let more = u64::from(self.last_byte.is_some());
        self.body.size_hint().exact().map_or_else(SizeHint::default, |left| SizeHint::with_exact(left + more))
    }
}

fn tell(state: State) {
    // Outside a sending task, there is nothing to abort.
    let _ = STATE.try_with(|cell| cell.set(state));
}

/// Runs a task that sends responses, until it finishes or a frame misses its deadline.
pub async fn bounded(task: impl Future) {
    let (mut task, mut clock) = (pin!(task), None::<Pin<Box<Sleep>>>);
    let watched = std::future::poll_fn(|cx| {
        if task.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        match STATE.get().get() {
            State::Reading => clock = None,
            State::PendingFrame(patience) => {
                clock = Some(Box::pin(tokio::time::sleep_until(Instant::now() + patience)));
                tell(State::Overdue);
            }
            State::Overdue => {}
        }
        clock.as_mut().map_or(Poll::Pending, |clock| clock.as_mut().poll(cx))
    });
    STATE.scope(Cell::new(State::Reading), watched).await;
}

/// Runs each HTTP/2 stream in a [`bounded`] task.
#[derive(Clone)]
pub struct Executor(pub tokio::runtime::Handle);

impl<F: Future + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        self.0.spawn(bounded(task));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_stays_and_a_stalled_one_goes() {
        let (begun, seconds) = (Instant::now(), Duration::from_secs);
        bounded(async {
            for reading in [9, 9, 9, 100] {
                let handed = PendingFrame::within(seconds(10));
                sleep(seconds(reading)).await;
                drop(handed);
                sleep(seconds(20)).await;
            }
        })
        .await;
        assert_eq!(begun.elapsed(), seconds(3 * 29 + 10));
    }

    #[test]
    fn the_last_piece_is_a_copy() {
        let whole = Bytes::from(vec![7; 2 * PIECE + 1]);
        let mut second = cut(&mut whole.clone()).expect("more");
        let mut last = cut(&mut second).expect("more");
        assert_eq!([&second, &last].map(|piece| whole.as_ptr_range().contains(&piece.as_ptr())), [true, false]);
        assert_eq!((second.len(), last.len(), cut(&mut last)), (PIECE, 1, None));
    }
}
