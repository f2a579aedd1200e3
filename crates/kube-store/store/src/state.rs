//! The replicated state machine: keys, members, alarms, users and roles. Only commands from the log change it.
//!
//! Applying is deterministic. It uses no clock, no randomness and none of this member's configuration.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mvcc::{KeyValue, Revision};
use raft::prelude::ConfState;
use raftlog::EntryId;

use crate::auth::{self, AuthEffect, Principal};
use crate::convert;
use crate::error::RequestError;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::{self, command::Op};

/// A lease with a shorter TTL could not be renewed in time across a leader change. This is etcd's minimum with its
/// default election timeout.
const MIN_LEASE_TTL_SECONDS: i64 = 2;

/// The log of a new cluster starts after this entry. A joining member, whose log is empty, is therefore always sent a
/// snapshot. It needs one, because no entry records the initial members.
pub const BOOTSTRAP_ENTRY: EntryId = EntryId { index: 1, term: 1 };

#[derive(Debug, Default)]
pub struct State {
    pub cluster_id: u64,
    pub kv: mvcc::Store,
    pub members: BTreeMap<u64, pb::Member>,
    /// The IDs of removed members, which cannot be added again.
    pub removed: BTreeSet<u64>,
    /// The raised alarms, as member ID and `AlarmType`.
    pub alarms: BTreeSet<(u64, i32)>,
    pub auth: auth::Store,
    pub conf: ConfState,
    /// The last log entry that the state contains.
    pub applied: EntryId,
}

/// The result of a command.
#[derive(Debug)]
pub enum Outcome {
    Put(pb::PutResponse),
    DeleteRange(pb::DeleteRangeResponse),
    Txn(pb::TxnResponse),
    Compaction(pb::CompactionResponse),
    LeaseGrant(pb::LeaseGrantResponse),
    LeaseRevoke(pb::LeaseRevokeResponse),
    Alarm(pb::AlarmResponse),
    Published,
    Auth(AuthEffect),
    Members(Vec<pb::Member>),
}

impl State {
    /// Returns the initial state of a bootstrap member.
    pub fn bootstrapped(bootstrap: kvraft::Bootstrap) -> State {
        let members: BTreeMap<_, _> = bootstrap.members.into_iter().map(|m| (m.id, m)).collect();
        let voters = members.values().filter(|m| !m.is_learner).map(|m| m.id).collect();
        State {
            cluster_id: bootstrap.cluster_id,
            conf: ConfState { voters, ..ConfState::default() },
            members,
            applied: BOOTSTRAP_ENTRY,
            kv: mvcc::Store::compressed(),
            ..State::default()
        }
    }

    pub fn member_list(&self) -> Vec<pb::Member> {
        self.members.values().cloned().collect()
    }

    /// Returns whether a member's removal is complete. In a joint configuration, a removed member still votes until
    /// Raft leaves that configuration.
    pub fn is_fully_removed(&self, id: u64) -> bool {
        self.removed.contains(&id) && !self.conf.voters_outgoing.contains(&id)
    }

    /// Checks that the member exists and that its new peer URLs are free.
    pub fn check_member_update(&self, member: &pb::Member) -> Result<(), RequestError> {
        if !self.members.contains_key(&member.id) {
            return Err(RequestError::MemberNotFound);
        }
        self.check_peer_urls(member)
    }

    /// Checks that no other member uses one of this member's peer URLs.
    pub fn check_peer_urls(&self, member: &pb::Member) -> Result<(), RequestError> {
        let others = self.members.values().filter(|m| m.id != member.id);
        let taken = others.flat_map(|m| &m.peer_ur_ls).any(|url| member.peer_ur_ls.contains(url));
        if taken { Err(RequestError::PeerUrlExists) } else { Ok(()) }
    }

    /// Authorizes and applies a command.
    pub fn apply(&mut self, op: Op) -> Result<Outcome, RequestError> {
        let (principal, op) = auth::split_principal(op);
        self.check_corrupt_alarm(&op)?;
        self.check_space(&op)?;
        self.authorize(&principal, &op)?;
        Ok(match op {
            Op::Put(r) => Outcome::Put(convert::put_response(&self.kv.put(convert::put(copy_put_buffers(r)))?)),
            Op::DeleteRange(r) => {
                Outcome::DeleteRange(convert::delete_response(&self.kv.delete_range(&convert::delete(r))))
            }
            Op::Txn(r) => Outcome::Txn(convert::txn_response(&self.kv.txn(convert::txn(copy_txn_buffers(r))?)?)),
            Op::Compaction(r) => self.compact(&r)?,
            Op::BumpRevision(revision) => {
                self.kv.bump_revision(revision)?;
                Outcome::Compaction(pb::CompactionResponse { header: self.header() })
            }
            Op::LeaseGrant(r) => self.grant_lease(&r)?,
            Op::LeaseRevoke(r) => {
                self.kv.revoke_lease(r.id)?;
                Outcome::LeaseRevoke(pb::LeaseRevokeResponse { header: self.header() })
            }
            Op::Alarm(r) => Outcome::Alarm(self.apply_alarm(&r)),
            Op::Publish(member) => {
                if let Some(known) = self.members.get_mut(&member.id) {
                    known.name = member.name;
                    known.client_ur_ls = member.client_ur_ls;
                }
                Outcome::Published
            }
            Op::Auth(change) => Outcome::Auth(self.change_auth(change)?),
            Op::Attributed(_) => unreachable!("decoding rejects nested principals"),
            Op::MemberUpdate(member) => {
                self.check_member_update(&member)?;
                let known = self.members.get_mut(&member.id).ok_or(RequestError::MemberNotFound)?;
                known.peer_ur_ls = member.peer_ur_ls;
                Outcome::Members(self.member_list())
            }
            // A membership change is valid only as the context of a Raft configuration change, which the Raft node
            // applies.
            Op::MemberChange(_) => return Err(RequestError::MemberNotFound),
        })
    }

    /// Rejects writes while the CORRUPT alarm is raised, because members with different data would diverge further.
    fn check_corrupt_alarm(&self, op: &Op) -> Result<(), RequestError> {
        let writes = match op {
            Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_) | Op::Compaction(_) => true,
            Op::LeaseGrant(_) | Op::LeaseRevoke(_) => true,
            Op::Alarm(_) | Op::Auth(_) | Op::MemberUpdate(_) | Op::MemberChange(_) => false,
            // A member needs these to start, and without a running member the alarm could not be cleared.
            Op::Publish(_) | Op::BumpRevision(_) | Op::Attributed(_) => false,
        };
        if writes && self.has_alarm(pb::AlarmType::Corrupt) { Err(RequestError::Corrupt) } else { Ok(()) }
    }

    /// Rejects writes that follow a NOSPACE alarm in the log. They may have passed the quota check before the alarm was
    /// applied.
    fn check_space(&self, op: &Op) -> Result<(), RequestError> {
        if !self.has_alarm(pb::AlarmType::Nospace) {
            return Ok(());
        }
        match op {
            Op::Put(_) | Op::LeaseGrant(_) => Err(RequestError::NoSpace),
            Op::Txn(r) if max_put_bytes(r) > 0 => Err(RequestError::NoSpace),
            _ => Ok(()),
        }
    }

    /// Checks that `principal` may run a command. [`State::apply`] does this itself, but it does not apply Raft
    /// configuration changes.
    pub fn authorize(&self, principal: &Principal, op: &Op) -> Result<(), auth::Error> {
        let guard = self.auth.permission_checker(principal);
        let leases = self.kv.leases();
        match op {
            Op::Put(r) => guard.check_put(r, leases),
            Op::DeleteRange(r) => guard.check_delete(r),
            Op::Txn(r) => guard.check_txn(r, leases),
            Op::LeaseGrant(_) => guard.require_authenticated(),
            Op::LeaseRevoke(r) => guard.check_lease_write(leases.get(r.id)),
            // Compactions and alarms affect all users.
            Op::Compaction(_) | Op::BumpRevision(_) | Op::Alarm(_) => guard.require_admin(),
            Op::MemberUpdate(_) | Op::MemberChange(_) => guard.require_admin(),
            Op::Auth(change) => change.change.as_ref().map_or(Ok(()), |change| guard.check_auth_change(change)),
            // Members publish their own attributes.
            Op::Publish(_) | Op::Attributed(_) => Ok(()),
        }
    }

    fn change_auth(&mut self, change: kvraft::AuthChange) -> Result<AuthEffect, auth::Error> {
        let change = change.change.expect("decoding rejects an empty auth change");
        self.auth.apply(change, self.applied.index)
    }

    fn header(&self) -> Option<pb::ResponseHeader> {
        convert::revision_header(self.kv.revision())
    }

    fn compact(&mut self, r: &pb::CompactionRequest) -> Result<Outcome, RequestError> {
        // Compacting to revision 0 before any other compaction is a no-op.
        if r.revision != 0 || self.kv.compacted() != 0 {
            self.kv.compact(r.revision)?;
        }
        Ok(Outcome::Compaction(pb::CompactionResponse { header: self.header() }))
    }

    fn grant_lease(&mut self, r: &pb::LeaseGrantRequest) -> Result<Outcome, RequestError> {
        let ttl = r.ttl.max(MIN_LEASE_TTL_SECONDS);
        self.kv.grant_lease(r.id, ttl)?;
        let error = String::new();
        Ok(Outcome::LeaseGrant(pb::LeaseGrantResponse { header: self.header(), id: r.id, ttl, error }))
    }

    fn apply_alarm(&mut self, r: &pb::AlarmRequest) -> pb::AlarmResponse {
        use pb::alarm_request::AlarmAction;
        let named = (r.member_id, r.alarm);
        let found: Vec<(u64, i32)> = match r.action() {
            // The request's member ID is ignored.
            AlarmAction::Get => self.alarms.iter().filter(|(_, a)| r.alarm == 0 || r.alarm == *a).copied().collect(),
            AlarmAction::Activate if r.alarm == 0 => Vec::new(),
            AlarmAction::Activate => {
                self.alarms.insert(named);
                vec![named]
            }
            AlarmAction::Deactivate => Vec::from_iter(self.alarms.take(&named)),
        };
        let alarms = found.into_iter().map(|(member_id, alarm)| pb::AlarmMember { member_id, alarm }).collect();
        pb::AlarmResponse { header: self.header(), alarms }
    }

    /// Whether any member has raised an alarm.
    pub fn has_alarm(&self, alarm: pb::AlarmType) -> bool {
        self.alarms.iter().any(|(_, raised)| *raised == i32::from(alarm))
    }

    /// Returns the header of a checkpoint or a snapshot: the whole state except the key-value records.
    pub fn checkpoint_header(&self) -> kvraft::Head {
        let leases = self.kv.leases().iter().map(|(id, lease)| kvraft::Lease { id, ttl: lease.ttl_seconds });
        let alarms =
            self.alarms.iter().map(|(member_id, alarm)| pb::AlarmMember { member_id: *member_id, alarm: *alarm });
        kvraft::Head {
            cluster_id: self.cluster_id,
            applied_index: self.applied.index,
            applied_term: self.applied.term,
            revision: self.kv.revision(),
            compact_revision: self.kv.compacted(),
            voters: self.conf.voters.clone(),
            learners: self.conf.learners.clone(),
            voters_outgoing: self.conf.voters_outgoing.clone(),
            learners_next: self.conf.learners_next.clone(),
            auto_leave: self.conf.auto_leave,
            members: self.members.values().cloned().collect(),
            alarms: alarms.collect(),
            leases: leases.collect(),
            removed: self.removed.iter().copied().collect(),
            auth: Some(self.auth.to_checkpoint()),
            installed: false,
        }
    }

    pub fn restore(
        head: kvraft::Head,
        records: impl IntoIterator<Item = (Revision, KeyValue)>,
    ) -> Result<State, mvcc::Error> {
        let leases = head.leases.iter().map(|lease| (lease.id, lease.ttl));
        let kv = mvcc::Store::compressed().restore(head.revision, head.compact_revision, leases, records)?;
        Ok(State::from_parts(head, kv))
    }

    /// Like [`State::restore`], from records that are already compressed.
    pub fn from_records(
        head: kvraft::Head,
        records: impl IntoIterator<Item = (Revision, mvcc::StoredVersion)>,
    ) -> Result<State, mvcc::Error> {
        let leases = head.leases.iter().map(|lease| (lease.id, lease.ttl));
        let kv = mvcc::Store::compressed().restore_records(head.revision, head.compact_revision, leases, records)?;
        Ok(State::from_parts(head, kv))
    }

    fn from_parts(head: kvraft::Head, kv: mvcc::Store) -> State {
        State {
            conf: conf_state_of(&head),
            removed: head.removed.iter().copied().collect(),
            cluster_id: head.cluster_id,
            kv,
            members: head.members.into_iter().map(|m| (m.id, m)).collect(),
            auth: auth::Store::restore(head.auth),
            alarms: head.alarms.into_iter().map(|a| (a.member_id, a.alarm)).collect(),
            applied: EntryId { index: head.applied_index, term: head.applied_term },
        }
    }
}

/// Returns the most bytes that either branch of a transaction can add.
pub fn max_put_bytes(r: &pb::TxnRequest) -> usize {
    use pb::request_op::Request;
    let bytes = |op: &pb::RequestOp| match &op.request {
        Some(Request::RequestPut(r)) => r.key.len() + r.value.len(),
        Some(Request::RequestTxn(r)) => max_put_bytes(r),
        Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
    };
    let [success, failure] = [&r.success, &r.failure].map(|ops| ops.iter().map(bytes).sum::<usize>());
    success.max(failure)
}

/// Returns the Raft configuration in the header of a checkpoint or a snapshot.
pub fn conf_state_of(head: &kvraft::Head) -> ConfState {
    ConfState {
        voters: head.voters.clone(),
        learners: head.learners.clone(),
        voters_outgoing: head.voters_outgoing.clone(),
        learners_next: head.learners_next.clone(),
        auto_leave: head.auto_leave,
    }
}

/// Copies a key or value that will be stored. It is a slice of a network buffer or a log entry, which a small key would
/// otherwise keep alive.
fn copy_from_buffer(bytes: &mut Bytes) {
    *bytes = Bytes::copy_from_slice(bytes);
}

fn copy_put_buffers(mut r: pb::PutRequest) -> pb::PutRequest {
    copy_from_buffer(&mut r.key);
    copy_from_buffer(&mut r.value);
    r
}

fn copy_txn_buffers(mut r: pb::TxnRequest) -> pb::TxnRequest {
    use pb::request_op::Request;
    for op in r.success.iter_mut().chain(&mut r.failure) {
        op.request = op.request.take().map(|request| match request {
            Request::RequestPut(r) => Request::RequestPut(copy_put_buffers(r)),
            Request::RequestTxn(r) => Request::RequestTxn(copy_txn_buffers(r)),
            other => other,
        });
    }
    r
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{Caller, Error, ROOT};
    use kvraft::auth_change::Change;
    use prost::Message;

    fn secured() -> State {
        let mut state = State::default();
        state.members.insert(1, pb::Member { id: 1, ..Default::default() });
        let root = || ROOT.to_owned();
        for change in [
            Change::UserAdd(pb::AuthUserAddRequest { name: root(), ..Default::default() }),
            Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user: root(), role: root() }),
            Change::UserAdd(pb::AuthUserAddRequest { name: "ann".to_owned(), ..Default::default() }),
            Change::Enable(pb::AuthEnableRequest {}),
        ] {
            state.apply(Op::Auth(kvraft::AuthChange { change: Some(change) })).expect("valid");
        }
        state
    }

    /// Checks the results for an anonymous client, ann and root, each on a fresh store. A member is always permitted.
    fn check(op: &Op, nobody: Result<(), Error>, ann: Result<(), Error>) {
        let principal = |user: &str, state: &State| {
            Principal::User(Caller { user: user.to_owned(), revision: state.auth.revision() })
        };
        let answer = |principal: &dyn Fn(&State) -> Principal| {
            let mut state = secured();
            state.kv.grant_lease(7, 10).expect("a new lease");
            let put = mvcc::Put { key: "key".into(), lease: 7, ..mvcc::Put::default() };
            state.kv.put(put).expect("a plain put");
            let command = kvraft::Command { op: Some(principal(&state).attach_to(op.clone())) };
            let logged = kvraft::Command::decode(&command.encode_to_vec()[..]).expect("just encoded");
            assert_eq!(logged, command);
            state.apply(logged.op.expect("just encoded")).map(|_| ())
        };
        let refused = |expected: Result<(), Error>| expected.map_err(RequestError::Auth);
        assert_eq!(answer(&|_| Principal::Anonymous), refused(nobody), "nobody: {op:?}");
        assert_eq!(answer(&|state| principal("ann", state)), refused(ann), "ann: {op:?}");
        assert_eq!(answer(&|state| principal(ROOT, state)), Ok(()), "root: {op:?}");
        assert_eq!(answer(&|_| Principal::Member), Ok(()), "a member: {op:?}");
    }

    #[test]
    fn a_command_is_authorized_when_it_is_applied() {
        let (nobody, denied) = (Err(Error::UserEmpty), Err(Error::PermissionDenied));
        let key = || Bytes::from("key");
        check(&Op::Put(pb::PutRequest { key: key(), ..Default::default() }), nobody, denied);
        check(&Op::DeleteRange(pb::DeleteRangeRequest { key: key(), ..Default::default() }), nobody, denied);
        let compare = vec![pb::Compare { key: key(), ..Default::default() }];
        check(&Op::Txn(pb::TxnRequest { compare, ..Default::default() }), nobody, denied);
        check(&Op::LeaseGrant(pb::LeaseGrantRequest { id: 8, ttl: 10 }), nobody, Ok(()));
        check(&Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 }), nobody, denied);
        check(&Op::Compaction(pb::CompactionRequest { revision: 2, physical: false }), nobody, denied);
        check(&Op::Alarm(pb::AlarmRequest::default()), nobody, denied);
        let disable = Some(Change::Disable(pb::AuthDisableRequest {}));
        check(&Op::Auth(kvraft::AuthChange { change: disable }), nobody, denied);
        check(&Op::MemberUpdate(pb::Member { id: 1, ..Default::default() }), nobody, denied);
        check(&Op::Publish(pb::Member::default()), Ok(()), Ok(()));
    }

    #[test]
    fn writes_are_rejected_until_the_corrupt_alarm_is_disarmed() {
        use pb::alarm_request::AlarmAction;
        let alarm = |action: AlarmAction| pb::AlarmRequest {
            action: action.into(),
            member_id: 1,
            alarm: pb::AlarmType::Corrupt.into(),
        };
        let key = || Bytes::from("key");
        let writes = || {
            [
                Op::Put(pb::PutRequest { key: key(), ..Default::default() }),
                Op::DeleteRange(pb::DeleteRangeRequest { key: key(), ..Default::default() }),
                Op::Txn(pb::TxnRequest::default()),
                Op::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 10 }),
                Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 }),
                Op::Compaction(pb::CompactionRequest { revision: 2, physical: false }),
            ]
        };
        let mut state = State::default();
        state.apply(Op::Alarm(alarm(AlarmAction::Activate))).expect("alarms can be raised");
        for write in writes() {
            assert_eq!(state.apply(write).map(|_| ()), Err(RequestError::Corrupt));
        }
        state.apply(Op::Alarm(alarm(AlarmAction::Deactivate))).expect("and taken back");
        for write in writes() {
            assert_eq!(state.apply(write.clone()).map(|_| ()), Ok(()), "{write:?}");
        }
    }

    #[test]
    fn the_nospace_alarm_rejects_writes_that_add_data() {
        use pb::request_op::Request;
        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate.into(),
            member_id: 1,
            alarm: pb::AlarmType::Nospace.into(),
        };
        let mut state = State::default();
        state.apply(Op::Alarm(alarm)).expect("alarms can be raised");
        let put = pb::PutRequest { key: "key".into(), ..Default::default() };
        let txn = |request: Request| {
            let op = pb::RequestOp { request: Some(request) };
            Op::Txn(pb::TxnRequest { failure: vec![op], ..Default::default() })
        };
        let delete = pb::DeleteRangeRequest { key: "key".into(), ..Default::default() };
        for (op, adds) in [
            (Op::Put(put.clone()), true),
            (txn(Request::RequestPut(put)), true),
            (Op::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 10 }), true),
            (Op::DeleteRange(delete.clone()), false),
            (txn(Request::RequestDeleteRange(delete)), false),
        ] {
            let refused = state.apply(op.clone()).err();
            assert_eq!(refused, adds.then_some(RequestError::NoSpace), "{op:?}");
        }
    }

    /// As in etcd, disarming must name each member.
    #[test]
    fn an_alarm_belongs_to_one_member() {
        use pb::alarm_request::AlarmAction::{Activate, Deactivate, Get};
        let kind = i32::from(pb::AlarmType::Nospace);
        let mut state = State::default();
        for (action, member_id, alarm, expected) in [
            (Activate, 1, kind, &[(1, kind)][..]),
            (Activate, 2, kind, &[(2, kind)]),
            (Activate, 2, kind, &[(2, kind)]),
            (Get, 7, 0, &[(1, kind), (2, kind)]),
            (Deactivate, 0, kind, &[]),
            (Deactivate, 1, 0, &[]),
            (Deactivate, 1, kind, &[(1, kind)]),
            (Get, 0, kind, &[(2, kind)]),
        ] {
            let asked = pb::AlarmRequest { action: action.into(), member_id, alarm };
            let found: Vec<_> = state.apply_alarm(&asked).alarms.iter().map(|a| (a.member_id, a.alarm)).collect();
            assert_eq!(found, expected, "{asked:?}");
        }
    }

    #[test]
    fn a_head_keeps_users_and_roles() {
        let state = secured();
        let restored = State::restore(state.checkpoint_header(), []).expect("its own head");
        assert_eq!(restored.auth, state.auth);
        let old = kvraft::Head { auth: None, ..state.checkpoint_header() };
        assert_eq!(State::restore(old, []).expect("a head of an older version").auth, auth::Store::default());
    }
}
