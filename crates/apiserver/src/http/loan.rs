//! Objects that wait to be sent to a reader who may never take them.
//!
//! A task has to take them away: nobody polls the body of a response whose client has stopped reading.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::reply::BoxError;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("too old resource version: the objects were read too slowly")]
pub struct Recalled;

pub struct Loan<T> {
    lent: Arc<Mutex<Option<T>>>,
    _recall: AbortOnDropHandle<()>,
}

impl<T: Send + 'static> Loan<T> {
    /// `due` is dropped when the loan ends, either way.
    pub fn until(due: impl Future<Output = ()> + Send + 'static, holder: T) -> Self {
        let lent = Arc::new(Mutex::new(Some(holder)));
        let shared = lent.clone();
        let recall = tokio::spawn(async move {
            due.await;
            shared.lock().take();
        });
        Self { lent, _recall: AbortOnDropHandle::new(recall) }
    }

    pub fn with<R>(&self, work: impl FnOnce(&mut T) -> R) -> Result<R, Recalled> {
        self.lent.lock().as_mut().map(work).ok_or(Recalled)
    }
}

/// An error breaks the response off, so that nobody takes the beginning of a list for all of it.
impl<B: Body<Error = BoxError> + Unpin + Send + 'static> Body for Loan<B> {
    type Data = B::Data;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<B::Data>, BoxError>>> {
        self.with(|body| Pin::new(body).poll_frame(cx))?
    }

    fn size_hint(&self) -> SizeHint {
        self.with(|body| body.size_hint()).unwrap_or_default()
    }
}
