//! Logs a warning while a disk write is stalled, which the blocked thread cannot do itself.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::metrics::Metrics;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const WARN_INTERVAL: Duration = Duration::from_secs(10);

pub async fn run(metrics: &Metrics) -> Infallible {
    let mut warned_at: Option<Instant> = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some((what, hung)) = metrics.stalled_disk() else {
            warned_at = None;
            continue;
        };
        if warned_at.is_none_or(|at| at.elapsed() >= WARN_INTERVAL) {
            let took_ms = hung.as_millis();
            tracing::warn!(what, took_ms, "disk write is stalled; check the disk's health and I/O load");
            warned_at = Some(Instant::now());
        }
    }
}
