//! The KV service.

use std::sync::Arc;

use hyper::body::Incoming;
use prost::Message;
use tonic::{Request, Status};

use super::{Context, unary};
use crate::auth::Principal;
use crate::config::GRPC_OVERHEAD_BYTES;
use crate::error::RequestError;
use crate::multiplex::run_in_task;
use crate::pb::etcdserverpb as pb;
use crate::pb::etcdserverpb::request_op::Request as Op;
use crate::pb::kvraft::command::Op as Command;
use crate::server::{self, Reply};
use crate::shared::SharedState;
use crate::state::{Outcome, max_put_bytes};
use crate::{convert, validate};

pub const SERVICE: &str = "etcdserverpb.KV";

/// The overhead that etcd adds to a request in its log and counts against the size limit: a header with the request ID,
/// and the tag and length of a request of the maximum size.
const REQUEST_OVERHEAD_BYTES: usize = 18;

pub struct Kv(pub Context);

impl Kv {
    pub fn route(self: Arc<Self>, request: http::Request<Incoming>) -> Reply {
        // This is a macro because no trait bound can require that a method's future is `Send`.
        macro_rules! call {
            ($method:ident) => {
                Box::pin(async move {
                    let max_bytes = self.0.config.max_request_bytes + GRPC_OVERHEAD_BYTES;
                    let answer = match unary::receive(request, max_bytes).await {
                        Ok(r) => self.$method(r).await.and_then(|message| unary::respond(&message)),
                        Err(status) => Err(status),
                    };
                    Ok(answer.unwrap_or_else(Status::into_http))
                })
            };
        }
        match request.uri().path().splitn(3, '/').nth(2).unwrap_or_default() {
            "Range" => call!(range),
            "Put" => call!(put),
            "DeleteRange" => call!(delete_range),
            "Txn" => call!(txn),
            "Compact" => call!(compact),
            other => server::refuse(Status::unimplemented(format!("unknown method {other} for service {SERVICE}"))),
        }
    }

    /// Reads single keys inline, and runs a scan in a separate task, because it may take long even if its response is
    /// small.
    async fn read<T: Send + 'static>(
        &self,
        scans: bool,
        read: impl FnOnce(&SharedState) -> Result<T, RequestError> + Send + 'static,
    ) -> Result<T, RequestError> {
        if !scans {
            return read(&self.0.shared);
        }
        let shared = self.0.shared.clone();
        run_in_task(move || read(&shared)).await
    }

    async fn range(&self, r: Request<pb::RangeRequest>) -> Result<pb::RangeResponse, Status> {
        let (principal, r) = self.0.authenticate_on_learner(r).await?;
        if !r.serializable {
            self.0.check_voter()?;
        }
        validate::range(&r)?;
        if !r.serializable {
            self.0.read_index().await?;
        }
        let reading = self.read(!r.range_end.is_empty(), move |shared| {
            let state = shared.state.read();
            state.auth.permission_checker(&principal).check_range(&r)?;
            let range = convert::range(r)?;
            let selection = state.kv.select_range(&range)?;
            drop(state);
            Ok(convert::range_response(&selection.into_result()))
        });
        let mut response = reading.await?;
        self.0.shared.metrics.operations.ranges.inc();
        self.0.shared.fill_header(&mut response.header);
        Ok(response)
    }

    async fn put(&self, r: Request<pb::PutRequest>) -> Result<pb::PutResponse, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        validate::put(&r)?;
        self.check_size(&r)?;
        let _reservation = self.0.check_space(r.key.len() + r.value.len()).await?;
        let Outcome::Put(mut response) = self.0.propose(principal, Command::Put(r)).await? else {
            unreachable!("unexpected result type for a put")
        };
        self.0.shared.fill_header(&mut response.header);
        Ok(response)
    }

    async fn delete_range(&self, r: Request<pb::DeleteRangeRequest>) -> Result<pb::DeleteRangeResponse, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        self.delete_as_principal(principal, r).await
    }

    pub async fn delete_as_principal(
        &self,
        principal: Principal,
        r: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        validate::delete(&r)?;
        self.check_size(&r)?;
        let Outcome::DeleteRange(mut response) = self.0.propose(principal, Command::DeleteRange(r)).await? else {
            unreachable!("unexpected result type for a deletion")
        };
        self.0.shared.fill_header(&mut response.header);
        Ok(response)
    }

    async fn txn(&self, r: Request<pb::TxnRequest>) -> Result<pb::TxnResponse, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        self.txn_as_principal(principal, r).await
    }

    pub async fn txn_as_principal(&self, principal: Principal, r: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        validate::txn(&r, self.0.config.max_txn_ops)?;
        let mut response = if reads_only(&r) {
            self.read_txn(principal, r).await?
        } else {
            self.check_size(&r)?;
            let _reservation = match max_put_bytes(&r) {
                0 => None,
                puts => Some(self.0.check_space(puts).await?),
            };
            match self.0.propose(principal, Command::Txn(r)).await? {
                Outcome::Txn(response) => response,
                _ => unreachable!("unexpected result type for a transaction"),
            }
        };
        self.0.shared.fill_header(&mut response.header);
        Ok(response)
    }

    /// A transaction that writes nothing needs no log entry.
    async fn read_txn(&self, principal: Principal, r: pb::TxnRequest) -> Result<pb::TxnResponse, RequestError> {
        if !serializable(&r) {
            self.0.read_index().await?;
        }
        let reading = self.read(reads_key_ranges(&r), move |shared| {
            let state = shared.state.read();
            state.auth.permission_checker(&principal).check_txn(&r, state.kv.leases())?;
            let result = state.kv.read_txn(convert::txn(r)?)?;
            drop(state);
            Ok(convert::txn_response(&result))
        });
        let response = reading.await?;
        self.0.shared.metrics.operations.count_txn(&response);
        Ok(response)
    }

    async fn compact(&self, r: Request<pb::CompactionRequest>) -> Result<pb::CompactionResponse, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        let Outcome::Compaction(mut response) = self.0.propose(principal, Command::Compaction(r)).await? else {
            unreachable!("unexpected result type for a compaction")
        };
        if r.physical {
            self.0.node.checkpoint().await?;
        }
        self.0.shared.fill_header(&mut response.header);
        Ok(response)
    }

    fn check_size(&self, r: &impl Message) -> Result<(), RequestError> {
        // The largest accepted request is one byte smaller than in etcd.
        let fits = r.encoded_len() + REQUEST_OVERHEAD_BYTES <= self.0.config.max_request_bytes;
        if fits { Ok(()) } else { Err(RequestError::RequestTooLarge) }
    }
}

fn ops(r: &pb::TxnRequest) -> impl Iterator<Item = &Op> {
    r.success.iter().chain(&r.failure).filter_map(|op| op.request.as_ref())
}

fn reads_only(r: &pb::TxnRequest) -> bool {
    ops(r).all(|op| match op {
        Op::RequestRange(_) => true,
        Op::RequestTxn(r) => reads_only(r),
        Op::RequestPut(_) | Op::RequestDeleteRange(_) => false,
    })
}

/// Returns whether the transaction needs no linearizable read. One without range requests always needs one, for its
/// comparisons.
fn serializable(r: &pb::TxnRequest) -> bool {
    let local = ops(r).all(|op| match op {
        Op::RequestRange(r) => r.serializable,
        Op::RequestTxn(r) => serializable(r),
        Op::RequestPut(_) | Op::RequestDeleteRange(_) => false,
    });
    local && ops(r).next().is_some()
}

fn reads_key_ranges(r: &pb::TxnRequest) -> bool {
    r.compare.iter().any(|compare| !compare.range_end.is_empty())
        || ops(r).any(|op| match op {
            Op::RequestRange(r) => !r.range_end.is_empty(),
            Op::RequestTxn(r) => reads_key_ranges(r),
            Op::RequestPut(_) | Op::RequestDeleteRange(_) => false,
        })
}
