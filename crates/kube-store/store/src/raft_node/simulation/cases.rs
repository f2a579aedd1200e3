//! Directed scenarios that random seeds seldom reach: known bugs of etcd, and past bugs of this store.

use history::{At, Keys, Outcome, Request};
use raft::prelude::{ConfState, Message, MessageType, Snapshot, SnapshotMetadata};

use super::clients::{deletion, dummy_permit};
use super::cluster::{CLUSTER_ID, Cluster};
use super::injected_bug::InjectedBug;
use super::member::{Member, Settings};
use super::operator::change_for_member;
use super::rng::Rng;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::command::Op;
use crate::pb::kvraft::member_change::Kind;
use crate::raft_node::Retention;
use crate::raft_node::config::MAX_APPLIED_BYTES;
use crate::raft_node::handle::Proposal;
use crate::raft_node::input::Input;
use crate::state::{State, conf_state_of};
use raftlog::EntryId;

const UNKNOWN_MEMBER: u64 = 999;
/// An ID that no lease has.
const NO_LEASE: i64 = 999;
const SETTINGS: Settings = Settings {
    seed: 1,
    snapshot_count: 1_000,
    retention: Retention { entries: 1_000, for_active_followers: 1_000 },
    max_applied_bytes: MAX_APPLIED_BYTES,
};

type TestResult = Result<(), String>;

fn settled_cluster(settings: Settings, size: u64) -> Result<Cluster, String> {
    cluster_with_bug(settings, size, None)
}

fn cluster_with_bug(settings: Settings, size: u64, bug: Option<InjectedBug>) -> Result<Cluster, String> {
    let mut cluster = Cluster::without_faults(settings, size, bug);
    cluster.recover()?;
    Ok(cluster)
}

fn leader(cluster: &Cluster) -> usize {
    let id = cluster.leader().expect("settled").id;
    cluster.position(id).expect("a member")
}

fn put(cluster: &mut Cluster, client: usize, n: usize) -> TestResult {
    let request = cluster.clients[client].put(&mut cluster.rng);
    let input = cluster.clients[client].submit(cluster.now, cluster.members[n].id, request);
    cluster.send_input(n, input)
}

fn run_until(cluster: &mut Cluster, until: u64) -> TestResult {
    while cluster.now < until {
        cluster.step()?;
    }
    Ok(())
}

fn recover_and_check(mut cluster: Cluster) -> TestResult {
    cluster.recover()?;
    cluster.run_final_checks().map(drop)
}

/// etcd bug: a sole member responded before its entry was on disk.
#[test]
fn a_sole_member_loses_no_write_in_any_crash() -> TestResult {
    for delay in 0..40 {
        let mut cluster = settled_cluster(Settings { seed: delay, snapshot_count: 2, ..SETTINGS }, 1)?;
        for client in 0..3 {
            put(&mut cluster, client, 0)?;
        }
        let until = cluster.now + delay;
        run_until(&mut cluster, until)?;
        cluster.crash(0);
        recover_and_check(cluster)?;
    }
    Ok(())
}

/// Deletes and compacts all keys, and crashes `delay` milliseconds later.
pub fn interrupted_compaction(delay: u64, bug: Option<InjectedBug>) -> TestResult {
    let mut cluster = cluster_with_bug(Settings { seed: delay, snapshot_count: 1, ..SETTINGS }, 1, bug)?;
    put(&mut cluster, 0, 0)?;
    cluster.recover()?;
    let (now, id) = (cluster.now, cluster.members[0].id);
    let input = cluster.clients[0].submit(now, id, deletion(Keys::all()));
    cluster.send_input(0, input)?;
    cluster.recover()?;
    let compaction = cluster.clients[0].compact_all();
    let input = cluster.clients[0].submit(cluster.now, id, compaction);
    cluster.send_input(0, input)?;
    let until = cluster.now + delay;
    run_until(&mut cluster, until)?;
    cluster.crash(0);
    cluster.recover()?;
    put(&mut cluster, 0, 0)?;
    recover_and_check(cluster)
}

/// etcd bug: the revision was restored from the newest record that a compaction had left.
#[test]
fn the_revision_stays_when_a_compaction_is_interrupted() -> TestResult {
    (0..150).try_for_each(|delay| interrupted_compaction(delay, None))
}

/// etcd bug: a paused leader served requests after resuming, before it learned that it was deposed.
#[test]
fn a_paused_leader_serves_no_stale_read() -> TestResult {
    for seed in 0..20 {
        let mut cluster = settled_cluster(Settings { seed, ..SETTINGS }, 3)?;
        let old = leader(&cluster);
        let resumes = cluster.now + 1_000;
        cluster.members[old].paused_until = resumes;
        let other = (old + 1) % 3;
        let now = cluster.now;
        run_until(&mut cluster, now + 600)?;
        put(&mut cluster, 0, other)?;
        run_until(&mut cluster, resumes - 1)?;
        // The read waits in the paused process's socket, ahead of all later messages from its peers.
        let id = cluster.members[old].id;
        let read = cluster.clients[1].linearizable_read(cluster.now, id, Keys::all(), At::Latest);
        cluster.send_input(old, read)?;
        put(&mut cluster, 2, old)?;
        recover_and_check(cluster)?;
    }
    Ok(())
}

fn renew(cluster: &mut Cluster, client: usize, n: usize, lease: i64) -> TestResult {
    let (id, shared) = (cluster.members[n].id, cluster.members[n].shared.clone());
    let (input, at_once) = cluster.clients[client].start_renewal(cluster.now, id, &shared, lease);
    cluster.history.operations.extend(at_once);
    input.map_or(Ok(()), |input| cluster.send_input(n, input))
}

/// A leader is paused for longer than a lease's TTL, while the next leader keeps renewing the lease. It resumes and
/// checks for expired leases before it learns of the new leader.
pub fn run_successor_renewal(seed: u64, bug: Option<InjectedBug>) -> TestResult {
    let mut cluster = cluster_with_bug(Settings { seed, ..SETTINGS }, 3, bug)?;
    let old = leader(&cluster);
    let id = cluster.members[old].id;
    let grant = cluster.clients[0].grant(1);
    let input = cluster.clients[0].submit(cluster.now, id, grant);
    cluster.send_input(old, input)?;
    cluster.recover()?;
    let lease = cluster.clients[0].newest_lease().ok_or("no lease was granted")?;
    let put = cluster.clients[0].put_with_lease(lease, &mut cluster.rng);
    let input = cluster.clients[0].submit(cluster.now, id, put);
    cluster.send_input(old, input)?;
    cluster.recover()?;
    let wakes = cluster.now + 2_500;
    cluster.members[old].paused_until = wakes;
    while cluster.now < wakes + 500 {
        let next = leader(&cluster);
        if next != old && cluster.clients[0].is_idle() {
            renew(&mut cluster, 0, next, lease)?;
        }
        let until = cluster.now + 100;
        run_until(&mut cluster, until)?;
    }
    recover_and_check(cluster)
}

#[test]
fn a_lease_renewed_by_the_next_leader_does_not_expire() -> TestResult {
    (0..20).try_for_each(|seed| run_successor_renewal(seed, None))
}

/// A leader with a valid confirmation is paused, its successor revokes a lease, and the old leader is asked to renew
/// it.
pub fn run_successor_revocation(seed: u64, bug: Option<InjectedBug>) -> TestResult {
    let mut cluster = cluster_with_bug(Settings { seed, ..SETTINGS }, 3, bug)?;
    let old = leader(&cluster);
    let (other, id) = ((old + 1) % 3, cluster.members[old].id);
    let grant = cluster.clients[0].grant(86_400);
    let input = cluster.clients[0].submit(cluster.now, id, grant);
    cluster.send_input(old, input)?;
    cluster.recover()?;
    let lease = cluster.clients[0].newest_lease().ok_or("no lease was granted")?;
    renew(&mut cluster, 0, old, lease)?;
    cluster.recover()?;
    let resumes = cluster.now + 1_000;
    cluster.members[old].paused_until = resumes;
    run_until(&mut cluster, resumes - 400)?;
    let revoke = (Request::LeaseRevoke { id: lease }, Op::LeaseRevoke(pb::LeaseRevokeRequest { id: lease }));
    let input = cluster.clients[1].submit(cluster.now, cluster.members[other].id, revoke);
    cluster.send_input(other, input)?;
    run_until(&mut cluster, resumes - 1)?;
    renew(&mut cluster, 2, old, lease)?;
    recover_and_check(cluster)
}

#[test]
fn a_lease_revoked_by_the_next_leader_is_not_renewed() -> TestResult {
    (0..20).try_for_each(|seed| run_successor_revocation(seed, None))
}

/// A leader with a valid confirmation cannot apply entries, because its slow disk is still writing a membership change.
/// The other members commit a lease's revocation and respond, and the leader is then asked to renew the lease.
pub fn revoked_during_slow_sync(seed: u64, bug: Option<InjectedBug>) -> TestResult {
    let mut cluster = cluster_with_bug(Settings { seed, ..SETTINGS }, 3, bug)?;
    let slow = leader(&cluster);
    let (other, id) = ((slow + 1) % 3, cluster.members[slow].id);
    let grant = cluster.clients[0].grant(86_400);
    let input = cluster.clients[0].submit(cluster.now, id, grant);
    cluster.send_input(slow, input)?;
    cluster.recover()?;
    let lease = cluster.clients[0].newest_lease().ok_or("no lease was granted")?;
    renew(&mut cluster, 0, slow, lease)?;
    while !cluster.clients[0].is_idle() {
        cluster.step()?;
    }
    remove_member(&mut cluster, slow, UNKNOWN_MEMBER)?;
    let revoke = (Request::LeaseRevoke { id: lease }, Op::LeaseRevoke(pb::LeaseRevokeRequest { id: lease }));
    let input = cluster.clients[1].submit(cluster.now, cluster.members[other].id, revoke);
    cluster.send_input(other, input)?;
    let waits = cluster.now + 500;
    while !cluster.clients[1].is_idle() && cluster.now < waits {
        if cluster.clients[0].is_idle() {
            // A read before the revocation is committed renews the leader's confirmation.
            let read = cluster.clients[0].linearizable_read(cluster.now, id, Keys::all(), At::Latest);
            cluster.send_input(slow, read)?;
        }
        cluster.step()?;
        if let Some(at) = &mut cluster.members[slow].synced_at {
            *at = waits;
        }
    }
    let after = cluster.now + 1;
    run_until(&mut cluster, after)?;
    renew(&mut cluster, 2, slow, lease)?;
    recover_and_check(cluster)
}

#[test]
fn a_lease_revoked_during_a_slow_sync_is_not_renewed() -> TestResult {
    (0..20).try_for_each(|seed| revoked_during_slow_sync(seed, None))
}

/// Returns an anonymous command that changes nothing.
fn no_op_proposal() -> Proposal {
    let (answer, _answered) = tokio::sync::oneshot::channel();
    let op = Op::LeaseRevoke(pb::LeaseRevokeRequest { id: NO_LEASE });
    Proposal { op, required_term: None, answer, _permit: dummy_permit() }
}

fn remove_member(cluster: &mut Cluster, asked: usize, id: u64) -> TestResult {
    let (answer, _answered) = tokio::sync::oneshot::channel();
    let op = Op::MemberChange(change_for_member(Kind::Remove, id));
    cluster.send_input(asked, Input::Propose(Proposal { op, required_term: None, answer, _permit: dummy_permit() }))
}

/// Past bug: Raft keeps no progress for a removed leader, and panicked when that leader's entries were acknowledged.
#[test]
fn a_leader_removes_itself_with_writes_under_way() -> TestResult {
    for seed in 0..50 {
        let mut cluster = settled_cluster(Settings { seed, ..SETTINGS }, 2 + seed % 4)?;
        let leads = leader(&cluster);
        let id = cluster.members[leads].id;
        put(&mut cluster, 0, leads)?;
        remove_member(&mut cluster, leads, id)?;
        for client in 1..4 {
            put(&mut cluster, client, leads)?;
            let now = cluster.now;
            run_until(&mut cluster, now + seed % 7)?;
        }
        recover_and_check(cluster)?;
    }
    Ok(())
}

/// Past bug: a follower that became the only member waited for messages and never ticked, so it never campaigned.
#[test]
fn the_last_member_becomes_the_leader() -> TestResult {
    let mut cluster = settled_cluster(SETTINGS, 2)?;
    let leads = leader(&cluster);
    let (gone, left) = (cluster.members[leads].id, 1 - leads);
    remove_member(&mut cluster, leads, gone)?;
    let now = cluster.now;
    run_until(&mut cluster, now + 3_000)?;
    assert!(cluster.members[leads].core.is_none(), "it is gone:\n{}", cluster.describe());
    assert!(cluster.members[left].leads(), "it leads:\n{}", cluster.describe());
    put(&mut cluster, 0, left)?;
    recover_and_check(cluster)
}

/// One of two members is removed. A slow command follows the removal, and the remaining member defers it until its
/// messages are sent. The removed member applies everything, and acknowledges a write that follows the slow command.
pub fn remove_one_of_two(seed: u64, bug: Option<InjectedBug>) -> TestResult {
    let mut cluster = cluster_with_bug(Settings { seed, max_applied_bytes: 1, ..SETTINGS }, 2, bug)?;
    let left = leader(&cluster);
    let [id, gone] = [left, 1 - left].map(|n| cluster.members[n].id);
    remove_member(&mut cluster, left, gone)?;
    let input = cluster.clients[0].submit(cluster.now, id, deletion(Keys::all()));
    cluster.send_input(left, input)?;
    put(&mut cluster, 1, 1 - left)?;
    let waits = cluster.now + 40;
    while cluster.now < waits + 100 {
        cluster.step()?;
        if let Some(at) = cluster.members[left].synced_at.as_mut().filter(|at| **at < waits) {
            *at = waits;
        }
        // Keep proposing, so that it always has messages to send when it continues.
        if let Some(core) = &mut cluster.members[left].core {
            core.handle_input(Input::Propose(no_op_proposal())).map_err(|e| format!("{e:#}"))?;
        }
        if cluster.clients[3].is_idle() {
            let shared = cluster.members[left].shared.clone();
            let (asked, read) = cluster.clients[3].read_latest(cluster.now, id, &shared, Keys::all(), At::Latest);
            cluster.history.operations.extend(read);
            asked.map_or(Ok(()), |input| cluster.send_input(left, input))?;
        }
    }
    recover_and_check(cluster)
}

/// Past bug: the remaining member served local reads before it had applied a write that the removed one had
/// acknowledged.
#[test]
fn the_last_member_has_applied_all_acknowledged_writes() -> TestResult {
    (0..100).try_for_each(|seed| remove_one_of_two(seed, None))
}

/// Checks that each entry is stored together with the commit index from before it.
pub fn check_commit_index_stored(bug: Option<InjectedBug>) -> TestResult {
    let mut cluster = cluster_with_bug(SETTINGS, 3, bug)?;
    for _ in 0..5 {
        let leads = leader(&cluster);
        let before = cluster.members[leads].shared.state.read().applied.index;
        put(&mut cluster, 0, leads)?;
        cluster.recover()?;
        // Entries are applied before they are durable.
        let now = cluster.now;
        run_until(&mut cluster, now + 200)?;
        for member in &cluster.members {
            let kept = member.disk.durable_commit_index();
            if kept < before {
                return Err(format!("member {} keeps {kept}, {before} was committed before", member.id));
            }
        }
    }
    recover_and_check(cluster)
}

/// Past bug: the commit index was written only if it changed together with a new entry. A member that lost it reverted
/// to earlier configurations, and could be elected by removed members.
#[test]
fn an_entry_is_persisted_with_the_commit_index() -> TestResult {
    check_commit_index_stored(None)
}

/// Returns an empty member that has received snapshots which end at these indexes.
fn member_after_snapshots(ends: &[u64]) -> Result<Member, String> {
    let mut member = Member::new(10, State { cluster_id: CLUSTER_ID, ..State::default() }, 0, None);
    let mut rng = Rng::new(1);
    member.start(0, SETTINGS, &mut rng)?;
    let core = member.core.as_mut().expect("started");
    for end in ends {
        let conf = ConfState { voters: vec![1, 10], ..ConfState::default() };
        let state = State { conf, applied: EntryId { index: *end, term: 2 }, ..State::default() };
        let conf_state = Some(conf_state_of(&state.checkpoint_header()));
        let metadata = Some(SnapshotMetadata { conf_state, index: *end, term: 2 });
        let snapshot = Some(Snapshot { metadata, ..Snapshot::default() });
        let mut message = Message { from: 1, to: 10, term: 2, snapshot, ..Message::default() };
        message.set_msg_type(MessageType::MsgSnapshot);
        core.handle_input(Input::Snapshot(message, state.into())).map_err(|e| format!("{e:#}"))?;
    }
    core.process_inputs().map_err(|e| format!("{e:#}"))?;
    Ok(member)
}

/// Past bug: of two snapshots, only the last to arrive was kept, which need not be the one that Raft accepted.
#[test]
fn of_two_snapshots_the_newer_is_installed() -> TestResult {
    for ends in [[50, 60], [60, 50], [60, 60]] {
        let member = member_after_snapshots(&ends)?;
        assert_eq!(member.shared.state.read().applied.index, 60, "{ends:?}");
    }
    Ok(())
}

/// Past bug: an election timeout or `MsgTimeoutNow` between saving a snapshot and resetting the WAL made Raft look for
/// entries that the snapshot had replaced.
#[test]
fn no_election_before_a_snapshot_is_applied() -> TestResult {
    let mut member = member_after_snapshots(&[60])?;
    let core = member.core.as_mut().expect("started");
    let said = |e: anyhow::Error| format!("{e:#}");
    for job in std::mem::take(&mut core.effects).jobs {
        core.handle_input(Input::Checkpointed(raftlog::EntryId { index: job.head.applied_index, term: 2 }))
            .map_err(said)?;
    }
    let mut message = Message { from: 1, to: 10, term: 2, ..Message::default() };
    message.set_msg_type(MessageType::MsgTimeoutNow);
    core.handle_input(Input::Messages(vec![message])).map_err(said)?;
    for _ in 0..50 {
        core.tick();
        core.process_inputs().map_err(said)?;
    }
    assert_eq!(core.node.raft.state, raft::StateRole::Follower);
    let number = core.durability.last_submitted();
    core.handle_input(Input::Persisted { number }).map_err(said)?;
    core.process_inputs().map_err(said)?;
    assert_eq!(core.node.raft.raft_log.applied, 60);
    Ok(())
}

/// Past bug: writes during a leadership transfer failed with "no leader" or "leader changed".
#[test]
fn a_leadership_transfer_fails_no_write() -> TestResult {
    for seed in 0..20 {
        let mut cluster = settled_cluster(Settings { seed, ..SETTINGS }, 3)?;
        for turn in 0..4 {
            let leads = leader(&cluster);
            for client in 0..3 {
                put(&mut cluster, client, client)?;
                let now = cluster.now;
                run_until(&mut cluster, now + (seed + turn) % 4)?;
                if client == 0 {
                    let to = cluster.members[(leads + 1) % 3].id;
                    cluster.send_input(leads, Input::TransferLeader(to))?;
                }
            }
            cluster.recover()?;
        }
        let refused = cluster.history.operations.iter().find(|o| !matches!(o.outcome, Outcome::Answered { .. }));
        assert!(refused.is_none(), "seed {seed}: {refused:?}");
        recover_and_check(cluster)?;
    }
    Ok(())
}
