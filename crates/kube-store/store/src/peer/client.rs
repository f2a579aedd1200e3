//! The gRPC client for one peer. Every request carries this member's identity.

use futures::Stream;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::identity::Identity;
use crate::pb::etcdserverpb::{HashKvRequest, HashKvResponse};
use crate::pb::kvraft::peer_client::PeerClient as Generated;
use crate::pb::kvraft::{
    Empty, MembersResponse, MessageBatch, PromoteRequest, RenewRequest, RenewResponse, SnapshotPiece,
};

#[derive(Clone)]
pub struct PeerClient {
    client: Generated<Channel>,
    identity: Identity,
    pub to: u64,
}

impl PeerClient {
    pub fn new(channel: Channel, identity: Identity, to: u64) -> PeerClient {
        PeerClient { client: Generated::new(channel), identity, to }
    }

    pub async fn messages(&mut self, batches: impl Stream<Item = MessageBatch> + Send + 'static) -> Result<(), Status> {
        self.client.messages(self.identity.request(batches, self.to)).await.map(drop)
    }

    pub async fn snapshot(&mut self, pieces: impl Stream<Item = SnapshotPiece> + Send + 'static) -> Result<(), Status> {
        self.client.snapshot(self.identity.request(pieces, self.to)).await.map(drop)
    }

    pub async fn members(&mut self) -> Result<MembersResponse, Status> {
        self.client.members(Empty {}).await.map(Response::into_inner)
    }

    /// Renews a lease on the leader, and returns its TTL.
    pub(crate) async fn renew_lease(&mut self, id: i64) -> Result<RenewResponse, Status> {
        self.client.renew(self.identity.request(RenewRequest { id }, self.to)).await.map(Response::into_inner)
    }

    pub(crate) async fn remaining(&mut self, id: i64) -> Result<RenewResponse, Status> {
        self.client.remaining(self.identity.request(RenewRequest { id }, self.to)).await.map(Response::into_inner)
    }

    pub async fn hash(&mut self, revision: i64) -> Result<HashKvResponse, Status> {
        self.client.hash(self.identity.request(HashKvRequest { revision }, self.to)).await.map(Response::into_inner)
    }

    pub async fn promote_learner(&mut self, id: u64) -> Result<MembersResponse, Status> {
        self.client.promote(self.identity.request(PromoteRequest { id }, self.to)).await.map(Response::into_inner)
    }
}
