//! The wait queue behind locks and elections: a key waits until all keys of its prefix with a lower create revision are
//! deleted.
//!
//! The keys are those of the `concurrency` package in etcd's client, so that its users and these services can share a
//! queue.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mvcc::{Bounds, Event, Filter, KeyRange, KeyValue, Order, Range, SortTarget};
use tonic::{Code, Status};

use super::Context;
use super::kv::Kv;
use crate::auth::{Caller, Principal};
use crate::error::RequestError;
use crate::pb::etcdserverpb as pb;
use crate::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::response_op::Response as OpResponse;
use crate::server::ConnectionId;
use crate::watch_hub;

/// The TTL of the lease that is granted for a request without one.
const SESSION_TTL_SECONDS: i64 = 60;
const LEAVE_RETRY: Duration = Duration::from_millis(500);
const LIMITS: mvcc::Limits = mvcc::Limits { events: 100, bytes: 1 << 20 };
/// The ID of the only watch on an internal stream.
const WATCH_ID: i64 = 0;

/// The waiters for one lock or election name.
pub struct WaitQueue {
    context: Context,
    principal: Principal,
    prefix: Bytes,
}

/// A waiter's key in the queue, and its create revision.
#[derive(Debug, Clone)]
pub struct Waiter {
    pub key: Bytes,
    pub revision: i64,
    pub lease: i64,
    /// The key's value, if the key already existed.
    pub existing_value: Option<Bytes>,
    pub header: Option<pb::ResponseHeader>,
}

impl WaitQueue {
    pub fn new(context: &Context, principal: Principal, name: &[u8]) -> WaitQueue {
        let prefix = [name, b"/"].concat().into();
        WaitQueue { context: context.clone(), principal, prefix }
    }

    fn keys(&self) -> KeyRange {
        KeyRange::Between(self.prefix.clone(), prefix_end(&self.prefix))
    }

    async fn txn(&self, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        Kv(self.context.clone()).txn_as_principal(self.principal.clone(), txn).await
    }

    fn check_readable(&self) -> Result<(), RequestError> {
        Ok(self.context.shared.state.read().auth.permission_checker(&self.principal).check_read(&self.keys())?)
    }

    /// Checks permissions at the current auth revision. Users and roles may have changed during the wait, and that
    /// alone must not fail the request.
    fn check_still_readable(&self) -> Result<(), RequestError> {
        let state = self.context.shared.state.read();
        let principal = match &self.principal {
            Principal::User(caller) => Principal::User(Caller { revision: state.auth.revision(), ..caller.clone() }),
            other => other.clone(),
        };
        Ok(state.auth.permission_checker(&principal).check_read(&self.keys())?)
    }

    /// Creates the lease's key in the queue, or finds the existing one.
    pub async fn join(&self, lease: i64, value: Bytes) -> Result<Waiter, Status> {
        self.check_readable()?;
        let lease = self.context.lease_or_grant(&self.principal, lease).await?;
        let key = Bytes::from([&self.prefix, format!("{lease:x}").as_bytes()].concat());
        let put = pb::PutRequest { key: key.clone(), value, lease, ..pb::PutRequest::default() };
        let get = pb::RangeRequest { key: key.clone(), ..pb::RangeRequest::default() };
        let txn = create_revision_txn(&key, 0, Request::RequestPut(put), Some(Request::RequestRange(get)));
        let joined = self.txn(txn).await?;
        let found = joined.responses.first().and_then(|op| match &op.response {
            Some(OpResponse::ResponseRange(range)) => range.kvs.first(),
            _ => None,
        });
        let revision = match found {
            Some(kv) => kv.create_revision,
            None => joined.header.as_ref().map_or(0, |header| header.revision),
        };
        let existing_value = found.map(|kv| kv.value.clone());
        Ok(Waiter { key, revision, lease, existing_value, header: joined.header })
    }

    /// Returns when the waiter is first in the queue. If the wait fails or is canceled, its key is deleted.
    pub async fn wait_until_first(self, waiter: &Waiter) -> Result<pb::ResponseHeader, Status> {
        let mut waiting = LeaveOnDrop { queue: Some(self), waiter: waiter.clone() };
        let queue = waiting.queue.as_ref().expect("not given up yet");
        queue.wait_for_predecessors(waiter).await?;
        queue.check_still_readable()?;
        // The local state may be stale, and the waiter's lease may have expired meanwhile.
        queue.context.read_index().await?;
        let (first, at) = queue.find(KeyRange::Single(waiter.key.clone()), Bounds::default(), Order::None)?;
        if first.is_none_or(|kv| kv.create_revision != waiter.revision) {
            return Err(RequestError::SessionExpired.into());
        }
        let header = queue.context.shared.header(at);
        waiting.queue = None;
        Ok(header)
    }

    /// Waits until all older keys are deleted. The local state suffices: it holds the waiter's key, so it has seen
    /// every older one.
    async fn wait_for_predecessors(&self, waiter: &Waiter) -> Result<(), RequestError> {
        let older = Bounds { max_create: waiter.revision - 1, ..Bounds::default() };
        while let (Some(before), at) = self.find(self.keys(), older, Order::Descend)? {
            match self.wait_for_deletion(before.key.clone(), at).await {
                // If the event was already compacted, look at the keys again.
                Ok(()) | Err(RequestError::Compacted) => {}
                Err(refusal) => return Err(refusal),
            }
        }
        Ok(())
    }

    /// Waits for the deletion of a key that existed at the revision `at`.
    async fn wait_for_deletion(&self, key: Bytes, at: i64) -> Result<(), RequestError> {
        let mut end = InternalWatch::new(&self.context, KeyRange::Single(key), at + 1);
        while !end.next().await?.iter().any(Event::is_delete) {}
        Ok(())
    }

    /// Returns the oldest or newest of the keys by create revision, and the revision of the read.
    fn find(&self, keys: KeyRange, bounds: Bounds, order: Order) -> Result<(Option<Arc<KeyValue>>, i64), RequestError> {
        let state = self.context.shared.state.read();
        let range = Range { limit: 1, bounds, order, target: SortTarget::Create, ..Range::of(keys) };
        let found = state.kv.range(&range)?;
        Ok((found.kvs.into_iter().next(), found.revision))
    }

    /// Returns the first key in the queue, and the revision of the linearizable read.
    pub async fn first(&self) -> Result<(Option<Arc<KeyValue>>, i64), RequestError> {
        self.context.read_index().await?;
        self.check_readable()?;
        self.find(self.keys(), Bounds::default(), Order::Ascend)
    }

    /// Watches all keys of the queue, starting at the revision `from`.
    pub fn watch_from(&self, from: i64) -> InternalWatch {
        InternalWatch::new(&self.context, self.keys(), from)
    }

    /// Runs `change` if the key still has this create revision.
    pub async fn run_if_unchanged(
        &self,
        key: &Bytes,
        revision: i64,
        change: Request,
    ) -> Result<pb::TxnResponse, Status> {
        self.txn(create_revision_txn(key, revision, change, None)).await
    }

    /// Retries deleting the waiter's key until that succeeds or its lease is gone, because the key blocks later
    /// waiters.
    async fn leave_with_retries(&self, waiter: &Waiter) {
        let shared = &self.context.shared;
        while let Err(error) = self.leave(&waiter.key, waiter.revision).await {
            tracing::debug!(%error, "failed to delete the key of a lock or election waiter; retrying");
            tokio::select! {
                () = tokio::time::sleep(LEAVE_RETRY) => {}
                () = self.context.drain.cancelled() => return,
            }
            if shared.state.read().kv.leases().get(waiter.lease).is_none() {
                return;
            }
        }
    }

    pub async fn leave(&self, key: &Bytes, revision: i64) -> Result<pb::TxnResponse, Status> {
        let delete = pb::DeleteRangeRequest { key: key.clone(), ..pb::DeleteRangeRequest::default() };
        self.run_if_unchanged(key, revision, Request::RequestDeleteRange(delete)).await
    }
}

/// Builds a transaction that compares a key's create revision.
fn create_revision_txn(key: &Bytes, revision: i64, then: Request, or_else: Option<Request>) -> pb::TxnRequest {
    let compare = pb::Compare {
        key: key.clone(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..pb::Compare::default()
    };
    let ops = |op: Option<Request>| op.map(|op| pb::RequestOp { request: Some(op) }).into_iter().collect();
    pb::TxnRequest { compare: vec![compare], success: ops(Some(then)), failure: ops(or_else) }
}

/// Returns the end of the key range for a prefix that ends in a slash.
fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    *end.last_mut().expect("ends in a slash") += 1;
    end.into()
}

/// Deletes the waiter's key if it is dropped before the wait succeeds, after a disconnect or an error.
struct LeaveOnDrop {
    queue: Option<WaitQueue>,
    waiter: Waiter,
}

impl Drop for LeaveOnDrop {
    fn drop(&mut self) {
        let Some(queue) = self.queue.take() else { return };
        // Delete as the server, because the client may have lost its permissions.
        let queue = WaitQueue { principal: Principal::Member, ..queue };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let waiter = self.waiter.clone();
        runtime.spawn(async move { queue.leave_with_retries(&waiter).await });
    }
}

/// A watch that is used inside the server.
pub struct InternalWatch {
    context: Context,
    stream: Arc<watch_hub::Stream>,
    filter: Filter,
    next: i64,
}

impl InternalWatch {
    pub fn new(context: &Context, range: KeyRange, from: i64) -> InternalWatch {
        let stream = Arc::new(watch_hub::Stream::new(ConnectionId::default()));
        context.shared.hub.register(range.clone(), &stream, WATCH_ID);
        // There may already be events at or after `from`.
        stream.mark_unread(WATCH_ID, from);
        let filter = Filter { range, no_put: false, no_delete: false };
        InternalWatch { context: context.clone(), stream, filter, next: from }
    }

    /// Waits for the next events. The result may be empty.
    pub async fn next(&mut self) -> Result<Vec<Event>, RequestError> {
        tokio::select! {
            () = self.stream.wait_for_unread() => {}
            () = self.context.drain.cancelled() => return Err(RequestError::Stopped),
        }
        // Skip to the first unread revision. There are no events before it, and earlier revisions may be compacted.
        let marked = self.stream.take_unread().remove(&WATCH_ID).unwrap_or(self.next);
        let from = self.next.max(marked);
        let batch = self.context.shared.state.read().kv.history().read(from..i64::MAX, &self.filter, LIMITS, true)?;
        self.next = batch.next;
        if !batch.done {
            self.stream.mark_unread(WATCH_ID, self.next);
        }
        Ok(batch.events)
    }
}

impl Drop for InternalWatch {
    fn drop(&mut self) {
        self.context.shared.hub.unregister(&self.filter.range, &self.stream, WATCH_ID);
    }
}

/// Converts an error of a lock or election as etcd does, whose services call its own KV API and return the message with
/// the code UNKNOWN. UNAVAILABLE is kept, because clients retry on it.
pub fn to_etcd_status(status: Status) -> Status {
    match status.code() {
        Code::Unavailable => status,
        _ => Status::unknown(status.message()),
    }
}

impl Context {
    /// Returns `lease`, or grants a new one if it is 0.
    pub async fn lease_or_grant(&self, principal: &Principal, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let grant = pb::LeaseGrantRequest { ttl: SESSION_TTL_SECONDS, ..pb::LeaseGrantRequest::default() };
        Ok(self.grant(principal.clone(), grant).await?.id)
    }
}
