//! Caches volume measurements, which can be slow or hang: a directory of many files, a CSI driver, an unreachable NFS
//! server. Each is taken on demand, at most once a minute, and never concurrently with itself.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

use crate::disk::Disk;

/// Upstream's `volumeStatsAggPeriod`.
const MEASURE_INTERVAL: Duration = Duration::from_secs(60);
/// How long callers wait for a measurement, counted from its start. After that they get the previous result.
const MAX_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Measurement {
    started_at: Instant,
    outcome: Shared<BoxFuture<'static, Option<Disk>>>,
    previous: Option<Disk>,
}

/// The measurements of one pod's volumes.
#[derive(Default)]
pub struct UsageCache(Mutex<HashMap<String, Measurement>>);

impl UsageCache {
    pub async fn get(&self, key: String, measure: impl Future<Output = Option<Disk>> + Send + 'static) -> Option<Disk> {
        let Measurement { started_at, outcome, previous } = self.start_if_stale(key, measure);
        tokio::time::timeout_at(started_at + MAX_WAIT, outcome).await.unwrap_or(previous)
    }

    fn start_if_stale(&self, key: String, measure: impl Future<Output = Option<Disk>> + Send + 'static) -> Measurement {
        let mut all = self.0.lock();
        let previous = match all.get(&key).map(|last| (last, last.outcome.clone().now_or_never())) {
            Some((last, Some(found))) if last.started_at.elapsed() >= MEASURE_INTERVAL => found,
            Some((last, _)) => return last.clone(),
            None => None,
        };
        let outcome = tokio::spawn(measure).map(|ended| ended.ok().flatten()).boxed().shared();
        all.entry(key).insert_entry(Measurement { started_at: Instant::now(), outcome, previous }).get().clone()
    }
}

/// Measures a directory. Only a few are measured at a time, however many volumes there are.
pub async fn directory_usage(path: PathBuf) -> Option<Disk> {
    static MEASUREMENT_SLOTS: Semaphore = Semaphore::const_new(4);
    let _guard = MEASUREMENT_SLOTS.acquire().await;
    on_detached_thread(move || Disk::measure_directory(&path)).await
}

/// Measures on a detached thread, which does not delay the kubelet's exit.
pub async fn on_detached_thread<T: Send + 'static>(measure: impl FnOnce() -> Option<T> + Send + 'static) -> Option<T> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().spawn(move || sender.send(measure())).ok()?;
    receiver.await.ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hung_measurement_is_awaited_once_and_not_repeated() {
        let all = UsageCache::default();
        let found = |used_bytes| std::future::ready(Some(Disk { used_bytes, ..Disk::default() }));
        let used = |disk: Option<Disk>| disk.map(|disk| disk.used_bytes);
        assert_eq!(used(all.get("v".into(), found(1)).await), Some(1));
        assert_eq!(used(all.get("v".into(), found(2)).await), Some(1));
        tokio::time::advance(MEASURE_INTERVAL).await;
        assert_eq!(used(all.get("v".into(), found(3)).await), Some(3));
        tokio::time::advance(MEASURE_INTERVAL).await;
        assert_eq!(used(all.get("v".into(), std::future::pending()).await), Some(3));
        tokio::time::advance(MEASURE_INTERVAL).await;
        let asked = Instant::now();
        assert_eq!((used(all.get("v".into(), found(4)).await), asked.elapsed()), (Some(3), Duration::ZERO));
    }
}
