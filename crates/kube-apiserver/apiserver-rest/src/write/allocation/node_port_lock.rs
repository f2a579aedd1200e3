//! A lock in the store, so that only one API server at a time allocates node ports.

use std::time::{Duration, Instant};

use apiserver_storage::store::{Error, Store, Written};
use tokio::sync::oneshot::{self, Receiver, Sender};

/// The holder rewrites the key every `RENEWAL`. A holder that has not done so for `LONGEST` is presumed dead.
const RENEWAL: Duration = Duration::from_secs(2);
const LONGEST: Duration = Duration::from_secs(10);
const ASK_AGAIN: Duration = Duration::from_millis(20);

/// The lock, which is released on drop.
pub struct NodePortLock {
    _held: Receiver<()>,
}

impl NodePortLock {
    /// Takes the lock in a separate task, so that a request that is cancelled at any point leaves no key behind.
    pub async fn take(store: &Store) -> Result<Self, Error> {
        let ((wanted, held), (tell, told)) = (oneshot::channel(), oneshot::channel());
        let key = Key {
            store: store.clone(),
            name: format!("{}/ranges/nodeportturn", store.prefix()),
            own: uuid::Uuid::new_v4(),
        };
        tokio::spawn(async move {
            let taken = key.take(&wanted).await;
            let revision = taken.as_ref().ok().copied();
            let _ = tell.send(taken);
            if let Some(revision) = revision {
                key.hold(revision, wanted).await;
            }
        });
        told.await.map_err(|_| Error::Timeout)?.map(|_| Self { _held: held })
    }
}

struct Key {
    store: Store,
    name: String,
    own: uuid::Uuid,
}

impl Key {
    async fn write(&self, revision: u64) -> Result<Written, Error> {
        self.store.put(&self.name, revision, self.own.as_bytes()).await
    }

    async fn take(&self, wanted: &Sender<()>) -> Result<u64, Error> {
        let (mut holder, mut since) = (0, Instant::now());
        while !wanted.is_closed() {
            match self.write(if since.elapsed() > LONGEST { holder } else { 0 }).await? {
                Written::At(revision) => return Ok(revision),
                Written::Conflict(Some(other)) if other.revision == holder => {}
                Written::Conflict(other) => (holder, since) = (other.map_or(0, |other| other.revision), Instant::now()),
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
        Err(Error::Timeout)
    }

    async fn hold(&self, mut revision: u64, mut wanted: Sender<()>) {
        while tokio::time::timeout(RENEWAL, wanted.closed()).await.is_err() {
            if let Ok(Written::At(renewed)) = self.write(revision).await {
                revision = renewed;
            }
        }
        if let Err(error) = self.store.delete(&self.name, revision).await {
            tracing::warn!(%error, "failed to release the NodePort allocation lock in etcd");
        }
    }
}
