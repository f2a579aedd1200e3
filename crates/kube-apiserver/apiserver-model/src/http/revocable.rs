//! Holds the objects of a response that a client may never read, and frees them at a deadline.
//!
//! A separate task has to free them, because the body of a response is not polled once its client stops reading.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("too old resource version: the client read the response too slowly")]
pub struct Revoked;

pub struct Revocable<T> {
    value: Arc<Mutex<Option<T>>>,
    _expiry_task: AbortOnDropHandle<()>,
}

impl<T: Send + 'static> Revocable<T> {
    /// Keeps `holder` until `due` completes. `due` is dropped when the value is revoked or dropped.
    pub fn until(due: impl Future<Output = ()> + Send + 'static, holder: T) -> Self {
        let value = Arc::new(Mutex::new(Some(holder)));
        let shared = value.clone();
        let recall = tokio::spawn(async move {
            due.await;
            shared.lock().take();
        });
        Self { value, _expiry_task: AbortOnDropHandle::new(recall) }
    }

    pub fn with_value<R>(&self, work: impl FnOnce(&mut T) -> R) -> Result<R, Revoked> {
        self.value.lock().as_mut().map(work).ok_or(Revoked)
    }
}
