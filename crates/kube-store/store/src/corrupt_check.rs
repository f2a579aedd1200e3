//! The initial corruption check, which compares this member's hash with its peers' before it serves clients.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::timeout;

use crate::pb::etcdserverpb::HashKvResponse;
use crate::service::{self, Context};

/// A peer that does not answer within this time is skipped.
const TIMEOUT: Duration = Duration::from_secs(7);

/// Fails if a peer's hash differs. Peers that are unreachable, behind, or compacted to another revision are skipped
/// with a warning.
pub async fn run(context: &Context) -> Result<()> {
    let shared = &context.shared;
    let own = service::hash(shared, 0).await?;
    let others: Vec<u64> = shared.state.read().members.keys().copied().filter(|id| *id != shared.member_id).collect();
    let mut differ = Vec::new();
    for id in others {
        let peer = format!("{id:x}");
        match fetch_hash(context, id, own.hash_revision).await {
            Ok(theirs) if theirs.compact_revision != own.compact_revision => {
                tracing::warn!(peer, "initial corruption check skipped a peer with a different compact revision");
            }
            Ok(theirs) if theirs.hash != own.hash => differ.push(peer),
            Ok(_) => {}
            Err(why) => tracing::warn!(peer, why, "initial corruption check skipped a peer: cannot fetch its hash"),
        }
    }
    let (differ, revision) = (differ.join(", "), own.hash_revision);
    ensure!(
        differ.is_empty(),
        "found data inconsistency with peers: at revision {revision} this member's hash differs from that of \
         {differ}; remove the corrupt member and add it again with an empty data directory"
    );
    tracing::info!(revision, "initial corruption check found no inconsistency");
    Ok(())
}

async fn fetch_hash(context: &Context, id: u64, revision: i64) -> Result<HashKvResponse, String> {
    let mut peer = context.peers.client(id).ok_or("unknown peer")?;
    let answer = timeout(TIMEOUT, peer.hash(revision)).await.map_err(|_| "request timed out")?;
    answer.map_err(|status| status.message().to_owned())
}
