//! Objects that wait to be sent to a reader who may never take them.
//!
//! As long as the ring reaches back to the revision of a list, every object of that list is in the cache or in the ring, and
//! the reader keeps nothing alive. Once it does not, the list is taken away. A task has to do that: nobody polls the body of a
//! response whose client has stopped reading.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::Cache;
use crate::http::reply::BoxError;

/// For how long a reader may keep what a cache had at a revision.
pub struct Terms {
    pub cache: Arc<Cache>,
    pub revision: u64,
    /// At least for this long; it is looked at again as often.
    pub period: Duration,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("too old resource version: the objects were read too slowly")]
pub struct Recalled;

pub struct Loan<T> {
    lent: Arc<Mutex<Option<T>>>,
    _recall: AbortOnDropHandle<()>,
}

impl Terms {
    pub fn lend<T: Send + 'static>(self, holder: T) -> Loan<T> {
        let lent = Arc::new(Mutex::new(Some(holder)));
        let shared = lent.clone();
        let recall = tokio::spawn(async move {
            self.expired().await;
            shared.lock().take();
        });
        Loan { lent, _recall: AbortOnDropHandle::new(recall) }
    }

    async fn expired(&self) {
        loop {
            tokio::time::sleep(self.period).await;
            if self.cache.is_retired() || self.cache.state.read().ring.floor() > self.revision {
                return;
            }
        }
    }
}

impl<T> Loan<T> {
    pub fn with<R>(&self, work: impl FnOnce(&mut T) -> R) -> Result<R, Recalled> {
        self.lent.lock().as_mut().map(work).ok_or(Recalled)
    }
}

/// An error breaks the response off, so that nobody takes the beginning of a list for all of it.
impl<B: Body<Error = BoxError> + Unpin> Body for Loan<B> {
    type Data = B::Data;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<B::Data>, BoxError>>> {
        self.with(|body| Pin::new(body).poll_frame(cx))?
    }

    fn size_hint(&self) -> SizeHint {
        self.with(|body| body.size_hint()).unwrap_or_default()
    }
}
