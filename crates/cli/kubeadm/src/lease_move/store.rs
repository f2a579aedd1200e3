//! One of the two stores of a move.

use anyhow::{Context as _, anyhow, bail, ensure};
use apiserver_storage::store::lease_location::{self, Marker};
use etcd_client::{Client, Compare, CompareOp, DeleteOptions, GetOptions, KvClient, Txn, TxnOp};
use host_setup::store_client::{connect_options, with_timeout};
use tokio::task::JoinSet;

use super::plan::StoreState;
use crate::config::External;

/// These batch sizes stay below etcd's default limits for one transaction.
const BATCH_KEYS: i64 = 100;
const BATCH_BYTES: usize = 512 << 10;
const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// While the revision is raised: the number of concurrent writes, and the number of writes between compactions.
const CONCURRENT_WRITES: i64 = 256;
const WRITES_PER_COMPACTION: i64 = 250_000;

/// A transaction's change to the key that reserves a store for a Lease move.
pub(crate) enum Claim {
    Keep,
    Set(String),
    Remove,
}

pub(crate) struct LeaseStore {
    kv: KvClient,
    prefix: String,
    pub state: StoreState,
    /// The revisions of the marker and the claim in `state`; 0 if absent.
    marker_revision: i64,
    claim_revision: i64,
}

impl LeaseStore {
    /// Connects to the first server that has a quorum, and reads its state.
    pub async fn open(store: &External, prefix: &str) -> anyhow::Result<Self> {
        let mut last = Err(anyhow!("no server is given"));
        for url in &store.endpoints {
            last = Self::open_at(url, store, prefix).await.with_context(|| format!("cannot read the store at {url}"));
            if last.is_ok() {
                break;
            }
        }
        last
    }

    async fn open_at(url: &str, store: &External, prefix: &str) -> anyhow::Result<Self> {
        let client = with_timeout(Box::pin(Client::connect([url], Some(connect_options(url, store.tls())?)))).await?;
        let kv = client.kv_client().max_decoding_message_size(MAX_RESPONSE_BYTES);
        let prefix = format!("/{}", prefix.trim_matches('/'));
        let mut store = Self { kv, prefix, state: StoreState::default(), marker_revision: 0, claim_revision: 0 };
        if let Some(found) = store.get(lease_location::key(&store.prefix), GetOptions::new()).await?.kvs().first() {
            store.state.marker = Some(Marker::parse(found.value()).context("its leases-location key is malformed")?);
            store.marker_revision = found.mod_revision();
        }
        if let Some(found) = store.get(store.reservation_key(), GetOptions::new()).await?.kvs().first() {
            (store.state.claim, store.claim_revision) = (Some(found.value_str()?.to_owned()), found.mod_revision());
        }
        store.state.is_main = store.has_keys_under("namespaces/").await?;
        store.state.has_leases = store.has_keys_under("leases/").await?;
        Ok(store)
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.prefix)
    }

    fn reservation_key(&self) -> String {
        self.key("leases-incoming")
    }

    async fn get(&self, key: impl Into<Vec<u8>>, options: GetOptions) -> anyhow::Result<etcd_client::GetResponse> {
        with_timeout(Box::pin(self.kv.clone().get(key, Some(options)))).await
    }

    async fn has_keys_under(&self, directory: &str) -> anyhow::Result<bool> {
        Ok(self.get(self.key(directory), GetOptions::new().with_prefix().with_count_only()).await?.count() > 0)
    }

    /// Returns the keys that begin with `start`, and their values. A value that is not JSON is null.
    pub async fn objects(&self, start: &str) -> anyhow::Result<Vec<(String, serde_json::Value)>> {
        let found = self.get(self.key(start), GetOptions::new().with_prefix()).await?;
        Ok(Vec::from_iter(found.kvs().iter().map(|kv| {
            (String::from_utf8_lossy(kv.key()).into_owned(), serde_json::from_slice(kv.value()).unwrap_or_default())
        })))
    }

    pub async fn revision(&self) -> anyhow::Result<i64> {
        let response = self.get(self.reservation_key(), GetOptions::new()).await?;
        Ok(response.header().context("the store's response has no header")?.revision())
    }

    pub(crate) fn delete_leases(&self) -> TxnOp {
        TxnOp::delete(self.key("leases/"), Some(DeleteOptions::new().with_prefix()))
    }

    /// Runs one transaction, unless another process has changed the marker or the claim.
    pub async fn write(&mut self, marker: Option<Marker>, claim: Claim, mut ops: Vec<TxnOp>) -> anyhow::Result<()> {
        let (marker_key, claim_key) = (lease_location::key(&self.prefix), self.reservation_key());
        ops.extend(marker.as_ref().map(|marker| TxnOp::put(&*marker_key, marker.to_string(), None)));
        if self.state.is_main {
            ops.extend(marker.as_ref().map(|marker| lease_location::update_guard(&self.prefix, marker)));
        }
        match &claim {
            Claim::Keep => {}
            Claim::Set(id) => ops.push(TxnOp::put(&*claim_key, id.as_str(), None)),
            Claim::Remove => ops.push(TxnOp::delete(&*claim_key, None)),
        }
        let unchanged = [(marker_key, self.marker_revision), (claim_key, self.claim_revision)]
            .map(|(key, revision)| Compare::mod_revision(key, CompareOp::Equal, revision));
        let response = with_timeout(Box::pin(self.kv.txn(Txn::new().when(unchanged).and_then(ops)))).await?;
        ensure!(response.succeeded(), "another process is moving the Leases");
        let revision = response.header().context("the store's response has no header")?.revision();
        if marker.is_some() {
            (self.state.marker, self.marker_revision) = (marker, revision);
        }
        match claim {
            Claim::Keep => {}
            Claim::Set(id) => (self.state.claim, self.claim_revision) = (Some(id), revision),
            Claim::Remove => (self.state.claim, self.claim_revision) = (None, 0),
        }
        Ok(())
    }

    /// Returns the key of a Lease that was written after this store's Leases were frozen.
    pub(crate) async fn lease_written_after_freeze(&self) -> anyhow::Result<Option<String>> {
        let newer = GetOptions::new().with_prefix().with_keys_only().with_min_mod_revision(self.marker_revision + 1);
        let found = self.get(self.key("leases/"), newer).await?;
        Ok(found.kvs().first().map(|kv| String::from_utf8_lossy(kv.key()).into_owned()))
    }

    /// Replaces this store's Leases with those of `source`, byte for byte. Returns their number.
    pub(crate) async fn copy_from(&mut self, source: &Self) -> anyhow::Result<usize> {
        self.write(None, Claim::Keep, vec![self.delete_leases()]).await?;
        let (mut start, mut copied) = (self.key("leases/").into_bytes(), 0);
        loop {
            let options = GetOptions::new().with_range(self.key("leases0")).with_limit(BATCH_KEYS);
            let page = source.get(start, options).await?;
            let Some(last) = page.kvs().last() else { return Ok(copied) };
            let largest = page.kvs().iter().map(|kv| kv.key().len() + kv.value().len()).max().unwrap_or(1);
            for batch in page.kvs().chunks((BATCH_BYTES / largest).max(1)) {
                let puts = batch.iter().map(|kv| TxnOp::put(kv.key(), kv.value(), None)).collect();
                self.write(None, Claim::Keep, puts).await?;
            }
            copied += page.kvs().len();
            start = [last.key(), &[0]].concat();
        }
    }

    /// Writes a scratch key until the store has reached `wanted`. A running etcd offers no other way.
    pub(crate) async fn raise_revision(&mut self, wanted: i64) -> anyhow::Result<()> {
        let (key, mut revision) = (self.key("leases-padding"), self.revision().await?);
        let mut compactable = revision;
        while revision < wanted {
            let mut writes = JoinSet::new();
            for _ in 0..(wanted - revision).min(CONCURRENT_WRITES) {
                let (mut kv, key) = (self.kv.clone(), key.clone());
                writes.spawn(async move { with_timeout(kv.put(key, "", None)).await.map(drop) });
            }
            writes.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
            revision = self.revision().await?;
            if revision - compactable >= WRITES_PER_COMPACTION {
                if let Err(error) = with_timeout(Box::pin(self.kv.compact(compactable, None))).await
                    && !error.to_string().contains("has been compacted")
                {
                    bail!("cannot compact the target store: {error:#}");
                }
                compactable = revision;
                println!("[move-leases] the target store is at revision {revision} of {wanted}");
            }
        }
        with_timeout(Box::pin(self.kv.delete(key, None))).await.map(drop)
    }
}
