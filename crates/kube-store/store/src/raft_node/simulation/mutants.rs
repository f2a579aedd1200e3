//! Mutation tests, which show that the simulation detects injected bugs.

use super::cases::{
    committed_one_by_one, ended_elsewhere, ended_while_the_disk_waits, interrupted_compaction, parted,
    renewed_elsewhere,
};
use super::cluster::Cluster;
use super::guarded;
use super::injected_bug::InjectedBug;

/// Returns the first seed that detects an injected bug, and its error.
fn found(bug: InjectedBug, checks_internals: bool, seeds: u64) -> Option<(u64, String)> {
    (1..=seeds).find_map(|seed| {
        let mut cluster = Cluster::new(seed, Some(bug));
        cluster.checks_internals = checks_internals;
        guarded(cluster).err().map(|what| (seed, what))
    })
}

fn check(bug: InjectedBug, checks_internals: bool, seeds: u64) {
    let found = found(bug, checks_internals, seeds);
    let (seed, what) = found.unwrap_or_else(|| panic!("{bug:?} is not found in {seeds} seeds"));
    println!("{bug:?} (inside: {checks_internals}): seed {seed}: {}", what.lines().next().unwrap_or_default());
}

#[test]
fn durability_bugs_are_found() {
    for bug in
        [InjectedBug::AnswerBeforeSync, InjectedBug::SendBeforeSync, InjectedBug::ForgetVote, InjectedBug::LyingDisk]
    {
        check(bug, true, 5);
    }
    for bug in [InjectedBug::AnswerBeforeSync, InjectedBug::SendBeforeSync, InjectedBug::LyingDisk] {
        check(bug, false, 300);
    }
}

/// Random runs need thousands of seeds to find these two, so directed scenarios are used.
#[test]
fn state_lost_in_a_restart_is_found() {
    let reverted =
        (0..150).find_map(|delay| interrupted_compaction(delay, Some(InjectedBug::RevisionFromRecords)).err());
    let what = reverted.expect("some end of the process shows it");
    assert!(what.contains("RevisionBack"), "{what}");
    let what = committed_one_by_one(Some(InjectedBug::ForgetCommit)).expect_err("it is forgotten");
    assert!(what.contains("was committed before"), "{what}");
}

#[test]
fn a_wrong_checkpoint_is_found() {
    for bug in [InjectedBug::CutBeforeCheckpoint, InjectedBug::CheckpointBeforeSync] {
        check(bug, true, 100);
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
        check(bug, false, 30);
    }
    check(InjectedBug::AloneForever, false, 300);
    let stale = (0..100).find_map(|seed| parted(seed, Some(InjectedBug::AloneTooSoon)).err());
    assert!(stale.is_some(), "what the other answered was not applied");
}

#[test]
fn lease_bugs_are_found() {
    check(InjectedBug::HastyLeases, false, 300);
    let ended = (0..20).find_map(|seed| renewed_elsewhere(seed, Some(InjectedBug::EndLeasesAsAnyone)).err());
    let what = ended.expect("it is ended by who slept");
    assert!(what.contains("LeaseTooShort"), "{what}");
    let renewed = (0..20).find_map(|seed| ended_elsewhere(seed, Some(InjectedBug::SureForever)).err());
    let what = renewed.expect("it is renewed by who slept");
    assert!(what.contains("LeaseBroken"), "{what}");
    let renewed = (0..20).find_map(|seed| ended_while_the_disk_waits(seed, Some(InjectedBug::SureWhenBehind)).err());
    let what = renewed.expect("it is renewed by who does not know");
    assert!(what.contains("LeaseBroken"), "{what}");
}

#[test]
fn replication_bugs_are_found() {
    for bug in [InjectedBug::ApplyUncommitted, InjectedBug::ForwardTwice, InjectedBug::JoinerFounds] {
        check(bug, true, 30);
    }
    check(InjectedBug::ProposeTwice, false, 300);
}
