//! A lock per object, which writers take only after a conflict. The store's compare-and-swap still decides who wins.
//! Without the lock a slow writer could lose to fast ones forever, although only a write that specifies a
//! resourceVersion may fail with a conflict. Such writes skip the lock, because their version would go stale while they
//! waited.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::sync::{Mutex, OwnedMutexGuard};

/// The locks, by object key. Objects never share one, because the holder of a Service's lock also writes its
/// IPAddresses.
#[derive(Default)]
pub struct KeyedMutex(parking_lot::Mutex<BTreeMap<String, Weak<Mutex<()>>>>);

/// One writer's handle on the lock of an object. It may or may not hold the lock.
pub struct KeyGuard<'a> {
    locks: &'a KeyedMutex,
    key: &'a str,
    held: Option<OwnedMutexGuard<()>>,
}

impl KeyedMutex {
    /// Returns at once if the key is uncontended. Otherwise waits for the lock.
    pub async fn lock_if_contended<'a>(&'a self, key: &'a str) -> KeyGuard<'a> {
        let mutex = self.0.lock().get(key).and_then(Weak::upgrade);
        let held = match mutex {
            Some(mutex) => Some(mutex.lock_owned().await),
            None => None,
        };
        KeyGuard { locks: self, key, held }
    }

    /// Returns the key's lock. When it has to create one, it also removes the unused ones.
    fn mutex(&self, key: &str) -> Arc<Mutex<()>> {
        let mut mutexes = self.0.lock();
        if let Some(mutex) = mutexes.get(key).and_then(Weak::upgrade) {
            return mutex;
        }
        let mutex = Arc::new(Mutex::new(()));
        mutexes.retain(|_, mutex| mutex.strong_count() > 0);
        mutexes.insert(key.to_owned(), Arc::downgrade(&mutex));
        mutex
    }
}

impl KeyGuard<'_> {
    /// Takes the lock after a conflict. Returns true if it had to wait, in which case the object must be read again.
    pub(crate) async fn lock_after_conflict(&mut self) -> bool {
        if self.held.is_some() {
            return false;
        }
        self.held = Some(self.locks.mutex(self.key).lock_owned().await);
        true
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn nobody_waits_for_another_object() {
        let locks = KeyedMutex::default();
        let mut turn = locks.lock_if_contended("k").await;
        assert!(turn.lock_after_conflict().await);
        for key in (0..10_000).map(|n| n.to_string()) {
            assert!(locks.lock_if_contended(&key).now_or_never().is_some(), "{key}");
        }
    }

    #[tokio::test]
    async fn a_writer_keeps_the_lock_after_a_conflict() {
        let locks = KeyedMutex::default();
        let (mut a, mut b) = (locks.lock_if_contended("k").await, locks.lock_if_contended("k").await);
        assert!(a.lock_after_conflict().await);
        assert!(!a.lock_after_conflict().await);
        let newcomer = locks.lock_if_contended("k");
        let mut newcomer = std::pin::pin!(newcomer);
        assert!(futures::poll!(newcomer.as_mut()).is_pending());
        let mut waiting = std::pin::pin!(b.lock_after_conflict());
        assert!(futures::poll!(waiting.as_mut()).is_pending());
        drop(a);
        // Waiters get the lock in arrival order.
        drop(newcomer.await);
        assert!(waiting.await);
    }
}
