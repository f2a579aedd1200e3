//! `--bump-revision-on-start`: raises the revision at every start. A member cannot tell a restored copy of its data
//! directory from the original, and would otherwise reuse revisions that clients have already seen.

use std::ops::Range;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};

use crate::auth::Principal;
use crate::pb::kvraft::command::Op;
use crate::service::Context;

/// The size of a bump when the clock is behind the revision.
const RANDOM_BUMP: Range<i64> = 1 << 32..1 << 40;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Returns the Unix time in microseconds, which grows faster than any store writes. If the clock is behind, a random
/// bump makes it unlikely that two runs overlap.
fn target_revision(revision: i64, now: SystemTime, random_bump: i64) -> i64 {
    let elapsed = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(elapsed.as_micros()).ok().filter(|micros| *micros > revision).unwrap_or(revision + random_bump)
}

/// Waits until the bump is applied and saved.
pub async fn run(context: &Context) -> Result<()> {
    loop {
        let current = context.shared.state.read().kv.revision();
        let revision = target_revision(current, SystemTime::now(), rand::random_range(RANDOM_BUMP));
        match context.node.propose(Principal::Member.attach_to(Op::BumpRevision(revision))).await {
            Ok(_) => {
                tracing::info!(from = current, to = revision, "bumped the revision and compacted all history");
                // Earlier releases cannot apply this entry. Once it is in a checkpoint, they never have to replay it.
                return context.node.checkpoint().await.context("failed to save the bumped revision");
            }
            Err(error) => tracing::warn!(%error, "failed to bump the revision; retrying"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_revision_follows_the_clock_unless_that_is_behind() {
        let (epoch, second) = (SystemTime::UNIX_EPOCH, Duration::from_secs(1));
        assert_eq!(target_revision(500, epoch + second, 7), 1_000_000);
        assert_eq!(
            [epoch + second, epoch, epoch - second].map(|now| target_revision(1_000_000, now, 7)),
            [1_000_007; 3]
        );
    }
}
