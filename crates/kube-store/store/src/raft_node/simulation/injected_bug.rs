//! Realistic bugs that can be injected around the core. The simulation must detect each of them.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedBug {
    /// Entries count as durable once they are written.
    CommitBeforeSync,
    /// Votes and acknowledgments are sent before they are durable.
    SendBeforeSync,
    /// The WAL does not store the vote.
    ForgetVote,
    /// The WAL does not store the commit index.
    ForgetCommit,
    /// A sync returns before all of its writes are durable.
    IncompleteSync,
    /// The WAL is truncated when a checkpoint begins, instead of when it is durable.
    TruncateBeforeCheckpoint,
    /// A checkpoint counts as durable before it is.
    CheckpointBeforeSync,
    /// Linearizable reads are served from the local state without a ReadIndex.
    ReadWithoutIndex,
    /// A member that once was the sole member keeps serving local reads.
    SkipReadIndexAfterJoin,
    /// A sole leader serves local reads before it has applied what a removed member may have acknowledged.
    SkipReadIndexBeforeApply,
    /// Time passes twice as fast for leases.
    FastLeaseClock,
    /// A deposed leader's revocation of an expired lease is forwarded to the new leader.
    ForwardLeaseExpiry,
    /// A leadership confirmation stays valid for far too long.
    ConfirmationNeverExpires,
    /// A confirmed leader renews leases before it has applied all committed entries.
    RenewBeforeApply,
    /// A follower treats every entry from the leader as committed.
    ApplyUncommitted,
    /// A broken link resends messages, including forwarded proposals.
    ForwardTwice,
    /// Proposals are retried as soon as the leader changes, before they are known to be lost.
    ProposeTwice,
    /// At startup, the revision is taken from the newest record that is not a tombstone.
    RevisionFromRecords,
    /// A watch that resumes on another member skips an event.
    DropEvent,
    /// A watch that resumes on another member repeats an event.
    RepeatEvent,
    /// A watch for a future revision receives earlier events.
    IgnoreStartRevision,
    /// A joining member bootstraps its own cluster.
    JoinerBootstraps,
}
