//! One token per process, cancelled by SIGTERM or SIGINT; a second signal ends the process at once.

use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Returns the token that the signals cancel. Must be called in a tokio runtime.
pub fn token() -> std::io::Result<CancellationToken> {
    let mut term = signal(SignalKind::terminate())?;
    let mut int = signal(SignalKind::interrupt())?;
    let token = CancellationToken::new();
    let cancelled = token.clone();
    tokio::spawn(async move {
        tokio::select! { _ = term.recv() => {}, _ = int.recv() => {} }
        tracing::info!("shutting down");
        cancelled.cancel();
        tokio::select! { _ = term.recv() => {}, _ = int.recv() => {} }
        tracing::warn!("received a second shutdown signal; exiting without graceful shutdown");
        std::process::exit(130);
    });
    Ok(token)
}

/// Returns a token that is cancelled `delay` after `first` is.
pub fn delayed_token(delay: Duration, first: &CancellationToken) -> CancellationToken {
    let (first, later) = (first.clone(), CancellationToken::new());
    let due = later.clone();
    tokio::spawn(async move {
        first.cancelled().await;
        tokio::time::sleep(delay).await;
        due.cancel();
    });
    later
}
