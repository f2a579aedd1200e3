//! Cancels the waits in work that a pod no longer needs.
//!
//! Dropping the whole future is unsafe, because a CSI call or a blocking mount could then complete after the cleanup.
//! So the work runs in a [`scope`], and marks each wait that can be abandoned with [`interruptible`].

use daemon::CancellationToken;

/// The error of an abandoned wait.
pub const CANCELED: &str = "context canceled";

tokio::task_local! {
    static TOKEN: CancellationToken;
}

/// Runs `work` to its end. Its interruptible waits fail once `token` is cancelled.
pub fn scope<F: Future>(token: CancellationToken, work: F) -> impl Future<Output = F::Output> {
    TOKEN.scope(token, Box::pin(work))
}

/// Returns the token of the current scope. Outside a scope it is never cancelled.
pub fn token() -> CancellationToken {
    TOKEN.try_with(CancellationToken::clone).unwrap_or_default()
}

/// Fails if the current scope is cancelled.
pub fn check_cancelled() -> Result<(), String> {
    if token().is_cancelled() { Err(CANCELED.to_owned()) } else { Ok(()) }
}

/// Awaits `wait`, or drops it and fails when the current scope is cancelled.
pub fn interruptible<F: Future>(wait: F) -> impl Future<Output = Result<F::Output, String>> {
    let wait = Box::pin(wait);
    async move { token().run_until_cancelled(wait).await.ok_or_else(|| CANCELED.to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_marked_waits_are_abandoned() {
        let work = async {
            token().cancel();
            tokio::task::yield_now().await;
            interruptible(std::future::pending::<()>()).await
        };
        assert_eq!(scope(CancellationToken::new(), work).await, Err(CANCELED.to_owned()));
        assert_eq!(interruptible(async { 1 }).await, Ok(1));
    }
}
