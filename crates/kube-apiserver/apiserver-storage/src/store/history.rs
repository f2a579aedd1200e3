//! Store access for the object history.
//!
//! Segments are kept outside the object prefix, so that no watch cache loads them and an undecryptable segment cannot
//! stop a server. Writing or expiring segments also changes a key inside the prefix. Otherwise consistent reads would
//! have to wait for a watch progress notification.

use std::time::Duration;

use etcd_client::{Compare, CompareOp, GetOptions, PutOptions, Txn, TxnOp};

use super::lease::Leases;
use super::retry::with_retries;
use super::{Error, PAGE_KEYS, Store, StoredValue, prefix_end, revision_of, signed, to_stored_value, unsigned};

pub enum SegmentWrite {
    /// Stores a key with a value from [`HistoryStore::encrypt`].
    Put(String, Vec<u8>),
    Delete(String),
}

/// Reads and writes history segments. A segment's key must start with the storage path of its resource and a slash,
/// which selects the encryption providers.
pub struct HistoryStore {
    store: Store,
    leases: Leases,
    ttl: Duration,
}

impl HistoryStore {
    /// Creates a client whose segments the store deletes after `ttl`.
    pub fn new(store: Store, ttl: Duration) -> Self {
        Self { store, leases: Leases::default(), ttl }
    }

    fn segment_key(&self, key: &str) -> String {
        format!("{}.history/{key}", self.store.prefix)
    }

    fn object_key(&self, key: &str) -> String {
        format!("{}/{key}", self.store.prefix)
    }

    fn cursor_key(&self) -> String {
        self.object_key("history-cursor")
    }

    /// Returns the value and the revision of the key that serializes writers. Revision 0 means that it does not exist.
    pub async fn cursor(&self) -> Result<(Vec<u8>, u64), Error> {
        let (cursor, _) = self.store.get(&self.cursor_key()).await?;
        Ok(cursor.map(|cursor| (cursor.value, cursor.revision)).unwrap_or_default())
    }

    /// Returns the revision that created a namespace, or `None` if it does not exist.
    pub async fn namespace_created(&self, name: &str) -> Result<Option<u64>, Error> {
        let key = self.object_key(&format!("namespaces/{name}"));
        let response = with_retries(Error::Read, |_| self.store.range(&key, None)).await?;
        Ok(response.kvs().first().map(|kv| unsigned(kv.create_revision())))
    }

    /// Calls `visit` with each segment key that starts with `prefix`, in order.
    pub async fn keys(&self, prefix: &str, visit: &mut (dyn FnMut(&str) + Send)) -> Result<(), Error> {
        let (root, mut start) = (self.segment_key(""), self.segment_key(prefix));
        let options = GetOptions::new().with_range(prefix_end(&start)).with_limit(PAGE_KEYS).with_keys_only();
        loop {
            let response = with_retries(Error::Read, |_| self.store.range(&start, Some(options.clone()))).await?;
            let mut keys = response.kvs().iter().filter_map(|kv| kv.key_str().ok());
            keys.clone().filter_map(|key| key.strip_prefix(&root)).for_each(&mut *visit);
            match keys.next_back() {
                Some(last) if response.more() => start = format!("{last}\0"),
                _ => return Ok(()),
            }
        }
    }

    /// Reads and decrypts a segment. Fails with [`Error::Open`] if no configured key decrypts it.
    pub async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, Error> {
        let full_key = self.segment_key(key);
        let mut response = with_retries(Error::Read, |_| self.store.range(&full_key, None)).await?;
        let Some(kv) = response.take_kvs().pop() else { return Ok(None) };
        let mut segment = StoredValue { key: self.object_key(key), ..to_stored_value(kv) };
        if self.store.encryption.needs_decryption(&segment) {
            Box::pin(self.store.encryption.decrypt(&mut segment)).await?;
        }
        Ok(Some(segment.value))
    }

    /// Encrypts a segment like the objects of its resource.
    pub async fn encrypt(&self, key: &str, plain: Vec<u8>) -> Result<Vec<u8>, Error> {
        Ok(self.store.encryption.encrypt(&self.object_key(key), &plain).await?.unwrap_or(plain))
    }

    /// Applies `writes` and sets the cursor, if the cursor still has the revision `expected`. Returns its new revision,
    /// or `None` after a conflict.
    pub async fn commit(&self, expected: u64, cursor: &str, writes: Vec<SegmentWrite>) -> Result<Option<u64>, Error> {
        let lease = self.leases.get(&self.store.client.load_full(), self.ttl).await?;
        let leased = || Some(PutOptions::new().with_lease(lease));
        let mut operations = vec![
            TxnOp::put(self.cursor_key(), cursor, None),
            TxnOp::put(self.object_key(&format!("history-lease-{lease:x}")), "", leased()),
        ];
        operations.extend(writes.into_iter().map(|write| match write {
            SegmentWrite::Put(key, value) => TxnOp::put(self.segment_key(&key), value, leased()),
            SegmentWrite::Delete(key) => TxnOp::delete(self.segment_key(&key), None),
        }));
        let unchanged = Compare::mod_revision(self.cursor_key(), CompareOp::Equal, signed(expected));
        let response = self.store.txn(Txn::new().when([unchanged]).and_then(operations)).await?;
        let revision = revision_of(response.header())?;
        Ok(response.succeeded().then_some(revision))
    }
}
