//! A lock in the store, so that only one API server at a time allocates node ports.

use std::time::{Duration, Instant};

use apiserver_storage::store::{Error, Store, Written};
use tokio::sync::oneshot::{self, Receiver, Sender};

/// The holder rewrites the key this often. One that has not done so for `HOLDER_TIMEOUT` is presumed dead.
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
const HOLDER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The lock, which is released on drop.
pub struct NodePortLock {
    _held: Receiver<()>,
}

impl NodePortLock {
    /// Takes the lock in a separate task, so that a request that is cancelled at any point leaves no key behind.
    pub async fn take(store: &Store) -> Result<Self, Error> {
        let ((wanted, held), (sender, receiver)) = (oneshot::channel(), oneshot::channel());
        let key = LockKey {
            store: store.clone(),
            name: format!("{}/ranges/nodeportturn", store.prefix()),
            holder_id: uuid::Uuid::new_v4(),
        };
        tokio::spawn(async move {
            let taken = key.take(&wanted).await;
            let revision = taken.as_ref().ok().copied();
            let _ = sender.send(taken);
            if let Some(revision) = revision {
                key.renew_until_released(revision, wanted).await;
            }
        });
        receiver.await.map_err(|_| Error::Timeout)?.map(|_| Self { _held: held })
    }
}

struct LockKey {
    store: Store,
    name: String,
    holder_id: uuid::Uuid,
}

impl LockKey {
    async fn write(&self, revision: u64) -> Result<Written, Error> {
        self.store.put(&self.name, revision, self.holder_id.as_bytes()).await
    }

    async fn take(&self, wanted: &Sender<()>) -> Result<u64, Error> {
        let (mut holder, mut since) = (0, Instant::now());
        while !wanted.is_closed() {
            match self.write(if since.elapsed() > HOLDER_TIMEOUT { holder } else { 0 }).await? {
                Written::At(revision) => return Ok(revision),
                Written::Conflict(Some(other)) if other.revision == holder => {}
                Written::Conflict(other) => (holder, since) = (other.map_or(0, |other| other.revision), Instant::now()),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Err(Error::Timeout)
    }

    async fn renew_until_released(&self, mut revision: u64, mut wanted: Sender<()>) {
        while tokio::time::timeout(RENEW_INTERVAL, wanted.closed()).await.is_err() {
            if let Ok(Written::At(renewed)) = self.write(revision).await {
                revision = renewed;
            }
        }
        if let Err(error) = self.store.delete(&self.name, revision).await {
            tracing::warn!(%error, "failed to release the NodePort allocation lock in etcd");
        }
    }
}
