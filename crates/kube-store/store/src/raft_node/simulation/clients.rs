//! Simulated clients, and the history of their operations.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use history::{
    Answer, At, Compare, Delete, KeyValue, Keys, Operation, Outcome as ClientOutcome, Put, Range, RangeAnswer,
    Relation, Request, Target, Txn, TxnOp,
};
use mvcc::KeyRange;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::injected_bug::InjectedBug;
use super::rng::Rng;
use crate::error::RequestError;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::command::Op;
use crate::pb::mvccpb;
use crate::raft_node::handle::{Proposal, ProposalResult};
use crate::raft_node::input::Input;
use crate::shared::SharedState;
use crate::state::Outcome;

const KEY_COUNT: u64 = 6;
/// After this many milliseconds, a client gives up and records the outcome as unknown.
const TIMEOUT: u64 = 3_000;
/// The longest pause between two operations of a client, in milliseconds.
const MAX_THINK_TIME: u64 = 40;
/// The TTLs in seconds. They are chosen so that some leases expire, some are kept alive, and some outlast the run.
const LEASE_TTLS: [i64; 3] = [1, 2, 86_400];

enum AwaitedResponse {
    Write(oneshot::Receiver<ProposalResult>),
    /// A read at the latest revision, or at one that the client has seen.
    Read(oneshot::Receiver<()>, Keys, At),
    Renewal(oneshot::Receiver<()>, i64),
}

struct PendingRequest {
    member: u64,
    call: u64,
    request: Request,
    waiting: AwaitedResponse,
}

/// One client, with one operation at a time.
pub struct Client {
    number: u32,
    values: u32,
    leases: i64,
    granted: Vec<i64>,
    seen: Vec<(Bytes, i64)>,
    newest: i64,
    pending: Option<PendingRequest>,
    pub next_at: u64,
    /// The members that have served this client as the sole member.
    sole_members: BTreeSet<u64>,
    pub bug: Option<InjectedBug>,
}

fn key(n: u32) -> Bytes {
    Bytes::from(format!("k{n}"))
}

fn any_key(rng: &mut Rng) -> Bytes {
    key(u32::try_from(rng.within(0..KEY_COUNT)).expect("a few keys"))
}

pub fn dummy_permit() -> OwnedSemaphorePermit {
    Arc::new(Semaphore::new(1)).try_acquire_owned().expect("a permit of its own")
}

fn wire_range(keys: &Keys) -> mvcc::Range {
    let keys = match keys {
        Keys::One(key) => KeyRange::Single(key.clone()),
        Keys::Prefix(prefix) => KeyRange::from_wire(prefix.clone(), Bytes::from_static(&[0])),
    };
    mvcc::Range { keys, ..all_keys_range() }
}

pub fn all_keys_range() -> mvcc::Range {
    let all =
        pb::RangeRequest { key: Bytes::from_static(&[0]), range_end: Bytes::from_static(&[0]), ..Default::default() };
    crate::convert::range(all).expect("a plain range")
}

pub fn to_history(kv: &mvccpb::KeyValue) -> KeyValue {
    KeyValue {
        key: kv.key.clone(),
        value: kv.value.clone(),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

fn range_answer(response: &pb::RangeResponse) -> Answer {
    let count = usize::try_from(response.count).expect("counts are small");
    Answer::Range(RangeAnswer { kvs: response.kvs.iter().map(to_history).collect(), count, more: response.more })
}

/// Reads from a member's local state. The read is refused if its revision is compacted.
pub fn read(shared: &SharedState, keys: &Keys, at: At) -> ClientOutcome {
    let revision = if let At::Revision(at) = at { at } else { 0 };
    match shared.state.read().kv.range(&mvcc::Range { revision, ..wire_range(keys) }) {
        Ok(result) => {
            let response = crate::convert::range_response(&result);
            let revision = response.header.as_ref().map_or(0, |h| h.revision);
            ClientOutcome::Answered { revision, answer: range_answer(&response) }
        }
        Err(error) => ClientOutcome::Refused(error.to_string()),
    }
}

/// Renews a lease after a ReadIndex. A follower would forward the request, which is not simulated.
fn renewed(shared: &SharedState, id: i64) -> ClientOutcome {
    let revision = shared.state.read().kv.revision();
    match shared.renew_locally(id) {
        Ok(ttl_seconds) => ClientOutcome::Answered { revision, answer: Answer::KeepAlive { ttl_seconds } },
        Err(_) => ClientOutcome::Unknown,
    }
}

impl Client {
    pub fn new(number: u32, bug: Option<InjectedBug>) -> Client {
        Client {
            number,
            values: 0,
            leases: 0,
            granted: Vec::new(),
            seen: Vec::new(),
            newest: 0,
            pending: None,
            next_at: 1,
            sole_members: BTreeSet::new(),
            bug,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.pending.is_none()
    }

    /// Returns the time of the client's next request or timeout.
    pub fn next_event(&self) -> u64 {
        self.pending.as_ref().map_or(self.next_at, |pending| pending.call + TIMEOUT + 1)
    }

    /// Handles a crash of the member that has the pending request, whose response may be lost.
    pub fn on_member_crash(&mut self, now: u64, member: u64) -> Option<Operation> {
        let pending = self.pending.take_if(|pending| pending.member == member)?;
        Some(self.complete_operation(now, pending, ClientOutcome::Unknown))
    }

    fn next_value(&mut self) -> Bytes {
        self.values += 1;
        Bytes::from(format!("c{}-{}", self.number, self.values))
    }

    fn random_keys(rng: &mut Rng) -> Keys {
        if rng.percent(30) { Keys::all() } else { Keys::One(any_key(rng)) }
    }

    /// Sends a request to a member. Returns the operation if it completes at once.
    pub fn send_request(
        &mut self,
        now: u64,
        member: u64,
        shared: &SharedState,
        rng: &mut Rng,
    ) -> (Option<Input>, Option<Operation>) {
        self.next_at = now + rng.within(1..MAX_THINK_TIME);
        let (request, op) = match rng.within(0..20) {
            0..=6 => self.put(rng),
            7..=10 => self.compare_and_swap(rng),
            11 => self.put_two_keys(rng),
            12 => Self::delete(rng),
            14 if rng.percent(70) => self.grant_or_revoke(rng),
            13 | 14 => match rng.pick(&self.granted) {
                Some(id) => return self.start_renewal(now, member, shared, id),
                None => self.grant_or_revoke(rng),
            },
            15 if rng.percent(30) && self.newest > 2 => self.compact(rng),
            15 | 16 => {
                let keys = Self::random_keys(rng);
                let outcome = read(shared, &keys, At::Serializable);
                let request = Request::Range(Range { keys, limit: 0 }, At::Serializable);
                return (None, Some(Operation { client: self.number, call: now, ret: now, request, outcome }));
            }
            17 if self.newest > 2 => {
                let at = At::Revision(i64::try_from(rng.within(2..self.newest.unsigned_abs() + 1)).unwrap_or(2));
                return self.read_latest(now, member, shared, Self::random_keys(rng), at);
            }
            _ => return self.read_latest(now, member, shared, Self::random_keys(rng), At::Latest),
        };
        (Some(self.submit(now, member, (request, op))), None)
    }

    /// Reads as the KV service does, where a sole member needs no ReadIndex.
    pub fn read_latest(
        &mut self,
        now: u64,
        member: u64,
        shared: &SharedState,
        keys: Keys,
        at: At,
    ) -> (Option<Input>, Option<Operation>) {
        let was_sole_member =
            self.bug == Some(InjectedBug::SkipReadIndexAfterJoin) && self.sole_members.contains(&member);
        if !shared.status.can_skip_read_index() && !was_sole_member {
            return (Some(self.linearizable_read(now, member, keys, at)), None);
        }
        self.sole_members.insert(member);
        let outcome = read(shared, &keys, at);
        let request = Request::Range(Range { keys, limit: 0 }, at);
        (None, Some(Operation { client: self.number, call: now, ret: now, request, outcome }))
    }

    pub fn linearizable_read(&mut self, now: u64, member: u64, keys: Keys, at: At) -> Input {
        let (ready, is_ready) = oneshot::channel();
        let request = Request::Range(Range { keys: keys.clone(), limit: 0 }, at);
        self.pending =
            Some(PendingRequest { member, call: now, request, waiting: AwaitedResponse::Read(is_ready, keys, at) });
        Input::Read(ready)
    }

    /// Submits a given put, delete or compaction, for a directed scenario.
    pub fn submit(&mut self, now: u64, member: u64, (request, op): (Request, Op)) -> Input {
        let (answer, answered) = oneshot::channel();
        self.pending = Some(PendingRequest { member, call: now, request, waiting: AwaitedResponse::Write(answered) });
        Input::Propose(Proposal { op, required_term: None, answer, _permit: dummy_permit() })
    }

    fn compact(&mut self, rng: &mut Rng) -> (Request, Op) {
        // Often compact to the latest revision, which leaves no record of a key that was just deleted.
        let newest = self.newest.unsigned_abs();
        let at = if rng.percent(50) { newest } else { rng.within(2..newest + 1) };
        compaction(i64::try_from(at).unwrap_or(2))
    }

    /// Returns a compaction to the latest revision that this client has seen.
    pub fn compact_all(&self) -> (Request, Op) {
        compaction(self.newest)
    }

    fn grant_or_revoke(&mut self, rng: &mut Rng) -> (Request, Op) {
        match rng.pick(&self.granted).filter(|_| rng.percent(50)) {
            Some(id) => {
                self.granted.retain(|known| *known != id);
                (Request::LeaseRevoke { id }, Op::LeaseRevoke(pb::LeaseRevokeRequest { id }))
            }
            None => self.grant(rng.pick(&LEASE_TTLS).expect("there are some")),
        }
    }

    pub fn grant(&mut self, ttl: i64) -> (Request, Op) {
        self.leases += 1;
        let id = i64::from(self.number + 1) * 1_000_000 + self.leases;
        (Request::LeaseGrant { id, ttl_seconds: ttl }, Op::LeaseGrant(pb::LeaseGrantRequest { id, ttl }))
    }

    /// Returns the client's newest lease that is not known to be gone.
    pub fn newest_lease(&self) -> Option<i64> {
        self.granted.last().copied()
    }

    /// Renews a lease as a leader does: a ReadIndex, and then the renewal.
    pub fn start_renewal(
        &mut self,
        now: u64,
        member: u64,
        shared: &SharedState,
        id: i64,
    ) -> (Option<Input>, Option<Operation>) {
        if let Some(Ok(ttl_seconds)) = shared.renew_if_confirmed(id) {
            let revision = shared.state.read().kv.revision();
            let outcome = ClientOutcome::Answered { revision, answer: Answer::KeepAlive { ttl_seconds } };
            let request = Request::LeaseKeepAlive { id };
            return (None, Some(Operation { client: self.number, call: now, ret: now, request, outcome }));
        }
        let (ready, is_ready) = oneshot::channel();
        let request = Request::LeaseKeepAlive { id };
        self.pending =
            Some(PendingRequest { member, call: now, request, waiting: AwaitedResponse::Renewal(is_ready, id) });
        (Some(Input::Read(ready)), None)
    }

    /// Writes two keys in one transaction, which no reader may see partly applied.
    fn put_two_keys(&mut self, rng: &mut Rng) -> (Request, Op) {
        use pb::request_op::Request as Inner;
        let puts = [(key(0), self.next_value()), (key(1 + u32::from(rng.percent(50))), self.next_value())];
        let wire = |(key, value): &(Bytes, Bytes)| {
            let put = pb::PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
            pb::RequestOp { request: Some(Inner::RequestPut(put)) }
        };
        let asked = |(key, value): &(Bytes, Bytes)| {
            TxnOp::Put(Put { key: key.clone(), value: value.clone(), lease: 0, prev_kv: false })
        };
        let op = Op::Txn(pb::TxnRequest { success: puts.iter().map(wire).collect(), ..Default::default() });
        (Request::Txn(Txn { success: puts.iter().map(asked).collect(), ..Txn::default() }), op)
    }

    pub fn put(&mut self, rng: &mut Rng) -> (Request, Op) {
        let lease = rng.pick(&self.granted).filter(|_| rng.percent(30)).unwrap_or(0);
        self.put_with_lease(lease, rng)
    }

    pub fn put_with_lease(&mut self, lease: i64, rng: &mut Rng) -> (Request, Op) {
        let (key, value) = (any_key(rng), self.next_value());
        let op = Op::Put(pb::PutRequest { key: key.clone(), value: value.clone(), lease, ..Default::default() });
        (Request::Put(Put { key, value, lease, prev_kv: false }), op)
    }

    fn delete(rng: &mut Rng) -> (Request, Op) {
        deletion(Keys::One(any_key(rng)))
    }

    /// Writes as the API server does: a compare-and-swap that reads the key if it fails.
    fn compare_and_swap(&mut self, rng: &mut Rng) -> (Request, Op) {
        use pb::compare::{CompareResult, CompareTarget, TargetUnion};
        use pb::request_op::Request as Inner;
        let key = any_key(rng);
        let at = self.seen.iter().find(|(known, _)| *known == key).map_or(0, |(_, at)| *at);
        let value = self.next_value();
        let compare = pb::Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(at)),
            ..Default::default()
        };
        let put = pb::PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
        let get = pb::RangeRequest { key: key.clone(), ..Default::default() };
        let op = Op::Txn(pb::TxnRequest {
            compare: vec![compare],
            success: vec![pb::RequestOp { request: Some(Inner::RequestPut(put)) }],
            failure: vec![pb::RequestOp { request: Some(Inner::RequestRange(get)) }],
        });
        let get = Range { keys: Keys::One(key.clone()), limit: 0 };
        let request = Request::Txn(Txn {
            compare: vec![Compare { key: key.clone(), relation: Relation::Equal, target: Target::Mod(at) }],
            success: vec![TxnOp::Put(Put { key, value, lease: 0, prev_kv: false })],
            failure: vec![TxnOp::Range(get)],
        });
        (request, op)
    }

    /// Returns the pending operation if its outcome is known. `shared` returns a member's state if it is running.
    pub fn poll(&mut self, now: u64, shared: impl Fn(u64) -> Option<Arc<SharedState>>) -> Option<Operation> {
        let pending = self.pending.as_mut()?;
        let client_outcome = match &mut pending.waiting {
            AwaitedResponse::Write(answered) => match answered.try_recv() {
                Ok(Ok(outcome)) => Some(self::client_outcome(outcome)),
                Ok(Err(refusal)) if is_never_applied(refusal) => Some(ClientOutcome::Refused(refusal.to_string())),
                Ok(Err(_)) | Err(oneshot::error::TryRecvError::Closed) => Some(ClientOutcome::Unknown),
                Err(oneshot::error::TryRecvError::Empty) => None,
            },
            AwaitedResponse::Read(ready, keys, at) => match ready.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) if self.bug != Some(InjectedBug::ReadWithoutIndex) => None,
                Err(oneshot::error::TryRecvError::Closed) => Some(ClientOutcome::Unknown),
                _ => Some(shared(pending.member).map_or(ClientOutcome::Unknown, |shared| read(&shared, keys, *at))),
            },
            AwaitedResponse::Renewal(ready, id) => match ready.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => None,
                Err(oneshot::error::TryRecvError::Closed) => Some(ClientOutcome::Unknown),
                Ok(()) => Some(shared(pending.member).map_or(ClientOutcome::Unknown, |shared| renewed(&shared, *id))),
            },
        };
        let client_outcome =
            client_outcome.or_else(|| (now > pending.call + TIMEOUT).then_some(ClientOutcome::Unknown))?;
        let pending = self.pending.take()?;
        Some(self.complete_operation(now, pending, client_outcome))
    }

    fn complete_operation(&mut self, now: u64, pending: PendingRequest, outcome: ClientOutcome) -> Operation {
        let PendingRequest { call, request, .. } = pending;
        let operation = Operation { client: self.number, call, ret: now, request, outcome };
        self.record_outcome(&operation);
        operation
    }

    fn record_outcome(&mut self, operation: &Operation) {
        let lease = match &operation.request {
            Request::Put(put) => put.lease,
            Request::LeaseKeepAlive { id } => *id,
            _ => 0,
        };
        let gone = match &operation.outcome {
            ClientOutcome::Refused(why) => *why == RequestError::LeaseNotFound.to_string(),
            ClientOutcome::Answered { answer, .. } => matches!(answer, Answer::KeepAlive { ttl_seconds: 0 }),
            ClientOutcome::Unknown => false,
        };
        if gone {
            self.granted.retain(|known| *known != lease);
        }
        let ClientOutcome::Answered { revision, answer } = &operation.outcome else { return };
        self.newest = self.newest.max(*revision);
        if let Request::LeaseGrant { id, .. } = operation.request {
            self.granted.push(id);
        }
        if matches!(operation.request, Request::Range(_, At::Revision(_))) {
            return;
        }
        let kvs = match answer {
            Answer::Range(range) => range.kvs.clone(),
            Answer::Txn { answers, .. } => match answers.first() {
                Some(Answer::Range(range)) => range.kvs.clone(),
                _ => Vec::new(),
            },
            _ => Vec::new(),
        };
        for kv in kvs {
            self.seen.retain(|(known, _)| *known != kv.key);
            self.seen.push((kv.key, kv.mod_revision));
        }
    }
}

pub fn deletion(keys: Keys) -> (Request, Op) {
    let mvcc::Range { keys: wire, .. } = wire_range(&keys);
    let (key, range_end) = match wire {
        KeyRange::Single(key) => (key, Bytes::new()),
        // The only prefix that clients use is that of all keys.
        _ => (Bytes::from_static(&[0]), Bytes::from_static(&[0])),
    };
    let op = Op::DeleteRange(pb::DeleteRangeRequest { key, range_end, ..Default::default() });
    (Request::Delete(Delete { keys, prev_kv: false }), op)
}

fn compaction(revision: i64) -> (Request, Op) {
    (Request::Compact { revision }, Op::Compaction(pb::CompactionRequest { revision, physical: false }))
}

fn success_outcome(revision: i64) -> ClientOutcome {
    ClientOutcome::Answered { revision, answer: Answer::Done }
}

/// Returns whether the error guarantees that the request was not applied and never will be.
fn is_never_applied(refusal: RequestError) -> bool {
    use RequestError::{Compacted, FutureRevision, LeaseExists, LeaseNotFound, NoLeader};
    matches!(refusal, Compacted | FutureRevision | LeaseExists | LeaseNotFound | NoLeader)
}

fn client_outcome(outcome: Outcome) -> ClientOutcome {
    let revision = |header: &Option<pb::ResponseHeader>| header.as_ref().map_or(0, |h| h.revision);
    match outcome {
        Outcome::Put(r) => {
            ClientOutcome::Answered { revision: revision(&r.header), answer: Answer::Put { prev_kv: None } }
        }
        Outcome::DeleteRange(r) => {
            let deleted = usize::try_from(r.deleted).expect("counts are small");
            ClientOutcome::Answered {
                revision: revision(&r.header),
                answer: Answer::Delete { deleted, prev_kvs: Vec::new() },
            }
        }
        Outcome::Txn(r) => {
            use pb::response_op::Response as Inner;
            let answer = |op: &pb::ResponseOp| match &op.response {
                Some(Inner::ResponseRange(range)) => range_answer(range),
                _ => Answer::Put { prev_kv: None },
            };
            let answers = r.responses.iter().map(answer).collect();
            ClientOutcome::Answered {
                revision: revision(&r.header),
                answer: Answer::Txn { succeeded: r.succeeded, answers },
            }
        }
        Outcome::LeaseGrant(r) => success_outcome(revision(&r.header)),
        Outcome::LeaseRevoke(r) => success_outcome(revision(&r.header)),
        Outcome::Compaction(r) => success_outcome(revision(&r.header)),
        other => unreachable!("no client asks for {other:?}"),
    }
}
