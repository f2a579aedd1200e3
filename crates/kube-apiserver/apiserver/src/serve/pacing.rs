//! Paces the lists and watches of nodes, which arrive by the hundred thousand after a restart.
//!
//! Flow control does not queue them, because each releases its seat before the next one runs. They would queue in the
//! runtime instead, ahead of every step of every write.

use std::time::Duration;

use apiserver_storage::cache::Caches;
use http::{Method, Uri};
use tokio::sync::Semaphore;

/// How many of these requests may start in one round of the runtime's scheduler.
const REQUESTS_PER_ROUND: usize = 32;
/// How long a request waits for the caches here, where it takes far less memory than in the filter chain.
const STARTUP_WAIT: Duration = Duration::from_secs(30);

pub struct Pacer(Semaphore);

impl Pacer {
    pub fn new() -> Self {
        Self(Semaphore::new(REQUESTS_PER_ROUND))
    }

    /// Waits until the request may enter the filter chain.
    pub async fn wait(&self, caches: &Caches) {
        if !caches.is_loaded() {
            // After a timeout, the filter chain refuses it.
            let _ = tokio::time::timeout(STARTUP_WAIT, caches.wait_loaded()).await;
        }
        self.wait_for_turn().await;
    }

    /// The permit is released before the request runs, so a slow request delays no other.
    async fn wait_for_turn(&self) {
        let _permit = self.0.acquire().await;
        tokio::task::yield_now().await;
    }
}

/// Returns whether a request is a watch, or a list by field.
pub fn applies_to(method: &Method, uri: &Uri) -> bool {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    method == Method::GET && parameters.any(|it| it.starts_with("watch=") || it.starts_with("fieldSelector="))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn heartbeats_are_not_paced() {
        let uris = ["/pods?a=b&watch=true", "/secrets?fieldSelector=a", "/leases/n?timeout=10s"].map(Uri::from_static);
        assert_eq!(uris.each_ref().map(|uri| applies_to(&Method::GET, uri)), [true, true, false]);
        assert!(!applies_to(&Method::PUT, &uris[0]));
    }

    #[tokio::test]
    async fn another_request_overtakes_a_storm() {
        const STORM: usize = 2000;
        let shared = Arc::new((Pacer::new(), AtomicUsize::new(0)));
        let storm =
            tokio::task::JoinSet::from_iter(std::iter::repeat_n(shared.clone(), STORM).map(|shared| async move {
                shared.0.wait_for_turn().await;
                shared.1.fetch_add(1, Ordering::Relaxed);
            }));
        let write = tokio::spawn(async move {
            for _ in 0..5 {
                tokio::task::yield_now().await;
            }
            shared.1.load(Ordering::Relaxed)
        });
        assert!(write.await.expect("no panic") < STORM / 2);
        assert_eq!(storm.join_all().await.len(), STORM);
    }
}
