//! `--force-new-cluster`: makes this member a single-member cluster after a permanent loss of quorum.
//!
//! The whole log is treated as committed, because this member may not have learned of every commit. Entries that remove
//! all other members are then appended and applied as usual, so the cluster and the member keep their IDs. Entries that
//! remove this member are blanked: they may never have been committed, and no member would be left.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use prost::Message;
use raft::prelude::{Entry, EntryType};
use raftlog::{HardState, Record, Recovered, Wal};

use crate::auth::Principal;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::command::Op;
use crate::pb::kvraft::conf_change::{Single, Type};
use crate::pb::kvraft::member_change::Kind;
use crate::pb::kvraft::{ConfChange, MemberChange};
use crate::raft_node::{entry_to_log, leave_joint_entry, member_change_entry};
use crate::state::State;

/// Appends the removal of all other members to both the WAL and `recovered`. Does nothing if there are no other
/// members.
pub fn remove_other_members(wal: &mut Wal, recovered: &mut Recovered, state: &State, member_id: u64) -> Result<()> {
    ensure!(
        !state.is_fully_removed(member_id),
        "--force-new-cluster: this member was permanently removed from its cluster"
    );
    let known = known_members(recovered, state)?;
    ensure!(
        known.contains(&member_id),
        "--force-new-cluster: this member has not finished joining its cluster; use another member or restore a \
         snapshot"
    );
    let others: Vec<u64> = known.into_iter().filter(|id| *id != member_id).collect();
    if others.is_empty() {
        return Ok(());
    }
    let first_changed = blank_own_removals(&mut recovered.entries, member_id)?;
    tracing::warn!(removed = others.len(), "--force-new-cluster: removing all other members from the cluster");
    let before = recovered
        .entries
        .last()
        .map_or((recovered.checkpointed.index, recovered.checkpointed.term), |e| (e.index, e.term));
    let before = before.max((state.applied.index, state.applied.term));
    let term = recovered.hard_state.term.max(before.1).max(1);
    let mut entries = removal_entries(member_id, &others);
    for (index, entry) in (before.0 + 1..).zip(&mut entries) {
        (entry.index, entry.term) = (index, term);
    }
    let commit = entries.last().map_or(before.0, |e| e.index);
    let hard_state = HardState { term, commit, ..recovered.hard_state };
    recovered.entries.extend(entries);
    // Rewritten entries replace those with the same index.
    let records = recovered.entries[first_changed..].iter().cloned().map(Record::Entry);
    wal.append(&records.chain([Record::HardState(hard_state)]).collect::<Vec<_>>())?;
    recovered.hard_state = hard_state;
    Ok(())
}

/// Returns the members in the checkpoint, and all that appear in later membership changes.
fn known_members(recovered: &Recovered, state: &State) -> Result<BTreeSet<u64>> {
    let mut known: BTreeSet<u64> = state.members.keys().copied().collect();
    for entry in &recovered.entries {
        known.extend(decode_conf_change(entry)?.changes.iter().map(|single| single.node_id));
    }
    Ok(known)
}

fn decode_conf_change(entry: &raftlog::Entry) -> Result<ConfChange> {
    if i32::from(entry.kind) != EntryType::EntryConfChangeV2 as i32 {
        return Ok(ConfChange::default());
    }
    ConfChange::decode(entry.data.clone()).context("malformed membership change in the Raft log")
}

/// Blanks the entries that would remove this member. Returns the position of the first, or the length if there is none.
fn blank_own_removals(entries: &mut [raftlog::Entry], member_id: u64) -> Result<usize> {
    let removes = |single: &Single| single.node_id == member_id && single.change_type() == Type::RemoveNode;
    let mut first = entries.len();
    for (at, entry) in entries.iter_mut().enumerate() {
        if decode_conf_change(entry)?.changes.iter().any(removes) {
            let empty = Entry { index: entry.index, term: entry.term, ..Entry::default() };
            *entry = entry_to_log(empty);
            first = first.min(at);
        }
    }
    Ok(first)
}

/// Returns entries that leave any joint configuration, promote this member and remove the others. Those that do not
/// apply to the membership at that point have no effect.
fn removal_entries(member_id: u64, others: &[u64]) -> Vec<raftlog::Entry> {
    let step = |kind: Kind, id: u64| {
        let member = Some(pb::Member { id, ..pb::Member::default() });
        let change = MemberChange { kind: kind.into(), member, ..MemberChange::default() };
        member_change_entry(Principal::Member.attach_to(Op::MemberChange(change)))
    };
    let removals = others.iter().map(|id| step(Kind::Remove, *id));
    let steps = [leave_joint_entry(), step(Kind::Promote, member_id)].into_iter().chain(removals);
    steps.map(entry_to_log).collect()
}

#[cfg(test)]
mod tests {
    use raftlog::Options;

    use super::*;

    fn member(id: u64) -> pb::Member {
        pb::Member { id, ..pb::Member::default() }
    }

    fn removal(id: u64) -> Entry {
        let kind = Kind::Remove.into();
        let change = MemberChange { kind, member: Some(member(id)), ..MemberChange::default() };
        member_change_entry(Op::MemberChange(change))
    }

    /// The member had proposed its own removal, but there was no quorum to commit it.
    #[test]
    fn the_members_own_removal_is_blanked() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut wal =
            Wal::create(dir.path(), Default::default(), Default::default(), Options::default()).expect("a log");
        let put = || Entry { data: b"put".to_vec(), ..Entry::default() };
        let written = (1..)
            .zip([put(), removal(1), removal(2), put()])
            .map(|(index, entry)| Record::Entry(entry_to_log(Entry { index, term: 1, ..entry })));
        wal.append(&written.collect::<Vec<_>>()).expect("writable");
        drop(wal);

        let (mut wal, mut recovered) = Wal::open(dir.path(), 0, Options::default(), &mut |_, _| false).expect("a log");
        let mut state = State::default();
        state.members.extend([1, 2, 3].map(|id| (id, member(id))));
        remove_other_members(&mut wal, &mut recovered, &state, 1).expect("it may");
        drop(wal);
        let (mut wal, reopened) = Wal::open(dir.path(), 0, Options::default(), &mut |_, _| false).expect("a log");
        assert_eq!(reopened.entries, recovered.entries);
        let log = &reopened.entries;
        let expected = [put(), Entry::default(), removal(2), put()].map(entry_to_log);
        let what = |entry: &raftlog::Entry| (entry.kind, entry.data.clone());
        assert!(log.iter().map(what).take(4).eq(expected.iter().map(what)), "{log:?}");
        assert!(log.iter().map(|entry| entry.index).eq(1..=8), "it leaves what is joint, votes, and removes two");
        assert_eq!(reopened.hard_state.commit, 8);

        state.members.remove(&1);
        state.removed.insert(1);
        let refused = remove_other_members(&mut wal, &mut recovered, &state, 1).expect_err("that was long ago");
        assert!(refused.to_string().contains("was permanently removed from its cluster"), "{refused}");
    }
}
