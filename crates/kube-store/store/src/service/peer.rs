//! The gRPC service on the peer port: Raft messages, snapshots, and requests that followers forward to the leader.

use std::pin::pin;

use prost::Message as _;
use tokio::sync::mpsc::UnboundedSender;
use tokio_stream::StreamExt;
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};
use tower::Service as _;

use super::Context;
use super::cluster::promote;
use super::lease::keep_alive;
use super::maintenance::hash;
use crate::auth::Principal;
use crate::config::MAX_REQUEST_BYTES;
use crate::error::RequestError;
use crate::pb::etcdserverpb::{HashKvRequest, HashKvResponse};
use crate::pb::kvraft::peer_server::{Peer, PeerServer};
use crate::pb::kvraft::{
    Empty, MembersResponse, MessageBatch, PromoteRequest, RenewRequest, RenewResponse, SnapshotPiece,
};
use crate::peer::{Identity, MAX_BATCH_BYTES, REMOVED, SnapshotReceiver, clock_ms, from_wire};
use crate::raft_node::{Input, MAX_PROPOSAL_BYTES};
use crate::server::{Reply, Routes};

/// The limit of a peer message. A batch can exceed its own limit by one message, and a message holds at least one entry
/// of any size, in addition to a full batch of proposals.
const MAX_DECODED_BYTES: usize = MAX_BATCH_BYTES + MAX_PROPOSAL_BYTES + 2 * MAX_REQUEST_BYTES;

/// Returns the routes of the peer port. They serve until `ended` is cancelled, which happens after the Raft node has
/// stopped, because requests in flight need the peers' responses.
pub fn peer_routes(
    identity: Identity,
    context: &Context,
    inputs: UnboundedSender<Input>,
    ended: CancellationToken,
) -> impl Routes + use<> {
    let incoming = SnapshotReceiver::new(context.drain.clone());
    let service = PeerService { identity, context: context.clone(), inputs, incoming, ended };
    PeerRoutes(PeerServer::new(service).max_decoding_message_size(MAX_DECODED_BYTES))
}

struct PeerRoutes(PeerServer<PeerService>);

impl Routes for PeerRoutes {
    fn route(&self, request: http::Request<hyper::body::Incoming>) -> Reply {
        // The generated server answers requests for any other service with UNIMPLEMENTED, so no routing is needed.
        self.0.clone().call(request)
    }

    fn is_stream(&self, path: &str) -> bool {
        path.ends_with("/Messages")
    }
}

struct PeerService {
    identity: Identity,
    context: Context,
    inputs: UnboundedSender<Input>,
    incoming: SnapshotReceiver,
    ended: CancellationToken,
}

impl PeerService {
    fn check_sender(&self, metadata: &MetadataMap) -> Result<u64, Status> {
        let checked = self.identity.check(metadata, |id| self.context.shared.state.read().is_fully_removed(id));
        if let Err(refusal) = &checked {
            tracing::warn!(target: "store::peer::server", why = refusal.message(), "rejected a request from a Raft peer");
        }
        checked
    }

    fn send_to_raft(&self, input: Input) -> Result<(), Status> {
        self.inputs.send(input).map_err(|_| RequestError::Stopped.into())
    }

    fn check_leader(&self) -> Result<(), Status> {
        if self.context.shared.is_leader() { Ok(()) } else { Err(RequestError::NotLeader.into()) }
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn messages(&self, r: Request<Streaming<MessageBatch>>) -> Result<Response<Empty>, Status> {
        let from = self.check_sender(r.metadata())?;
        let mut batches = r.into_inner();
        let received_bytes = self.context.shared.metrics.peers.from(from);
        let mut ended = pin!(self.ended.cancelled());
        loop {
            let batch = tokio::select! {
                batch = batches.next() => batch,
                () = &mut ended => return Err(RequestError::Stopped.into()),
            };
            let Some(batch) = batch else { return Ok(Response::new(Empty {})) };
            if self.context.peers.is_fully_removed(from) {
                return Err(Status::permission_denied(REMOVED));
            }
            let batch = batch?;
            received_bytes.inc_by(u64::try_from(batch.encoded_len()).unwrap_or(u64::MAX));
            let messages = batch.messages.into_iter().filter_map(from_wire).collect();
            self.send_to_raft(Input::Messages(messages))?;
        }
    }

    async fn snapshot(&self, r: Request<Streaming<SnapshotPiece>>) -> Result<Response<Empty>, Status> {
        self.check_sender(r.metadata())?;
        let input = self.incoming.receive(r.into_inner()).await?;
        self.send_to_raft(input)?;
        Ok(Response::new(Empty {}))
    }

    /// The sender is not checked, because a joining member does not know the cluster ID yet.
    async fn members(&self, _: Request<Empty>) -> Result<Response<MembersResponse>, Status> {
        let state = self.context.shared.state.read();
        let members = state.member_list();
        Ok(Response::new(MembersResponse { cluster_id: self.context.shared.cluster_id, members, clock_ms: clock_ms() }))
    }

    async fn renew(&self, r: Request<RenewRequest>) -> Result<Response<RenewResponse>, Status> {
        self.check_sender(r.metadata())?;
        self.check_leader()?;
        let ttl = keep_alive(&self.context, r.get_ref().id).await?;
        Ok(Response::new(RenewResponse { ttl }))
    }

    async fn remaining(&self, r: Request<RenewRequest>) -> Result<Response<RenewResponse>, Status> {
        self.check_sender(r.metadata())?;
        self.check_leader()?;
        let ttl = self.context.shared.lessor.remaining_seconds(r.get_ref().id).unwrap_or(0);
        Ok(Response::new(RenewResponse { ttl }))
    }

    async fn hash(&self, r: Request<HashKvRequest>) -> Result<Response<HashKvResponse>, Status> {
        self.check_sender(r.metadata())?;
        hash(&self.context.shared, r.get_ref().revision).await.map(Response::new)
    }

    async fn promote(&self, r: Request<PromoteRequest>) -> Result<Response<MembersResponse>, Status> {
        self.check_sender(r.metadata())?;
        self.check_leader()?;
        // The member that forwarded the request has authorized it.
        let members = promote(&self.context, Principal::Member, r.get_ref().id).await?;
        Ok(Response::new(MembersResponse { cluster_id: self.context.shared.cluster_id, members, clock_ms: clock_ms() }))
    }
}
