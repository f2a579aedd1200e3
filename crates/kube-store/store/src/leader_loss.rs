//! Detects a prolonged absence of a leader, for clients that require one (`hasleader` metadata).
//!
//! Their new requests fail at once. Their streams fail only after a delay, because reopening them costs more than
//! waiting for an election. Writes of other clients wait for a leader for the same time.

use std::convert::Infallible;
use std::time::Duration;

use crate::shared::SharedState;

/// The number of election timeouts without a leader after which streams fail, as in etcd.
pub const MAX_LEADERLESS_ELECTIONS: u32 = 3;

/// Checks for a leader once per election timeout, until dropped.
pub async fn run(shared: &SharedState, election_timeout: Duration) -> Infallible {
    let mut checks = tokio::time::interval(election_timeout);
    let mut leaderless_checks = 0;
    loop {
        checks.tick().await;
        leaderless_checks = if shared.status.leader() == 0 { leaderless_checks + 1 } else { 0 };
        shared.leaderless.send_if_modified(|leaderless| {
            let lost = leaderless_checks >= MAX_LEADERLESS_ELECTIONS;
            std::mem::replace(leaderless, lost) != lost
        });
    }
}

/// Returns once there has been no leader for too long. Never returns if `requires_leader` is false.
pub async fn wait_for_leader_loss(shared: &SharedState, requires_leader: bool) {
    if !requires_leader {
        return std::future::pending().await;
    }
    let mut leaderless = shared.leaderless.subscribe();
    // The sender is part of `shared`, so it cannot be dropped here.
    if leaderless.wait_for(|lost| *lost).await.is_err() {
        std::future::pending().await
    }
}
