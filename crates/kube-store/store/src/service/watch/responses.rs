//! The buffer between a watch stream's task and its client.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use futures::Stream;
use parking_lot::Mutex;
use tonic::Status;

use crate::pb::etcdserverpb as pb;
use crate::wake_flag::WakeFlag;

/// The most responses that are buffered per stream.
const MAX_UNSENT: usize = 16;

pub type WatchResult = Result<pb::WatchResponse, Status>;

/// The responses that the client has not read yet.
#[derive(Clone, Default)]
pub struct Responses(Arc<Mutex<VecDeque<WatchResult>>>);

impl Responses {
    /// Waits until the buffer has room. This needs no waker, because the reader of the buffer also polls the task.
    pub async fn send(&self, response: WatchResult) {
        poll_fn(|_| if self.has_room() { Poll::Ready(()) } else { Poll::Pending }).await;
        self.0.lock().push_back(response);
    }

    fn has_room(&self) -> bool {
        self.0.lock().len() < MAX_UNSENT
    }

    fn take(&self) -> Option<WatchResult> {
        self.0.lock().pop_front()
    }
}

/// The stream of a task's responses. Polling it drives the task.
pub struct ResponseStream<F> {
    task: Option<Pin<Box<F>>>,
    responses: Responses,
    /// Avoids polling the task needlessly, because the transport polls three times per response.
    wakes: WakeFlag,
    /// The buffer was full, so the task may be waiting for room.
    filled: bool,
}

impl<F> ResponseStream<F> {
    pub fn new(task: F, responses: Responses) -> ResponseStream<F> {
        ResponseStream { task: Some(Box::pin(task)), responses, wakes: WakeFlag::new(), filled: false }
    }
}

impl<F: Future<Output = ()>> Stream for ResponseStream<F> {
    type Item = WatchResult;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> Poll<Option<WatchResult>> {
        let ResponseStream { task, responses, wakes, filled } = &mut *self;
        if wakes.take_woken() || *filled {
            task.take_if(|task| task.as_mut().poll(&mut wakes.context()).is_ready());
            *filled = !responses.has_room();
        }
        match (responses.take(), task) {
            // No waker is needed, because the transport polls again until there is no response.
            (Some(response), _) => Poll::Ready(Some(response)),
            (None, Some(_)) => {
                wakes.forward_to(cx.waker());
                Poll::Pending
            }
            (None, None) => Poll::Ready(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, StreamExt as _};

    use super::*;

    #[test]
    fn a_task_that_waited_for_room_goes_on_without_being_woken() {
        let responses = Responses::default();
        let task = async {
            for _ in 0..3 * MAX_UNSENT {
                responses.send(Ok(pb::WatchResponse::default())).await;
            }
        };
        assert_eq!(ResponseStream::new(task, responses.clone()).count().now_or_never(), Some(3 * MAX_UNSENT));
    }
}
