//! etcd leases for keys that expire (Events). All keys written within a minute share one, so that many Events do not
//! need a lease each. A key may therefore outlive its TTL by up to a minute.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::Client;
use tokio::sync::Mutex;

use super::Error;
use super::retry::with_retries;

const REUSE_WINDOW: Duration = Duration::from_secs(60);
/// The most keys per lease. Revoking a lease deletes all its keys in one transaction.
const MAX_KEYS: u32 = 1000;

#[derive(Clone, Default)]
pub struct Leases(Arc<Mutex<Option<SharedLease>>>);

struct SharedLease {
    id: i64,
    ttl: Duration,
    granted: Instant,
    keys: u32,
}

impl Leases {
    pub async fn forget_shared_lease(&self) {
        *self.0.lock().await = None;
    }

    pub async fn get(&self, client: &Client, ttl: Duration) -> Result<i64, Error> {
        let mut current = self.0.lock().await;
        if let Some(lease) =
            current.as_mut().filter(|l| l.ttl == ttl && l.granted.elapsed() < REUSE_WINDOW && l.keys < MAX_KEYS)
        {
            lease.keys += 1;
            return Ok(lease.id);
        }
        let seconds = i64::try_from((ttl + REUSE_WINDOW).as_secs()).unwrap_or(i64::MAX);
        let id = with_retries(Error::Lease, |_| async { client.lease_client().grant(seconds, None).await }).await?.id();
        *current = Some(SharedLease { id, ttl, granted: Instant::now(), keys: 1 });
        Ok(id)
    }
}
