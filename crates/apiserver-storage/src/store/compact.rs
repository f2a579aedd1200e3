//! Compaction: every interval the history older than one interval is dropped. Several API servers agree through a
//! key that holds the last compacted revision; its version is the token of the compare-and-swap, so only one of them
//! compacts per interval, as upstream does with the same key.

use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, Txn, TxnOp, TxnOpResponse};
use tokio_util::sync::CancellationToken;

use super::retry::persist;
use super::{Error, Store, read_error, signed, unsigned};

const KEY: &str = "compact_rev_key";

/// Runs until stopped. A zero interval turns compaction off.
pub async fn run(store: Store, interval: Duration, stop: CancellationToken) {
    if interval.is_zero() {
        return;
    }
    stop.run_until_cancelled(Box::pin(async { tokio::join!(periodically(&store, interval), under_pressure(&store)) }))
        .await;
}

async fn under_pressure(store: &Store) {
    loop {
        store.pressure.step_completed.notified().await;
        if let Err(error) = relieve_pressure(store).await {
            tracing::warn!(%error, "early etcd compaction failed");
        }
    }
}

async fn relieve_pressure(store: &Store) -> Result<(), Error> {
    let status = persist(Error::Read, |_| {
        let mut maintenance = store.client.load().maintenance_client();
        async move { maintenance.status().await }
    })
    .await?;
    let used_bytes = status.raft_used_db_size();
    // Steps that a periodic compaction on another server has already removed free nothing.
    while let Some(revision) = store.pressure.target(used_bytes, status.db_size_quota(), Instant::now()) {
        if compact_to(store, revision).await? {
            tracing::info!(revision, used_bytes, "compacted etcd early because over half of its quota is in use");
            break;
        }
    }
    Ok(())
}

/// Returns false if the revision was already compacted.
async fn compact_to(store: &Store, revision: u64) -> Result<bool, Error> {
    let result = persist(read_error, |_| {
        let mut kv = store.kv();
        async move { kv.compact(signed(revision), None).await }
    });
    let has_compacted = match result.await {
        Ok(_) => true,
        Err(Error::Compacted) => false,
        Err(Error::Read(source)) => return Err(Error::Write(source)),
        Err(error) => return Err(error),
    };
    store.pressure.record_compaction(revision);
    Ok(has_compacted)
}

async fn periodically(store: &Store, interval: Duration) {
    let (mut version, mut revision) = (0, 0);
    loop {
        tokio::time::sleep(interval).await;
        match compact(store, version, revision).await {
            Ok(next) => (version, revision) = next,
            Err(error) => tracing::warn!(%error, "etcd compaction failed"),
        }
    }
}

/// Compacts to the revision seen one interval ago if nobody else has; returns what to pass next time.
async fn compact(store: &Store, version: i64, revision: u64) -> Result<(i64, u64), Error> {
    let txn = || {
        Txn::new()
            .when([Compare::version(KEY, CompareOp::Equal, version)])
            .and_then([TxnOp::put(KEY, revision.to_string(), None)])
            .or_else([TxnOp::get(KEY, None)])
    };
    let answer = persist(Error::Write, |_| {
        let (mut kv, txn) = (store.kv(), txn());
        async move { kv.txn(txn).await }
    })
    .await?;
    let current = answer.header().map(|h| unsigned(h.revision())).ok_or(Error::Protocol)?;
    if !answer.succeeded() {
        let seen = answer.op_responses().into_iter().find_map(|op| match op {
            TxnOpResponse::Get(get) => get.kvs().first().map(etcd_client::KeyValue::version),
            _ => None,
        });
        return Ok((seen.unwrap_or(0), current));
    }
    if revision > 0 && compact_to(store, revision).await? {
        tracing::debug!(revision, "compacted etcd");
    }
    Ok((version + 1, current))
}
