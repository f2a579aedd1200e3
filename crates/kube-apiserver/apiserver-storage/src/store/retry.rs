//! Retries requests on another member, because they fail during a leader election or after a member stops. etcd's own
//! client does this for reads. Here writes are retried too, because each is a compare-and-swap: if one succeeded but
//! its response was lost, the retry fails the compare, and `Swap::resolve_lost_response` recognizes the value.

use std::error::Error as _;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tonic::Code;

use super::Error;

/// The deadline for all attempts of one request.
const DEADLINE: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// Retries until a call succeeds or fails with a permanent error. `call` receives the number of the attempt.
pub(super) async fn with_retries<T, F: Future<Output = Result<T, etcd_client::Error>>>(
    wrap: fn(etcd_client::Error) -> Error,
    mut call: impl FnMut(usize) -> F,
) -> Result<T, Error> {
    let deadline = Instant::now() + DEADLINE;
    let mut backoff = BACKOFF_MIN;
    let mut last = None;
    for attempt in 0.. {
        match timeout_at(deadline, Box::pin(call(attempt))).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) if is_transient(&error) && Instant::now() + backoff < deadline => {
                tracing::debug!(%error, attempt, "etcd request failed; retrying");
                last = Some(error);
            }
            Ok(Err(error)) => return Err(wrap(error)),
            Err(_) => break,
        }
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
    if let Some(error) = last {
        tracing::warn!(%error, "etcd request timed out");
    }
    Err(Error::Timeout)
}

impl Error {
    /// Returns whether the store was unreachable or had no leader for all tries.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self, Self::Read(cause) | Self::Write(cause) | Self::Lease(cause) if is_transient(cause))
    }
}

/// Returns whether the error is transient: there is no leader, or the connection broke.
fn is_transient(error: &etcd_client::Error) -> bool {
    match error {
        etcd_client::Error::GRpcStatus(status) => status.code() == Code::Unavailable || is_connection_error(status),
        etcd_client::Error::TransportError(_) => true,
        _ => false,
    }
}

/// Returns whether the connection broke. Transport errors have a source, and errors from the server do not.
fn is_connection_error(status: &tonic::Status) -> bool {
    status.source().is_some() && matches!(status.code(), Code::Unknown | Code::Internal | Code::Cancelled)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn refused(code: Code) -> etcd_client::Error {
        etcd_client::Error::GRpcStatus(tonic::Status::new(code, "etcdserver: leader changed"))
    }

    fn broken() -> etcd_client::Error {
        let mut status = tonic::Status::new(Code::Unknown, "transport error");
        status.set_source(std::sync::Arc::new(std::io::Error::from(std::io::ErrorKind::BrokenPipe)));
        etcd_client::Error::GRpcStatus(status)
    }

    #[tokio::test(start_paused = true)]
    async fn only_transient_errors_are_retried() {
        let cases: [(fn() -> etcd_client::Error, usize); 4] = [
            (|| refused(Code::Unavailable), 4),
            (broken, 4),
            (|| refused(Code::Unknown), 1),
            (|| refused(Code::ResourceExhausted), 1),
        ];
        for (fails, tries) in cases {
            let tried = Cell::new(0);
            let answer = with_retries(Error::Read, |attempt| {
                assert_eq!(attempt, tried.replace(tried.get() + 1));
                async move { if attempt == 3 { Ok(()) } else { Err(fails()) } }
            });
            assert_eq!(answer.await.is_ok(), tries == 4, "{}", fails());
            assert_eq!(tried.get(), tries, "{}", fails());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retries_stop_at_the_deadline() {
        let began = Instant::now();
        let silent = with_retries(Error::Read, |_| std::future::pending::<Result<(), _>>()).await;
        assert!(matches!(silent, Err(Error::Timeout)) && began.elapsed() >= DEADLINE);
        let began = Instant::now();
        let refusing = with_retries(Error::Read, |_| async { Err::<(), _>(refused(Code::Unavailable)) }).await;
        assert!(matches!(refusing, Err(Error::Read(_))) && began.elapsed() < DEADLINE, "the reason is handed on");
    }
}
