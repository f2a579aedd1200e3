//! Ensures that at most one copy writes to the target of a move, and lets a pod's mount or a deletion cancel it.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use daemon::CancellationToken;
use kubelet_common::keyed_mutex::KeyedMutex;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// The token of each PV's latest receiver, by PV name. It is cancelled once that receiver has ended.
static LATEST_RECEIVERS: Mutex<BTreeMap<String, CancellationToken>> = Mutex::new(BTreeMap::new());
static LOCKS: LazyLock<KeyedMutex> = LazyLock::new(KeyedMutex::default);

/// Exclusive write access to a volume. Its holder must stop when `token` is cancelled.
pub struct ReceiverGuard {
    pub token: CancellationToken,
    _lock: OwnedMutexGuard<()>,
}

impl ReceiverGuard {
    /// Cancels the volume's earlier receivers, and waits until they have stopped.
    pub async fn preempt(name: &str) -> Self {
        let token = CancellationToken::new();
        {
            let mut latest = LATEST_RECEIVERS.lock();
            latest.insert(name.to_owned(), token.clone()).inspect(CancellationToken::cancel);
            latest.retain(|_, token| !token.is_cancelled());
        }
        Self { token, _lock: LOCKS.lock(name).await }
    }
}

impl Drop for ReceiverGuard {
    fn drop(&mut self) {
        self.token.cancel();
    }
}
