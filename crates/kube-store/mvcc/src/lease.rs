//! Leases. [`Leases`] holds them with their keys, and is replicated. [`Expiry`] holds their deadlines, and exists only
//! in the leader's memory.
//!
//! They are separate because a renewal must not cost a log entry. A new leader gives every lease its full TTL again, so
//! a lease may live longer than its TTL, but never shorter.
//!
//! # Worked example
//!
//! ```text
//! at 0 s    grant 7 for 10 s, put k with it     Leases { 7: 10 s, {k} }    Expiry { 7: 10 s }
//! at 6 s    7 is kept alive                     as before                  Expiry { 7: 16 s }
//! at 8 s    another member becomes leader       as before                  Expiry { 7: 18 s }, its own
//! at 18 s   7 expires, revoked via the log      Leases { }, k is deleted   Expiry { }
//! ```
//!
//! A put without the lease, or with another one, detaches the key. A revocation deletes the keys that are attached at
//! that time.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;

use crate::error::Error;

/// The longest TTL that etcd accepts, which is about 285 years.
const MAX_TTL_SECONDS: i64 = 9_000_000_000;
/// The size that a lease counts against the quota, without its keys.
pub const LEASE_BYTES: usize = 300;
/// A new leader spreads out the deadlines of leases with at least this many keys. Lock leases still expire on time.
const MIN_STAGGERED_KEYS: usize = 100;
const STAGGERED_KEYS_PER_MS: u64 = 4;

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Lease {
    pub ttl_seconds: i64,
    pub keys: BTreeSet<Bytes>,
}

#[derive(Debug, Default)]
pub struct Leases {
    by_id: BTreeMap<i64, Lease>,
}

impl Leases {
    pub fn grant(&mut self, id: i64, ttl_seconds: i64) -> Result<(), Error> {
        if id == 0 {
            return Err(Error::LeaseNotFound);
        }
        if ttl_seconds > MAX_TTL_SECONDS {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.by_id.contains_key(&id) {
            return Err(Error::LeaseExists);
        }
        let keys = BTreeSet::new();
        self.by_id.insert(id, Lease { ttl_seconds, keys });
        Ok(())
    }

    pub fn get(&self, id: i64) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (i64, &Lease)> {
        self.by_id.iter().map(|(id, lease)| (*id, lease))
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(crate) fn remove(&mut self, id: i64) -> Option<Lease> {
        self.by_id.remove(&id)
    }

    /// Moves a key from the lease of its old version to that of its new one. 0 means no lease.
    pub(crate) fn reattach_key(&mut self, key: &Bytes, from: i64, to: i64) {
        if from == to {
            return;
        }
        if let Some(lease) = self.by_id.get_mut(&from) {
            lease.keys.remove(key);
        }
        if let Some(lease) = self.by_id.get_mut(&to) {
            lease.keys.insert(key.clone());
        }
    }
}

/// The deadline of each lease, on the caller's monotonic clock.
#[derive(Debug, Default)]
pub struct Expiry {
    deadlines: HashMap<i64, u64>,
    queue: BTreeSet<(u64, i64)>,
}

impl Expiry {
    /// Gives every lease its full TTL again, for a new or restarted leader.
    ///
    /// Deadlines of leases with many keys are spread out, because deleting all Events at once would stall other writes.
    pub fn for_new_leader(leases: &Leases, now_ms: u64) -> Expiry {
        let mut expiry = Expiry::default();
        let mut large = Vec::new();
        for (id, lease) in leases.iter() {
            expiry.renew(id, lease.ttl_seconds, now_ms);
            if lease.keys.len() >= MIN_STAGGERED_KEYS {
                large.push((expiry.deadlines[&id], id, lease.keys.len() as u64));
            }
        }
        large.sort_unstable();
        let mut earliest = 0;
        for (deadline, id, keys) in large {
            let deadline = deadline.max(earliest);
            expiry.set_deadline(id, deadline);
            earliest = deadline.saturating_add(keys / STAGGERED_KEYS_PER_MS);
        }
        expiry
    }

    pub fn renew(&mut self, id: i64, ttl_seconds: i64, now_ms: u64) {
        let ttl_ms = u64::try_from(ttl_seconds).unwrap_or(0).saturating_mul(1000);
        self.set_deadline(id, now_ms.saturating_add(ttl_ms));
    }

    fn set_deadline(&mut self, id: i64, deadline: u64) {
        self.remove(id);
        self.deadlines.insert(id, deadline);
        self.queue.insert((deadline, id));
    }

    pub fn remove(&mut self, id: i64) {
        if let Some(deadline) = self.deadlines.remove(&id) {
            self.queue.remove(&(deadline, id));
        }
    }

    /// Returns up to `limit` expired leases, earliest deadline first. They stay listed until they are removed, so that
    /// a failed revocation is retried.
    pub fn expired(&self, now_ms: u64, limit: usize) -> Vec<i64> {
        self.queue.iter().take_while(|(deadline, _)| *deadline <= now_ms).take(limit).map(|(_, id)| *id).collect()
    }

    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.queue.first().map(|(deadline, _)| *deadline)
    }

    pub fn deadline_ms(&self, id: i64) -> Option<u64> {
        self.deadlines.get(&id).copied()
    }

    /// Whether a lease that is known here is past its deadline.
    pub fn is_expired(&self, id: i64, now_ms: u64) -> bool {
        self.deadlines.get(&id).is_some_and(|deadline| *deadline <= now_ms)
    }

    /// Returns the remaining TTL, rounded down to whole seconds as in etcd.
    pub fn remaining_seconds(&self, id: i64, now_ms: u64) -> Option<i64> {
        let left_ms = self.deadlines.get(&id)?.saturating_sub(now_ms);
        Some(i64::try_from(left_ms / 1000).unwrap_or(i64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_staggers_only_the_leases_with_many_keys() {
        let mut leases = Leases::default();
        let all = [(1, 600, 1000), (2, 60, 1000), (3, 60, 400), (4, 60, 1), (5, 60, 1000)];
        for (id, ttl_seconds, keys) in all {
            leases.grant(id, ttl_seconds).expect("a new lease");
            (0..keys).for_each(|key| leases.reattach_key(&format!("{id}/{key}").into(), 0, id));
        }
        let expiry = Expiry::for_new_leader(&leases, 0);
        assert_eq!(all.map(|(id, ..)| expiry.deadline_ms(id)), [600_000, 60_000, 60_250, 60_000, 60_350].map(Some));
    }

    #[test]
    fn leases_expire_in_order_and_renewal_postpones_them() {
        let mut leases = Leases::default();
        leases.grant(1, 5).expect("a new lease");
        leases.grant(2, 3).expect("a new lease");
        assert_eq!(leases.grant(2, 3), Err(Error::LeaseExists));
        assert_eq!(leases.grant(3, i64::MAX), Err(Error::LeaseTtlTooLarge));

        let mut expiry = Expiry::for_new_leader(&leases, 1_000);
        assert_eq!(expiry.next_deadline_ms(), Some(4_000));
        assert_eq!(expiry.expired(3_999, 10), Vec::<i64>::new());
        assert_eq!(expiry.expired(6_000, 10), vec![2, 1]);
        assert_eq!(expiry.expired(6_000, 1), vec![2]);

        expiry.renew(2, 3, 4_000);
        assert_eq!(expiry.expired(6_000, 10), vec![1]);
        assert_eq!(expiry.remaining_seconds(2, 4_001), Some(2));
        expiry.remove(1);
        assert_eq!(expiry.next_deadline_ms(), Some(7_000));
    }
}
