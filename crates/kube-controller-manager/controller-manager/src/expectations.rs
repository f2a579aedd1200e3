//! Tracks a controller's writes until they appear in its informer caches.
//!
//! A key is not planned again until every write of its last plan is visible, because a stale cache would cause
//! duplicate pods. A write is visible once the cache holds that version or a later one, or has moved past it without
//! the object. Unlike upstream's counters, this cannot be thrown off by a lost response. A write that never appears
//! expires.
//!
//! This relies on `resourceVersion` values of one resource being comparable, which Kubernetes guarantees since v1.35.

use std::collections::HashMap;
use std::time::Duration;

use client::Key;
use controllers::Kind;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long to wait for a write to appear, the same as upstream's expectations timeout.
pub const TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The state of an object in the cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CachedVersion {
    pub uid: String,
    pub version: u64,
    pub deleting: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptedWrite {
    pub kind: Kind,
    pub key: Key,
    pub uid: String,
    pub version: u64,
    pub deleted: bool,
}

impl AcceptedWrite {
    /// `found` is the cached object with the same key, and `newest` the highest resourceVersion that the cache has
    /// received.
    pub fn is_visible(&self, found: Option<&CachedVersion>, newest: u64) -> bool {
        match found {
            Some(seen) if self.deleted => seen.deleting || seen.uid != self.uid,
            Some(seen) => seen.version >= self.version,
            None => self.deleted || newest >= self.version,
        }
    }
}

#[derive(Default)]
pub struct Expectations {
    pending: Mutex<HashMap<Key, (Instant, Vec<AcceptedWrite>)>>,
}

impl Expectations {
    pub fn expect(&self, key: &Key, written: Vec<AcceptedWrite>) {
        if !written.is_empty() {
            self.pending.lock().insert(key.clone(), (Instant::now(), written));
        }
    }

    pub fn first_awaited_kind(&self, key: &Key) -> Option<Kind> {
        Some(self.pending.lock().get(key)?.1.first()?.kind.clone())
    }

    /// Whether all writes for `key` are visible or have expired. Forgets the visible ones.
    pub fn satisfied(&self, key: &Key, visible: impl Fn(&AcceptedWrite) -> bool) -> bool {
        let mut pending = self.pending.lock();
        let Some((since, writes)) = pending.get_mut(key) else { return true };
        writes.retain(|write| !visible(write));
        let done = writes.is_empty() || since.elapsed() > TIMEOUT;
        if done {
            pending.remove(key);
        }
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(deleted: bool, found: Option<(&str, u64, bool)>, newest: u64, expected: bool) {
        let kind = Kind::of::<k8s_openapi::api::core::v1::Pod>();
        let written = AcceptedWrite { kind, key: Key::new("ns", "p"), uid: "u".into(), version: 10, deleted };
        let seen = found.map(|(uid, version, deleting)| CachedVersion { uid: uid.into(), version, deleting });
        assert_eq!(written.is_visible(seen.as_ref(), newest), expected, "{found:?} at {newest}");
    }

    #[test]
    fn a_write_is_visible_once_the_cache_reached_it() {
        check(false, None, 9, false);
        check(false, None, 10, true);
        check(false, Some(("u", 9, false)), 20, false);
        check(false, Some(("u", 10, false)), 10, true);
        check(false, Some(("predecessor", 3, false)), 3, false);
        check(false, Some(("successor", 12, false)), 12, true);
    }

    #[test]
    fn a_deletion_is_visible_when_the_object_goes() {
        check(true, Some(("u", 9, false)), 20, false);
        check(true, Some(("u", 11, true)), 11, true);
        check(true, Some(("other", 12, false)), 12, true);
        check(true, None, 0, true);
    }

    #[test]
    fn a_key_waits_for_all_its_writes() {
        let kind = Kind::of::<k8s_openapi::api::core::v1::Pod>();
        let write = |name: &str| AcceptedWrite {
            kind: kind.clone(),
            key: Key::new("ns", name),
            uid: name.into(),
            version: 1,
            deleted: false,
        };
        let expectations = Expectations::default();
        let key = Key::new("ns", "set");
        assert!(expectations.satisfied(&key, |_| false));
        expectations.expect(&key, vec![write("a"), write("b")]);
        assert!(!expectations.satisfied(&key, |write| write.uid == "a"));
        assert!(expectations.satisfied(&key, |write| write.uid == "b"));
        assert!(expectations.satisfied(&key, |_| false));
    }
}
