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
    turns: &'a KeyedMutex,
    key: &'a str,
    held: Option<OwnedMutexGuard<()>>,
}

impl KeyedMutex {
    /// Returns at once if the key is uncontended. Otherwise waits for the lock.
    pub async fn begin<'a>(&'a self, key: &'a str) -> KeyGuard<'a> {
        let line = self.0.lock().get(key).and_then(Weak::upgrade);
        let held = match line {
            Some(line) => Some(line.lock_owned().await),
            None => None,
        };
        KeyGuard { turns: self, key, held }
    }

    /// Returns the key's lock. When it has to create one, it also removes the unused ones.
    fn line(&self, key: &str) -> Arc<Mutex<()>> {
        let mut lines = self.0.lock();
        if let Some(line) = lines.get(key).and_then(Weak::upgrade) {
            return line;
        }
        let line = Arc::new(Mutex::new(()));
        lines.retain(|_, line| line.strong_count() > 0);
        lines.insert(key.to_owned(), Arc::downgrade(&line));
        line
    }
}

impl KeyGuard<'_> {
    /// Takes the lock after a conflict. Returns true if it had to wait, in which case the object must be read again.
    pub async fn lost(&mut self) -> bool {
        if self.held.is_some() {
            return false;
        }
        self.held = Some(self.turns.line(self.key).lock_owned().await);
        true
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn nobody_waits_for_another_object() {
        let turns = KeyedMutex::default();
        let mut turn = turns.begin("k").await;
        assert!(turn.lost().await);
        for key in (0..10_000).map(|n| n.to_string()) {
            assert!(turns.begin(&key).now_or_never().is_some(), "{key}");
        }
    }

    #[tokio::test]
    async fn who_loses_waits_and_then_stays_ahead() {
        let turns = KeyedMutex::default();
        let (mut a, mut b) = (turns.begin("k").await, turns.begin("k").await);
        assert!(a.lost().await);
        assert!(!a.lost().await);
        let newcomer = turns.begin("k");
        let mut newcomer = std::pin::pin!(newcomer);
        assert!(futures::poll!(newcomer.as_mut()).is_pending());
        let mut waiting = std::pin::pin!(b.lost());
        assert!(futures::poll!(waiting.as_mut()).is_pending());
        drop(a);
        // Waiters get the lock in arrival order.
        drop(newcomer.await);
        assert!(waiting.await);
    }
}
