//! The etcd v3 client. No code above this module uses the etcd protocol.
//!
//! A write is one compare-and-swap on the key's mod revision. A failed one returns the current value, so a retry needs
//! no extra read. A value is the object without its resourceVersion, which is the mod revision.

mod compact;
mod connection;
mod encryption;
mod error;
mod history;
mod lease;
pub mod lease_location;
pub(crate) mod lease_users;
pub(crate) mod memory;
mod overrides;
pub(crate) mod past;
mod quota_pressure;
mod readability;
mod retry;
mod separate;
mod tunneled;
mod undecryptable;
mod upstream_format;
mod watch;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use apiserver_model::catalog::Catalog;
use apiserver_model::egress::Dialer;
use arc_swap::ArcSwap;
use etcd_client::{
    Client, Compare, CompareOp, GetOptions, GetResponse, KeyValue, PutOptions, ResponseHeader, Txn, TxnOp,
    TxnOpResponse, TxnResponse, WatchOptions,
};
use traces::Span;

use self::encryption::Encryption;
use self::retry::with_retries;
use self::undecryptable::Undecryptable;
use self::upstream_format::UpstreamDecoder;

pub use self::compact::run as run_compactor;
pub use self::encryption::{SecretVerifier, SnapshotReader};
pub use self::error::Error;
pub use self::history::{HistoryStore, SegmentWrite};
pub use self::overrides::Overrides;
pub(crate) use self::readability::Readability;
pub use self::watch::{Change, ChangeStream, WatchEnd};

/// The gRPC message limit. It exceeds any realistic page of `PAGE_KEYS` objects, each of which can be up to 1.5 MiB.
const MAX_MESSAGE_BYTES: usize = 512 << 20;
/// Keys fetched per range request when a whole prefix is read.
const PAGE_KEYS: i64 = 2000;
/// The page size while very many keys remain. This is upstream's largest page.
const MAX_PAGE: i64 = 10_000;
/// The timeout of status and progress requests. Upstream's health check uses the same.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct Config {
    pub servers: Vec<String>,
    pub prefix: String,
    pub ca: Option<PathBuf>,
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The EncryptionConfiguration file.
    pub encryption: Option<PathBuf>,
    pub follows_encryption: bool,
}

/// Upstream's error message for a continue token whose revision has been compacted.
pub const EXPIRED: &str = "The provided continue parameter is too old to display a consistent list result. You can \
                           start a new list without the continue parameter, or use the continue token in this \
                           response to retrieve the remainder of the results. Continuing with the provided token \
                           results in an inconsistent list - objects that were created, modified, or deleted between \
                           the time the first chunk was returned and now may show up in the list.";

/// Upstream's error message for a list at a compacted resourceVersion.
pub const TOO_OLD: &str = "The resourceVersion for the provided list is too old.";

#[derive(Clone, Debug)]
pub struct StoredValue {
    pub key: String,
    pub value: Vec<u8>,
    pub revision: u64,
    /// Whether the value was not encrypted with the current provider and key.
    pub is_stale: bool,
}

/// The revisions that a write requires.
#[derive(Clone, Copy, Debug)]
pub struct Precondition<'a> {
    /// The revision of the written key, or 0 if it must not exist.
    pub at: u64,
    /// Another key, and the revision that it must have.
    pub guard: Option<(&'a str, u64)>,
}

impl From<u64> for Precondition<'_> {
    fn from(at: u64) -> Self {
        Self { at, guard: None }
    }
}

/// The result of a compare-and-swap.
#[derive(Debug)]
pub enum Written {
    At(u64),
    /// The precondition failed. Holds the current value of the written key.
    Conflict(Option<StoredValue>),
}

#[derive(Debug)]
pub struct Page {
    pub items: Vec<StoredValue>,
    pub more: bool,
    /// The revision at which the page was read.
    pub revision: u64,
    /// The number of keys in the range, including those of this page.
    pub count: u64,
}

#[derive(Clone)]
pub struct Store {
    client: Arc<ArcSwap<Client>>,
    prefix: String,
    leases: lease::Leases,
    upstream_decoder: Arc<UpstreamDecoder>,
    encryption: Arc<Encryption>,
    undecryptable: Arc<Undecryptable>,
    pressure: Arc<quota_pressure::QuotaPressure>,
    healthy: Arc<tokio::sync::watch::Sender<bool>>,
}

impl Store {
    /// Builds the client. etcd need not be up yet.
    pub async fn connect(
        config: &Config,
        catalog: &Catalog,
        metrics: &daemon::metrics::Metrics,
        dialer: Dialer,
    ) -> anyhow::Result<Self> {
        let prefix = format!("/{}", config.prefix.trim_matches('/'));
        let encryption = Arc::new(Encryption::new(config, &prefix, catalog, metrics)?);
        let (client, upstream_decoder) =
            (connection::open(config, dialer).await?, Arc::new(UpstreamDecoder::new(&prefix, catalog)));
        Ok(Self {
            client,
            prefix,
            leases: lease::Leases::default(),
            upstream_decoder,
            encryption,
            undecryptable: Arc::default(),
            pressure: Arc::default(),
            healthy: Arc::new(tokio::sync::watch::Sender::new(true)),
        })
    }

    /// Returns the key prefix, such as `/registry`, without a trailing slash.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns an error if a KMS plugin is unhealthy.
    pub fn encryption_health(&self) -> Result<(), String> {
        self.encryption.health()
    }

    fn kv(&self) -> etcd_client::KvClient {
        self.client.load().kv_client().max_decoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Sends a transaction, and repeats it after a transient error.
    async fn txn(&self, txn: Txn) -> Result<TxnResponse, Error> {
        with_retries(Error::Write, |_| async { self.kv().txn(txn.clone()).await }).await
    }

    /// Returns the newest committed revision, using a linearizable read.
    pub async fn revision(&self) -> Result<u64, Error> {
        let answer = with_retries(Error::Read, |_| self.read_revision()).await?;
        revision_of(answer.header())
    }

    /// Fails with [`Error::Compacted`] if `revision` has been compacted.
    pub(crate) async fn check_revision(&self, revision: u64) -> Result<(), Error> {
        let options = GetOptions::new().with_count_only().with_revision(signed(revision));
        let key = self.revision_key();
        with_retries(read_error, |_| self.range(&key, Some(options.clone()))).await.map(drop)
    }

    /// Checks that the store responds within `timeout`, without retrying.
    pub async fn probe(&self, timeout: Duration) -> Result<(), Error> {
        let answer = tokio::time::timeout(timeout, self.read_revision()).await.map_err(|_| Error::Timeout)?;
        answer.map(drop).map_err(Error::Read)
    }

    /// Returns the database size of the member that responds, or `None` if none does so promptly.
    pub async fn size(&self) -> Option<i64> {
        let mut maintenance = self.client.load().maintenance_client();
        Some(tokio::time::timeout(PROBE_TIMEOUT, maintenance.status()).await.ok()?.ok()?.db_size())
    }

    /// An unused key. It is below `PREFIX/`, because the etcd user may be limited to that range.
    fn revision_key(&self) -> String {
        format!("{}/\0revision", self.prefix)
    }

    async fn read_revision(&self) -> Result<GetResponse, etcd_client::Error> {
        self.kv().get(self.revision_key(), Some(GetOptions::new().with_count_only())).await
    }

    pub async fn get(&self, key: &str) -> Result<(Option<StoredValue>, u64), Error> {
        let mut answer = with_retries(Error::Read, |_| self.range(key, None)).await?;
        let revision = revision_of(answer.header())?;
        let mut found = answer.take_kvs().pop().map(to_stored_value);
        self.decode(found.as_mut_slice()).await?;
        Ok((found, revision))
    }

    /// Decrypts stored values and converts them to plain JSON.
    async fn decode(&self, all: &mut [StoredValue]) -> Result<(), Error> {
        for stored in all {
            if self.encryption.needs_decryption(stored) {
                Box::pin(self.encryption.decrypt(stored)).await?;
            }
            self.upstream_decoder.translate(stored)?;
        }
        Ok(())
    }

    /// Decodes one value of a list. An unreadable value is left empty, which marks it as corrupt without failing the
    /// list.
    async fn decode_listed(&self, stored: &mut StoredValue) -> Result<(), Error> {
        match self.decode(std::slice::from_mut(stored)).await {
            Err(error @ Error::Decode { .. }) if !self.upstream_decoder.is_critical(&stored.key) => {
                tracing::error!(
                    %error,
                    "failed to decode object stored in etcd; lists that could include it will fail"
                );
                stored.value.clear();
                Ok(())
            }
            Err(error @ Error::Open { .. }) if !self.upstream_decoder.is_critical(&stored.key) => {
                if self.undecryptable.insert(&stored.key) {
                    tracing::error!(
                        %error,
                        "failed to decrypt object stored in etcd; lists that could include it will fail"
                    );
                }
                stored.value.clear();
                Ok(())
            }
            opened => opened,
        }
    }

    /// Decodes the values of watch events. This is separate from receiving them, because it may wait for a KMS plugin
    /// and receiving may be cancelled at any time.
    pub(crate) async fn decode_changes(&self, changes: &mut [Change]) -> Result<(), Error> {
        for change in changes {
            if let Change::Put(stored) = change {
                self.pressure.record_write(stored.revision, stored.key.len() + stored.value.len());
                self.decode_listed(stored).await?;
            }
        }
        Ok(())
    }

    async fn range(&self, key: &str, options: Option<GetOptions>) -> Result<GetResponse, etcd_client::Error> {
        let _span = Span::client("etcdserverpb.KV/Range").with("key", key);
        self.kv().get(key, options).await
    }

    /// Reads one page of the keys under `prefix`, from `start` on. Revision 0 means the latest.
    pub async fn page(&self, prefix: &str, start: &str, revision: u64, limit: i64) -> Result<Page, Error> {
        let end = lease_location::range_end(&self.prefix, prefix);
        let options = GetOptions::new().with_range(end).with_limit(limit).with_revision(signed(revision));
        let mut answer = with_retries(read_error, |_| self.range(start, Some(options.clone()))).await?;
        let seen = revision_of(answer.header())?;
        let (more, count) = (answer.more(), unsigned(answer.count()));
        let mut items: Vec<StoredValue> = answer.take_kvs().into_iter().map(to_stored_value).collect();
        for stored in &mut items {
            self.decode_listed(stored).await?;
        }
        Ok(Page { items, more, revision: if revision == 0 { seen } else { revision }, count })
    }

    /// Calls `each` with every value under the prefix, all at one revision, which it returns.
    pub async fn scan(&self, prefix: &str, mut each: impl FnMut(StoredValue)) -> Result<u64, Error> {
        let (mut start, mut revision, mut limit) = (prefix.to_owned(), 0, PAGE_KEYS);
        loop {
            let page = self.page(prefix, &start, revision, limit).await?;
            // etcd counts all remaining keys for every page, so use larger pages when many keys remain.
            limit = signed(page.count / 25).clamp(PAGE_KEYS, MAX_PAGE);
            revision = page.revision;
            let last = page.items.last().map(|s| s.key.clone());
            page.items.into_iter().for_each(&mut each);
            match last {
                Some(last) if page.more => start = format!("{last}\0"),
                _ => return Ok(revision),
            }
        }
    }

    pub async fn delete(&self, key: &str, at: u64) -> Result<Written, Error> {
        self.write(key, at.into(), None, None, None).await
    }

    pub async fn put(&self, key: &str, at: u64, value: &[u8]) -> Result<Written, Error> {
        self.write(key, at.into(), None, Some(value), None).await
    }

    /// Writes a key, or deletes it if `value` is `None`. `fence` is one more key with the revision that it must have.
    pub(crate) async fn write(
        &self,
        key: &str,
        precondition: Precondition<'_>,
        fence: Option<(&str, u64)>,
        value: Option<&[u8]>,
        ttl: Option<Duration>,
    ) -> Result<Written, Error> {
        let lease = match ttl {
            Some(ttl) => self.leases.get(&self.client.load_full(), ttl).await?,
            None => 0,
        };
        let sealed = match value {
            Some(value) => self.encryption.encrypt(key, value).await?,
            None => None,
        };
        let mut written =
            self.swap(Swap { key, precondition, fence, value: sealed.as_deref().or(value), lease }).await?;
        if let Written::Conflict(current) = &mut written {
            self.decode(current.as_mut_slice()).await?;
        }
        Ok(written)
    }

    /// Writes a key that is not an object, and that expires unless it is announced again within `ttl`.
    pub async fn put_with_ttl(&self, key: &str, value: &str, ttl: Duration) -> Result<(), Error> {
        with_retries(Error::Write, |_| self.try_put_with_ttl(key, value, ttl)).await
    }

    async fn try_put_with_ttl(&self, key: &str, value: &str, ttl: Duration) -> Result<(), etcd_client::Error> {
        let (mut leases, seconds) = (self.client.load().lease_client(), signed(ttl.as_secs()));
        // Renewing the lease of an unchanged key costs no write.
        let current = self.range(key, None).await?.take_kvs().pop();
        if let Some(current) = current.filter(|current| current.value() == value.as_bytes())
            && Box::pin(leases.keep_alive(current.lease())).await.is_ok()
        {
            return Ok(());
        }
        let lease = leases.grant(seconds, None).await?.id();
        self.kv().put(key, value, Some(PutOptions::new().with_lease(lease))).await.map(drop)
    }

    pub async fn delete_key(&self, key: &str) -> Result<(), Error> {
        self.kv().delete(key, None).await.map(drop).map_err(Error::Write)
    }

    async fn swap(&self, swap: Swap<'_>) -> Result<Written, Error> {
        let _span = Span::client("etcdserverpb.KV/Txn").with("key", swap.key);
        let mut tries = 0;
        let answer = with_retries(Error::Write, |attempt| {
            tries = attempt + 1;
            let (mut kv, txn) = (self.kv(), swap.txn());
            async move { kv.txn(txn).await }
        });
        let answer = answer.await?;
        let revision = revision_of(answer.header())?;
        if answer.succeeded() {
            return Ok(Written::At(revision));
        }
        let current = answer.op_responses().into_iter().find_map(|response| match response {
            TxnOpResponse::Get(mut get) => get.take_kvs().pop().map(to_stored_value),
            _ => None,
        });
        if tries > 1 { swap.resolve_lost_response(current, revision) } else { Ok(Written::Conflict(current)) }
    }

    /// Watches all keys under the prefix, starting at `revision`.
    pub async fn watch(&self, revision: u64) -> Result<ChangeStream, Error> {
        let has_reliable_progress = self.probe_progress().await;
        let options = WatchOptions::new().with_start_revision(signed(revision)).with_progress_notify();
        let mut changes = ChangeStream::open(self, &format!("{}/", self.prefix), options, false).await?;
        changes.record_probe(has_reliable_progress);
        Ok(changes)
    }

    /// Returns whether the store sends progress notifications only after the events before them, if it answers.
    async fn has_reliable_progress(&self) -> Option<bool> {
        let mut maintenance = self.client.load().maintenance_client();
        Some(watch::has_reliable_progress(maintenance.status().await.ok()?.version()))
    }

    async fn probe_progress(&self) -> Option<bool> {
        tokio::time::timeout(PROBE_TIMEOUT, Box::pin(self.has_reliable_progress())).await.ok()?
    }

    /// Advances a watch from `reached` to the store's revision, even if nothing changed under the prefix.
    pub(crate) async fn request_progress(&self, changes: &mut ChangeStream, reached: u64) -> Result<(), WatchEnd> {
        if changes.next_probe.is_some_and(|at| at <= tokio::time::Instant::now()) {
            changes.record_probe(self.probe_progress().await);
        }
        if changes.has_reliable_progress {
            return changes.request_progress().await;
        }
        // Write a marker key instead, since its event cannot overtake earlier ones. If this fails, the waiter asks
        // again.
        let mark = async {
            if self.revision().await? > reached {
                self.kv().put(format!("{}/progress", self.prefix), "", None).await.map_err(Error::Write)?;
            }
            Ok(())
        };
        let marked = tokio::time::timeout(PROBE_TIMEOUT, mark).await.unwrap_or(Err(Error::Timeout));
        match marked {
            Err(Error::Write(error)) if error.to_string().contains("database space exceeded") => {
                return Err(WatchEnd::Behind);
            }
            Err(error) => {
                tracing::warn!(
                    %error,
                    "failed to write the watch progress marker to etcd; consistent reads may be delayed"
                )
            }
            Ok(()) => {}
        }
        Ok(())
    }
}

/// A write of one key.
struct Swap<'a> {
    key: &'a str,
    precondition: Precondition<'a>,
    fence: Option<(&'a str, u64)>,
    /// `None` deletes the key.
    value: Option<&'a [u8]>,
    lease: i64,
}

impl Swap<'_> {
    fn txn(&self) -> Txn {
        let op = match self.value {
            Some(value) => TxnOp::put(self.key, value, Some(PutOptions::new().with_lease(self.lease))),
            None => TxnOp::delete(self.key, None),
        };
        let unchanged =
            std::iter::once((self.key, self.precondition.at)).chain(self.precondition.guard).chain(self.fence);
        Txn::new()
            .when(Vec::from_iter(unchanged.map(|(key, at)| Compare::mod_revision(key, CompareOp::Equal, signed(at)))))
            .and_then([op])
            .or_else([TxnOp::get(self.key, None)])
    }

    /// Interprets a failed compare after an attempt whose response was lost. If the key has the value that this write
    /// sets, that attempt succeeded, or another client wrote the same value, which is equivalent. Otherwise the outcome
    /// is unknown. Reporting a conflict would then retry the request on the current object, which could apply it twice
    /// or delete an object that was created later.
    fn resolve_lost_response(&self, current: Option<StoredValue>, revision: u64) -> Result<Written, Error> {
        match (&current, self.value) {
            (Some(stored), Some(value)) if stored.value == value => Ok(Written::At(stored.revision)),
            (None, None) => Ok(Written::At(revision)),
            // The key is absent, as required, so it is the second key of the precondition that has changed.
            (None, Some(_)) if self.precondition.at == 0 => Ok(Written::Conflict(None)),
            _ => Err(Error::OutcomeUnknown),
        }
    }
}

fn read_error(error: etcd_client::Error) -> Error {
    match &error {
        etcd_client::Error::GRpcStatus(status) if status.message().contains("required revision has been compacted") => {
            Error::Compacted
        }
        _ => Error::Read(error),
    }
}

fn to_stored_value(kv: KeyValue) -> StoredValue {
    let revision = unsigned(kv.mod_revision());
    let (key, value) = kv.into_key_value();
    StoredValue { key: String::from_utf8_lossy(&key).into_owned(), value, revision, is_stale: false }
}

/// Returns the first key that sorts after all keys with this prefix.
fn prefix_end(prefix: &str) -> Vec<u8> {
    let mut end = prefix.as_bytes().to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            return end;
        }
    }
    vec![0]
}

fn revision_of(header: Option<&ResponseHeader>) -> Result<u64, Error> {
    header.map(|header| unsigned(header.revision())).ok_or(Error::Protocol)
}

fn unsigned(revision: i64) -> u64 {
    u64::try_from(revision).unwrap_or(0)
}

fn signed(revision: u64) -> i64 {
    i64::try_from(revision).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_response_is_resolved_by_the_stored_value() {
        let there =
            |value: &str| Some(StoredValue { key: "k".into(), value: value.into(), revision: 7, is_stale: false });
        let put = Swap { key: "k", precondition: 5.into(), fence: None, value: Some(b"new"), lease: 0 };
        assert!(matches!(put.resolve_lost_response(there("new"), 9), Ok(Written::At(7))));
        assert!(matches!(put.resolve_lost_response(there("other"), 9), Err(Error::OutcomeUnknown)));
        assert!(matches!(put.resolve_lost_response(None, 9), Err(Error::OutcomeUnknown)));
        assert!(matches!(
            Swap { precondition: 0.into(), ..put }.resolve_lost_response(None, 9),
            Ok(Written::Conflict(None))
        ));
        let delete = Swap { value: None, ..put };
        assert!(matches!(delete.resolve_lost_response(None, 9), Ok(Written::At(9))));
        assert!(matches!(delete.resolve_lost_response(there("new"), 9), Err(Error::OutcomeUnknown)));
    }

    #[test]
    fn the_end_of_a_prefix() {
        assert_eq!(prefix_end("/a/"), b"/a0");
        assert_eq!(prefix_end("\u{7f}"), b"\x80");
        assert_eq!(prefix_end(""), [0]);
    }
}
