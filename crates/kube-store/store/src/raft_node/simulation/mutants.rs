//! Mutation tests, which show that the simulation detects injected bugs.

use super::cases::{
    check_commit_index_stored, interrupted_compaction, remove_one_of_two, revoked_during_slow_sync,
    run_successor_renewal, run_successor_revocation,
};
use super::cluster::Cluster;
use super::injected_bug::InjectedBug;
use super::run_catching_panics;

/// Returns the first seed that detects an injected bug, and its error.
fn first_detection(bug: InjectedBug, checks_internals: bool, seeds: u64) -> Option<(u64, String)> {
    (1..=seeds).find_map(|seed| {
        let mut cluster = Cluster::new(seed, Some(bug));
        cluster.checks_internals = checks_internals;
        run_catching_panics(cluster).err().map(|what| (seed, what))
    })
}

fn assert_bug_detected(bug: InjectedBug, checks_internals: bool, seeds: u64) {
    let found = first_detection(bug, checks_internals, seeds);
    let (seed, what) = found.unwrap_or_else(|| panic!("{bug:?} is not found in {seeds} seeds"));
    println!("{bug:?} (inside: {checks_internals}): seed {seed}: {}", what.lines().next().unwrap_or_default());
}

#[test]
fn durability_bugs_are_found() {
    for bug in [
        InjectedBug::CommitBeforeSync,
        InjectedBug::SendBeforeSync,
        InjectedBug::ForgetVote,
        InjectedBug::IncompleteSync,
    ] {
        assert_bug_detected(bug, true, 5);
    }
    for bug in [InjectedBug::CommitBeforeSync, InjectedBug::SendBeforeSync, InjectedBug::IncompleteSync] {
        assert_bug_detected(bug, false, 300);
    }
}

/// Random runs need thousands of seeds to find these two, so directed scenarios are used.
#[test]
fn state_lost_in_a_restart_is_found() {
    let reverted =
        (0..150).find_map(|delay| interrupted_compaction(delay, Some(InjectedBug::RevisionFromRecords)).err());
    let what = reverted.expect("some end of the process shows it");
    assert!(what.contains("RevisionBack"), "{what}");
    let what = check_commit_index_stored(Some(InjectedBug::ForgetCommit)).expect_err("it is forgotten");
    assert!(what.contains("was committed before"), "{what}");
}

#[test]
fn a_wrong_checkpoint_is_found() {
    for bug in [InjectedBug::TruncateBeforeCheckpoint, InjectedBug::CheckpointBeforeSync] {
        assert_bug_detected(bug, true, 100);
    }
}

#[test]
fn read_and_watch_bugs_are_found() {
    for bug in [
        InjectedBug::ReadWithoutIndex,
        InjectedBug::DropEvent,
        InjectedBug::RepeatEvent,
        InjectedBug::IgnoreStartRevision,
    ] {
        assert_bug_detected(bug, false, 30);
    }
    assert_bug_detected(InjectedBug::SkipReadIndexAfterJoin, false, 300);
    let stale = (0..100).find_map(|seed| remove_one_of_two(seed, Some(InjectedBug::SkipReadIndexBeforeApply)).err());
    assert!(stale.is_some(), "what the other answered was not applied");
}

#[test]
fn lease_bugs_are_found() {
    assert_bug_detected(InjectedBug::FastLeaseClock, false, 300);
    let ended = (0..20).find_map(|seed| run_successor_renewal(seed, Some(InjectedBug::ForwardLeaseExpiry)).err());
    let what = ended.expect("it is ended by who slept");
    assert!(what.contains("LeaseTooShort"), "{what}");
    let renewed =
        (0..20).find_map(|seed| run_successor_revocation(seed, Some(InjectedBug::ConfirmationNeverExpires)).err());
    let what = renewed.expect("it is renewed by who slept");
    assert!(what.contains("LeaseBroken"), "{what}");
    let renewed = (0..20).find_map(|seed| revoked_during_slow_sync(seed, Some(InjectedBug::RenewBeforeApply)).err());
    let what = renewed.expect("it is renewed by who does not know");
    assert!(what.contains("LeaseBroken"), "{what}");
}

#[test]
fn replication_bugs_are_found() {
    for bug in [InjectedBug::ApplyUncommitted, InjectedBug::ForwardTwice, InjectedBug::JoinerBootstraps] {
        assert_bug_detected(bug, true, 30);
    }
    assert_bug_detected(InjectedBug::ProposeTwice, false, 300);
}
