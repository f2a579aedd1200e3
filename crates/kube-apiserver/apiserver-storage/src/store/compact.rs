//! Compaction: every interval the history older than one interval is dropped. Several API servers agree through a
//! key that holds the last compacted revision; its version is the token of the compare-and-swap, so only one of them
//! compacts per interval, as upstream does with the same key.
//!
//! A large compaction is spread over the interval, because its disk IO would otherwise slow down all writes.

use std::time::{Duration, Instant};

use etcd_client::{Compare, CompareOp, Txn, TxnOp, TxnOpResponse};
use tokio_util::sync::CancellationToken;

use super::retry::with_retries;
use super::{Error, Store, quota_pressure, read_error, revision_of, signed, unsigned};

const KEY: &str = "compact_rev_key";
/// A periodic compaction is split into one part per this many revisions, up to `MAX_PARTS`.
const REVISIONS_PER_PART: u64 = 10_000;
const MAX_PARTS: u32 = 32;
/// How many revisions the search for the last compaction may be off by.
const SEARCH_PRECISION: u64 = 1_000;

/// Runs until stopped. A zero interval turns compaction off.
pub async fn run(store: Store, interval: Duration, stop: CancellationToken) {
    if interval.is_zero() {
        return;
    }
    stop.run_until_cancelled(Box::pin(async {
        tokio::join!(compact_periodically(&store, interval), compact_under_quota_pressure(&store))
    }))
    .await;
}

async fn compact_under_quota_pressure(store: &Store) {
    loop {
        store.pressure.step_completed.notified().await;
        if let Err(error) = compact_if_near_quota(store).await {
            tracing::warn!(%error, "early etcd compaction failed");
        }
    }
}

async fn compact_if_near_quota(store: &Store) -> Result<(), Error> {
    let status = with_retries(Error::Read, |_| {
        let mut maintenance = store.client.load().maintenance_client();
        async move { maintenance.status().await }
    })
    .await?;
    let (used_bytes, quota_bytes) = (status.raft_used_db_size(), status.db_size_quota());
    // Try further targets if another server has already compacted past this one, because that frees no space now.
    while let Some(target) = store.pressure.compaction_target(used_bytes, quota_bytes, Instant::now()) {
        let oldest = last_compaction(target, |revision| store.check_revision(revision)).await?;
        let revision = quota_pressure::limit_compaction(oldest, target, used_bytes, quota_bytes);
        if compact_to(store, revision).await? {
            tracing::info!(revision, used_bytes, "compacted etcd early because over half of its quota is in use");
            break;
        }
        if revision < target {
            // Another server is compacting the same history.
            break;
        }
    }
    Ok(())
}

/// Returns false if the revision was already compacted.
async fn compact_to(store: &Store, revision: u64) -> Result<bool, Error> {
    let result = with_retries(read_error, |_| async { store.kv().compact(signed(revision), None).await });
    let has_compacted = match result.await {
        Ok(_) => true,
        Err(Error::Compacted) => false,
        Err(Error::Read(source)) => return Err(Error::Write(source)),
        Err(error) => return Err(error),
    };
    store.pressure.record_compaction(revision);
    Ok(has_compacted)
}

/// Returns a revision shortly before the last compaction, or before `limit` if that is earlier. etcd's status does not
/// report it, so `read` tries revisions.
async fn last_compaction<F>(limit: u64, read: impl Fn(u64) -> F) -> Result<u64, Error>
where
    F: Future<Output = Result<(), Error>>,
{
    let (mut low, mut high) = (0, limit);
    while high - low > SEARCH_PRECISION {
        let middle = low + (high - low) / 2;
        match read(middle).await {
            Ok(()) => high = middle,
            Err(Error::Compacted) => low = middle,
            Err(error) => return Err(error),
        }
    }
    Ok(low)
}

/// Returns evenly spaced revisions after `oldest` that end with `target`.
fn compaction_steps(oldest: u64, target: u64) -> Vec<u64> {
    let count = (target - oldest).div_ceil(REVISIONS_PER_PART).min(MAX_PARTS.into());
    (0..count).rev().map(|remaining| target - (target - oldest) / count * remaining).collect()
}

async fn compact_in_parts(store: &Store, target: u64, interval: Duration) -> Result<(), Error> {
    let start = tokio::time::Instant::now();
    let oldest = last_compaction(target, |revision| store.check_revision(revision)).await?;
    for (number, revision) in (0..MAX_PARTS).zip(compaction_steps(oldest, target)) {
        tokio::time::sleep_until(start + interval / MAX_PARTS * number).await;
        if compact_to(store, revision).await? {
            tracing::debug!(revision, "compacted etcd");
        }
    }
    Ok(())
}

/// Finishes the compaction to `target`, if the server that claimed it has not.
async fn resume_compaction(store: &Store, target: u64, interval: Duration) -> Result<(), Error> {
    if target <= 1 {
        return Ok(());
    }
    match store.check_revision(target - 1).await {
        Ok(()) => compact_in_parts(store, target, interval).await,
        Err(Error::Compacted) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Compacts to the revision seen one interval ago, unless another server has claimed this interval.
async fn compact_periodically(store: &Store, interval: Duration) {
    let (mut last, claimed_target) = last_claim(store).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to read the last etcd compaction");
        (CompactionClaim::default(), 0)
    });
    let mut next = tokio::time::sleep(interval);
    if let Err(error) = resume_compaction(store, claimed_target, interval).await {
        tracing::warn!(%error, "etcd compaction failed");
    }
    loop {
        next.await;
        let claimed = claim_compaction(store, last.version, last.revision).await;
        next = tokio::time::sleep(interval);
        let round = async {
            let target = std::mem::replace(&mut last, claimed?).revision;
            if last.is_won { compact_in_parts(store, target, interval).await } else { Ok(()) }
        };
        if let Err(error) = round.await {
            tracing::warn!(%error, "etcd compaction failed");
        }
    }
}

#[derive(Default)]
struct CompactionClaim {
    is_won: bool,
    /// The key's version and the store's revision afterwards.
    version: i64,
    revision: u64,
}

/// Reads `compact_rev_key` at startup, so that the first compare-and-swap can succeed. Also returns the last compaction
/// revision, which defaults to 0 if the key does not exist or its value is not a valid revision.
async fn last_claim(store: &Store) -> Result<(CompactionClaim, u64), Error> {
    let answer = with_retries(Error::Read, |_| async { store.kv().get(KEY, None).await }).await?;
    let revision = revision_of(answer.header())?;
    let key = answer.kvs().first();
    let target = key.and_then(|key| key.value_str().ok()?.parse().ok().filter(|it| *it < unsigned(key.mod_revision())));
    let version = key.map_or(0, etcd_client::KeyValue::version);
    Ok((CompactionClaim { is_won: false, version, revision }, target.unwrap_or(0)))
}

/// Writes `revision` to the key, if that still has `version`.
async fn claim_compaction(store: &Store, version: i64, revision: u64) -> Result<CompactionClaim, Error> {
    let txn = Txn::new()
        .when([Compare::version(KEY, CompareOp::Equal, version)])
        .and_then([TxnOp::put(KEY, revision.to_string(), None)])
        .or_else([TxnOp::get(KEY, None)]);
    let answer = store.txn(txn).await?;
    let current = revision_of(answer.header())?;
    if !answer.succeeded() {
        let seen = answer.op_responses().into_iter().find_map(|op| match op {
            TxnOpResponse::Get(get) => get.kvs().first().map(etcd_client::KeyValue::version),
            _ => None,
        });
        return Ok(CompactionClaim { is_won: false, version: seen.unwrap_or(0), revision: current });
    }
    Ok(CompactionClaim { is_won: true, version: version + 1, revision: current })
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[test]
    fn only_a_large_compaction_is_split() {
        assert!(compaction_steps(0, 0).is_empty());
        assert_eq!(compaction_steps(500, 10_500), [10_500]);
        assert_eq!(compaction_steps(1_000, 25_001), [9_001, 17_001, 25_001]);
        assert_eq!(compaction_steps(0, 3_200_000), Vec::from_iter((1..=32).map(|part| part * 100_000)));
    }

    #[tokio::test]
    async fn the_search_ends_just_before_the_last_compaction() {
        for compacted in [1, 1_001, 123_456, 500_000, 900_000] {
            let read = |revision| ready(if revision < compacted { Err(Error::Compacted) } else { Ok(()) });
            let found = last_compaction(500_000, read).await.expect("readable");
            assert!((1..=SEARCH_PRECISION).contains(&(compacted.min(500_000) - found)), "{found} for {compacted}");
        }
        assert!(last_compaction(500_000, |_| ready(Err(Error::Timeout))).await.is_err());
    }
}
