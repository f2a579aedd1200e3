//! Keeps API servers from using different copies of the separate Lease store, which have the same location marker.
//!
//! Each server counts up a heartbeat, which it writes first to its Lease store and then to the main store. A copy
//! lacks the newer heartbeats of the servers that use the original. The server that registered first keeps serving.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use etcd_client::{GetOptions, KeyValue};

use super::{Error, Store, read_error};

pub(crate) const PERIOD: Duration = Duration::from_secs(5);
/// A server stays registered this long after it has stopped, so its leaders step down before another copy is used.
const REGISTRATION_TTL: Duration = Duration::from_secs(15);
const RETRY: Duration = Duration::from_secs(1);
/// Much longer than `REGISTRATION_TTL`, because a registration does not expire while the main store has no leader.
const HEARTBEAT_TTL: Duration = Duration::from_secs(300);

pub(crate) const OTHER_COPY: &str = "another API server uses a different copy of the Lease store: give all API servers \
                                     the same --etcd-servers-overrides, and stop the store that is obsolete";

/// This server's registration and heartbeat for the separate Lease store.
pub(crate) struct LeaseStoreUser {
    id: uuid::Uuid,
    count: AtomicU64,
}

/// A heartbeat that the main store has, and this server's Lease store lacks.
pub(crate) struct Conflict {
    key: Vec<u8>,
    count: Option<u64>,
}

fn count(heartbeat: &KeyValue) -> Option<u64> {
    heartbeat.value_str().ok()?.parse().ok()
}

impl LeaseStoreUser {
    pub fn new() -> Self {
        Self { id: uuid::Uuid::new_v4(), count: AtomicU64::new(0) }
    }

    /// Writes one heartbeat. Unregisters and returns the conflict if an earlier server seems to use another copy.
    ///
    /// Only a failed read is an error, because a server must be able to start on a store that is over its quota.
    pub async fn heartbeat(&self, main: &Store, separate: &Store) -> Result<Option<Conflict>, Error> {
        let directory = format!("{}/lease-store-users/", main.prefix);
        let (key, value) = (format!("{directory}{}", self.id), self.count.fetch_add(1, Ordering::Relaxed).to_string());
        let written = separate.put_with_ttl(&key, &value, HEARTBEAT_TTL).await;
        let mut conflict = find_conflict(main, separate, &directory, &key).await?;
        if conflict.is_none() {
            let registered =
                if written.is_ok() { main.put_with_ttl(&key, &value, REGISTRATION_TTL).await } else { written };
            match registered {
                // Another server may have registered since the first check.
                Ok(()) => conflict = find_conflict(main, separate, &directory, &key).await?,
                Err(error) => tracing::warn!(%error, "failed to register as a user of the Lease store"),
            }
        }
        if conflict.is_some()
            && let Err(error) = main.delete_key(&key).await
        {
            tracing::warn!(%error, "failed to unregister as a user of the Lease store");
        }
        Ok(conflict)
    }

    /// Registers this server. Returns false if a running server uses another copy. If that server has stopped, or the
    /// Lease store was restored under it, this waits until its registration expires or its next heartbeat arrives.
    pub async fn register(&self, main: &Store, separate: &Store) -> Result<bool, Error> {
        let mut last: Option<Conflict> = None;
        while let Some(conflict) = self.heartbeat(main, separate).await? {
            if last.is_some_and(|last| last.key == conflict.key && last.count != conflict.count) {
                return Ok(false);
            }
            last = Some(conflict);
            tokio::time::sleep(RETRY).await;
        }
        Ok(true)
    }
}

/// Finds the first server that registered before `own`, and whose heartbeat `separate` lacks.
async fn find_conflict(main: &Store, separate: &Store, directory: &str, own: &str) -> Result<Option<Conflict>, Error> {
    let all = || Some(GetOptions::new().with_prefix());
    // Read the main store first, because heartbeats are written in the opposite order.
    let mut registered = main.range(directory, all()).await.map_err(read_error)?.take_kvs();
    let seen = separate.range(directory, all()).await.map_err(read_error)?.take_kvs();
    registered.sort_by_key(KeyValue::create_revision);
    let is_seen = |user: &KeyValue| seen.iter().any(|one| one.key() == user.key() && count(one) >= count(user));
    let mut earlier = registered.iter().take_while(|user| user.key() != own.as_bytes());
    Ok(earlier.find(|user| !is_seen(user)).map(|user| Conflict { key: user.key().to_vec(), count: count(user) }))
}
