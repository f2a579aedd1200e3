//! Tracks keys that failed to decrypt, and retries them: a restored key or KMS plugin changes nothing in the store.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Store;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How many keys are retried in one interval.
const RETRY_BATCH: usize = 16;

#[derive(Default)]
pub(super) struct Undecryptable {
    keys: Mutex<BTreeSet<String>>,
    added: Notify,
}

impl Undecryptable {
    /// Returns whether the key is new.
    pub(super) fn insert(&self, key: &str) -> bool {
        let is_new = self.keys.lock().insert(key.to_owned());
        self.added.notify_one();
        is_new
    }

    /// Returns the next batch in key order, wrapping around at the end.
    fn batch_after(&self, last: &str) -> Vec<String> {
        let keys = self.keys.lock();
        let later = keys.range::<str, _>((Bound::Excluded(last), Bound::Unbounded));
        later.chain(keys.iter()).take(RETRY_BATCH.min(keys.len())).cloned().collect()
    }
}

impl Store {
    /// Waits until a key that failed to decrypt is readable or gone, and returns it.
    pub(crate) async fn next_decryptable(&self) -> String {
        let mut last = String::new();
        loop {
            let batch = self.undecryptable.batch_after(&last);
            if batch.is_empty() {
                self.undecryptable.added.notified().await;
                continue;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
            for key in batch {
                if self.get(&key).await.is_ok() {
                    return key;
                }
                last = key;
            }
        }
    }

    pub(crate) fn retry_undecryptable(&self, key: &str) {
        self.undecryptable.insert(key);
    }

    /// Stops retrying the keys for which `is_settled` returns true.
    pub(crate) fn forget_undecryptable(&self, is_settled: impl Fn(&str) -> bool) {
        self.undecryptable.keys.lock().retain(|key| !is_settled(key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_wrap_around_without_repeating_a_key() {
        let keys = Undecryptable::default();
        assert_eq!(["a", "b", "c", "a"].map(|key| keys.insert(key)), [true, true, true, false]);
        assert_eq!(keys.batch_after("b"), ["c", "a", "b"]);
        (0..100).for_each(|nth| assert!(keys.insert(&nth.to_string())));
        assert_eq!(keys.batch_after("").len(), RETRY_BATCH);
    }
}
