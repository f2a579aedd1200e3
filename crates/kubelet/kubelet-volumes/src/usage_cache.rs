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
const PERIOD: Duration = Duration::from_secs(60);
/// How long callers wait for a measurement, counted from its start. After that they get the previous result.
const MAX_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Measurement {
    begun: Instant,
    outcome: Shared<BoxFuture<'static, Option<Disk>>>,
    before: Option<Disk>,
}

/// The measurements of one pod's volumes.
#[derive(Default)]
pub struct UsageCache(Mutex<HashMap<String, Measurement>>);

impl UsageCache {
    pub async fn get(
        &self,
        what: String,
        measure: impl Future<Output = Option<Disk>> + Send + 'static,
    ) -> Option<Disk> {
        let Measurement { begun, outcome, before } = self.current(what, measure);
        tokio::time::timeout_at(begun + MAX_WAIT, outcome).await.unwrap_or(before)
    }

    fn current(&self, what: String, measure: impl Future<Output = Option<Disk>> + Send + 'static) -> Measurement {
        let mut all = self.0.lock();
        let before = match all.get(&what).map(|last| (last, last.outcome.clone().now_or_never())) {
            Some((last, Some(found))) if last.begun.elapsed() >= PERIOD => found,
            Some((last, _)) => return last.clone(),
            None => None,
        };
        let outcome = tokio::spawn(measure).map(|ended| ended.ok().flatten()).boxed().shared();
        all.entry(what).insert_entry(Measurement { begun: Instant::now(), outcome, before }).get().clone()
    }
}

/// Measures a directory. Only a few are measured at a time, however many volumes there are.
pub async fn directory(path: PathBuf) -> Option<Disk> {
    static SLOTS: Semaphore = Semaphore::const_new(4);
    let _guard = SLOTS.acquire().await;
    on_detached_thread(move || Disk::of_directory(&path)).await
}

/// Measures on a detached thread, which does not delay the kubelet's exit.
pub async fn on_detached_thread<T: Send + 'static>(measure: impl FnOnce() -> Option<T> + Send + 'static) -> Option<T> {
    let (tell, told) = oneshot::channel();
    std::thread::Builder::new().spawn(move || tell.send(measure())).ok()?;
    told.await.ok().flatten()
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
        tokio::time::advance(PERIOD).await;
        assert_eq!(used(all.get("v".into(), found(3)).await), Some(3));
        tokio::time::advance(PERIOD).await;
        assert_eq!(used(all.get("v".into(), std::future::pending()).await), Some(3));
        tokio::time::advance(PERIOD).await;
        let asked = Instant::now();
        assert_eq!((used(all.get("v".into(), found(4)).await), asked.elapsed()), (Some(3), Duration::ZERO));
    }
}
