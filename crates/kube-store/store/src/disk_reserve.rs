//! Keeps disk space reserved for the WAL and the checkpoint.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(60);

pub async fn run(dirs: [PathBuf; 2]) -> Infallible {
    loop {
        for dir in dirs.clone() {
            let refill = move || {
                if let Err(error) = raftlog::reserve::refill(&dir) {
                    tracing::warn!(%error, dir = %dir.display(), "failed to reserve disk space");
                }
            };
            // A panic is logged where it happens.
            let _ = tokio::task::spawn_blocking(refill).await;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
