//! The Election service. The oldest candidate in the wait queue is the leader, and its key holds the proclaimed value.

use mvcc::{Event, KeyRange, KeyValue};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::wait_queue::{InternalWatch, WaitQueue, to_etcd_status};
use super::{Context, requires_leader};
use crate::convert;
use crate::error::RequestError;
use crate::leader_loss;
use crate::metrics::CountedStream;
use crate::pb::etcdserverpb::PutRequest;
use crate::pb::etcdserverpb::request_op::Request as Op;
use crate::pb::v3electionpb as pb;

const SERVICE: &str = "v3electionpb.Election";
const MAX_UNSENT_PROCLAMATIONS: usize = 16;

pub struct Election(pub Context);

type LeaderResult = Result<pb::LeaderResponse, Status>;

impl Election {
    async fn campaign(&self, r: Request<pb::CampaignRequest>) -> Result<pb::CampaignResponse, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        let queue = WaitQueue::new(&self.0, principal, &r.name);
        let waiter = queue.join(r.lease, r.value.clone()).await?;
        if waiter.existing_value.as_ref().is_some_and(|existing_value| *existing_value != r.value) {
            let proclaimed =
                PutRequest { key: waiter.key.clone(), value: r.value, lease: waiter.lease, ..PutRequest::default() };
            let changed = queue.run_if_unchanged(&waiter.key, waiter.revision, Op::RequestPut(proclaimed)).await?;
            if !changed.succeeded {
                return Err(RequestError::NotElected.into());
            }
        }
        queue.wait_until_first(&waiter).await?;
        let leader = pb::LeaderKey { name: r.name, key: waiter.key, rev: waiter.revision, lease: waiter.lease };
        Ok(pb::CampaignResponse { header: waiter.header, leader: Some(leader) })
    }

    async fn proclaim(&self, r: Request<pb::ProclaimRequest>) -> Result<pb::ProclaimResponse, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        let leader = r.leader.ok_or(RequestError::NoLeaderKey)?;
        let lease = self.0.lease_or_grant(&principal, leader.lease).await?;
        let proclaimed = PutRequest { key: leader.key.clone(), value: r.value, lease, ..PutRequest::default() };
        let queue = WaitQueue::new(&self.0, principal, &leader.name);
        let changed = queue.run_if_unchanged(&leader.key, leader.rev, Op::RequestPut(proclaimed)).await?;
        if !changed.succeeded {
            return Err(RequestError::NotElected.into());
        }
        Ok(pb::ProclaimResponse { header: changed.header })
    }

    async fn leader(&self, r: Request<pb::LeaderRequest>) -> Result<pb::LeaderResponse, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        let (first, revision) = WaitQueue::new(&self.0, principal, &r.name).first().await?;
        let first = first.ok_or(RequestError::NobodyElected)?;
        Ok(leader_response(&self.0, &first, revision))
    }

    async fn resign(&self, r: Request<pb::ResignRequest>) -> Result<pb::ResignResponse, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        let leader = r.leader.ok_or(RequestError::NoLeaderKey)?;
        let left = WaitQueue::new(&self.0, principal, &leader.name).leave(&leader.key, leader.rev).await?;
        Ok(pb::ResignResponse { header: left.header })
    }

    async fn observe(&self, r: Request<pb::LeaderRequest>) -> Result<ReceiverStream<LeaderResult>, Status> {
        let requires_leader = requires_leader(r.metadata().as_ref());
        let (principal, r) = self.0.authenticate(r).await?;
        let (proclaimed, receiver) = mpsc::channel(MAX_UNSENT_PROCLAMATIONS);
        let observer =
            Observer { context: self.0.clone(), queue: WaitQueue::new(&self.0, principal, &r.name), proclaimed };
        tokio::spawn(async move {
            let closed = observer.proclaimed.clone();
            tokio::select! {
                Err(error) = observer.run() => {
                    let _ = closed.send(Err(error)).await;
                }
                () = leader_loss::wait_for_leader_loss(&observer.context.shared, requires_leader) => {
                    let _ = closed.send(Err(RequestError::NoLeader.into())).await;
                }
                () = closed.closed() => {}
            }
        });
        Ok(ReceiverStream::new(receiver))
    }
}

fn leader_response(context: &Context, kv: &KeyValue, revision: i64) -> pb::LeaderResponse {
    pb::LeaderResponse { header: Some(context.shared.header(revision)), kv: Some(convert::key_value(kv)) }
}

/// Sends every proclamation of every leader to one client, in order.
struct Observer {
    context: Context,
    queue: WaitQueue,
    proclaimed: mpsc::Sender<LeaderResult>,
}

impl Observer {
    /// Runs until an error occurs. The caller drops it when the client disconnects.
    async fn run(&self) -> Result<(), Status> {
        loop {
            let (leader, at) = match self.queue.first().await? {
                (Some(leader), at) => (leader, at),
                (None, at) => match self.wait_for_candidate(at).await {
                    // The events in between were compacted, so look up the leader again.
                    Err(RequestError::Compacted) => continue,
                    found => found?,
                },
            };
            if !self.send_leader(&leader, at).await {
                return Ok(());
            }
            match self.send_proclamations(&leader, at).await {
                Ok(true) | Err(RequestError::Compacted) => {}
                Ok(false) => return Ok(()),
                Err(refusal) => return Err(refusal.into()),
            }
        }
    }

    async fn send_leader(&self, leader: &KeyValue, at: i64) -> bool {
        self.proclaimed.send(Ok(leader_response(&self.context, leader, at))).await.is_ok()
    }

    /// Waits for the first candidate after the revision `at`, at which there was none.
    async fn wait_for_candidate(&self, at: i64) -> Result<(std::sync::Arc<KeyValue>, i64), RequestError> {
        let mut candidates = self.queue.watch_from(at + 1);
        loop {
            if let Some(put) = candidates.next().await?.into_iter().find(|event| !event.is_delete()) {
                let at = put.kv.mod_revision;
                return Ok((put.kv, at));
            }
        }
    }

    /// Sends the leader's proclamations after the revision `at`, until its key is deleted. Returns whether the client
    /// is still connected.
    async fn send_proclamations(&self, leader: &KeyValue, at: i64) -> Result<bool, RequestError> {
        let mut proclamations = InternalWatch::new(&self.context, KeyRange::Single(leader.key.clone()), at + 1);
        loop {
            for Event { kv, .. } in proclamations.next().await? {
                if kv.is_tombstone() {
                    return Ok(true);
                }
                if !self.send_leader(&kv, kv.mod_revision).await {
                    return Ok(false);
                }
            }
        }
    }
}

#[tonic::async_trait]
impl pb::election_server::Election for Election {
    type ObserveStream = CountedStream<ReceiverStream<LeaderResult>>;

    async fn campaign(&self, r: Request<pb::CampaignRequest>) -> Result<Response<pb::CampaignResponse>, Status> {
        self.campaign(r).await.map(Response::new).map_err(to_etcd_status)
    }

    async fn proclaim(&self, r: Request<pb::ProclaimRequest>) -> Result<Response<pb::ProclaimResponse>, Status> {
        self.proclaim(r).await.map(Response::new).map_err(to_etcd_status)
    }

    async fn leader(&self, r: Request<pb::LeaderRequest>) -> Result<Response<pb::LeaderResponse>, Status> {
        self.leader(r).await.map(Response::new).map_err(to_etcd_status)
    }

    async fn observe(&self, r: Request<pb::LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let stream = self.observe(r).await.map_err(to_etcd_status)?;
        Ok(self.0.stream_response(SERVICE, "Observe", stream))
    }

    async fn resign(&self, r: Request<pb::ResignRequest>) -> Result<Response<pb::ResignResponse>, Status> {
        self.resign(r).await.map(Response::new).map_err(to_etcd_status)
    }
}
