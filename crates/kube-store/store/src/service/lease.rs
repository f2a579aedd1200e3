//! The Lease service. Grants and revocations go through the log, and renewals stay in the leader's memory.

use std::sync::Arc;
use std::time::Duration;

use futures::future::ready;
use futures::stream::{self, BoxStream, StreamExt};
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use super::{Context, requires_leader};
use crate::auth::Principal;
use crate::error::RequestError;
use crate::leader_loss;
use crate::metrics::CountedStream;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::command::Op as Command;
use crate::server;
use crate::state::Outcome;

const SERVICE: &str = "etcdserverpb.Lease";
/// The TTL that etcd reports for a lease that does not exist.
const NO_LEASE_TTL: i64 = -1;
/// The timeout of a request that is forwarded to the leader. A leader that takes longer may have been replaced.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(50);

pub struct Lease(pub Context);

/// The minimum TTL is 1.5 election timeouts, so that a lease can be renewed in time after an election.
fn min_ttl_seconds(election_timeout: Duration) -> i64 {
    let seconds = (election_timeout * 3 / 2).as_secs_f64().ceil();
    // A float-to-integer cast saturates, so this cannot overflow.
    seconds as i64
}

impl Context {
    /// Grants a lease, with a generated ID if the request has none.
    pub async fn grant(
        &self,
        principal: Principal,
        mut r: pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, RequestError> {
        let _reservation = self.check_space(mvcc::LEASE_BYTES).await?;
        r.ttl = r.ttl.max(min_ttl_seconds(self.config.election_timeout()));
        while r.id == 0 {
            let id: i64 = rand::random::<i64>() & i64::MAX;
            if self.shared.state.read().kv.leases().get(id).is_none() {
                r.id = id;
            }
        }
        let Outcome::LeaseGrant(mut response) = self.propose(principal, Command::LeaseGrant(r)).await? else {
            unreachable!("unexpected result type for a grant")
        };
        self.shared.fill_header(&mut response.header);
        Ok(response)
    }
}

/// Renews a lease. A missing lease gets a TTL of 0 instead of an error, because the stream also serves other leases. As
/// in etcd, this needs no permission, so that an expired token does not end a lease.
async fn renew(context: &Context, id: i64) -> Result<pb::LeaseKeepAliveResponse, Status> {
    let deadline = Instant::now() + context.node.request_timeout;
    let ttl = loop {
        match renew_at_leader(context, id).await {
            Ok(ttl) => break ttl,
            Err(why) if Instant::now() > deadline => return Err(why),
            // The leader may just have changed.
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    };
    Ok(pb::LeaseKeepAliveResponse { header: context.shared.current_header(), id, ttl })
}

async fn renew_at_leader(context: &Context, id: i64) -> Result<i64, Status> {
    let Some(mut leader) = context.leader_client()? else {
        return Ok(keep_alive(context, id).await?);
    };
    let renewed = tokio::time::timeout(LEADER_TIMEOUT, leader.renew_lease(id)).await;
    Ok(renewed.map_err(|_| RequestError::TimedOut)??.ttl)
}

/// Renews a lease on this member, which is the leader, and returns its TTL, or 0 if it does not exist. An expired lease
/// is not renewed: the caller retries until it has been revoked.
pub async fn keep_alive(context: &Context, id: i64) -> Result<i64, RequestError> {
    let ttl = match context.shared.renew_if_confirmed(id) {
        Some(renewed) => renewed?,
        None => {
            // This member may have been deposed without knowing it, and the new leader may have revoked the lease.
            context.node.read_index().await?;
            context.shared.renew_locally(id)?
        }
    };
    if ttl > 0 {
        context.shared.metrics.leases.renewed.inc();
    }
    Ok(ttl)
}

/// Waits until the server must end a keep-alive stream, and returns the reason.
async fn stream_end_reason(context: Context, requires_leader: bool) -> RequestError {
    tokio::select! {
        () = context.drain.cancelled() => RequestError::Stopped,
        () = leader_loss::wait_for_leader_loss(&context.shared, requires_leader) => RequestError::NoLeader,
    }
}

#[tonic::async_trait]
impl pb::lease_server::Lease for Lease {
    type LeaseKeepAliveStream = CountedStream<BoxStream<'static, Result<pb::LeaseKeepAliveResponse, Status>>>;

    async fn lease_grant(&self, r: Request<pb::LeaseGrantRequest>) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        Ok(Response::new(self.0.grant(principal, r).await?))
    }

    async fn lease_revoke(
        &self,
        r: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        let Outcome::LeaseRevoke(mut response) = self.0.propose(principal, Command::LeaseRevoke(r)).await? else {
            unreachable!("unexpected result type for a revocation")
        };
        self.0.shared.fill_header(&mut response.header);
        Ok(Response::new(response))
    }

    async fn lease_keep_alive(
        &self,
        r: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        self.0.check_voter()?;
        let ending = stream_end_reason(self.0.clone(), requires_leader(r.metadata().as_ref()));
        let context = Arc::new(self.0.clone());
        let renewed = r.into_inner().then(move |r| {
            let context = context.clone();
            async move {
                let r = r.map_err(|status| server::oversized_message_status(&status).unwrap_or(status))?;
                context.shared.metrics.calls.count_received(SERVICE, "LeaseKeepAlive");
                renew(&context, r.id).await
            }
        });
        // The stream ends when the client stops sending, or with an error from the server, after which nothing is sent.
        let answers = renewed.map(Some).chain(stream::once(ready(None)));
        let reason = stream::once(ending).map(|why| Some(Err(why.into())));
        let all = stream::select(answers, reason).take_while(|answer| ready(answer.is_some())).filter_map(ready);
        Ok(self.0.stream_response(SERVICE, "LeaseKeepAlive", all.boxed()))
    }

    async fn lease_time_to_live(
        &self,
        r: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        self.0.read_index().await?;
        // Only the leader knows the deadlines.
        let remaining = match self.0.leader_client()? {
            None => self.0.shared.lessor.remaining_seconds(r.id),
            Some(mut leader) => {
                let response = tokio::time::timeout(self.0.node.request_timeout, leader.remaining(r.id)).await;
                Some(response.map_err(|_| RequestError::TimedOut)??.ttl)
            }
        };
        let state = self.0.shared.state.read();
        if r.keys {
            state.auth.permission_checker(&principal).check_lease_read(state.kv.leases().get(r.id))?;
        }
        let header = Some(self.0.shared.header(state.kv.revision()));
        let Some(lease) = state.kv.leases().get(r.id) else {
            let gone = pb::LeaseTimeToLiveResponse { header, id: r.id, ttl: NO_LEASE_TTL, ..Default::default() };
            return Ok(Response::new(gone));
        };
        Ok(Response::new(pb::LeaseTimeToLiveResponse {
            header,
            id: r.id,
            ttl: remaining.unwrap_or(lease.ttl_seconds),
            granted_ttl: lease.ttl_seconds,
            keys: if r.keys { lease.keys.iter().cloned().collect() } else { Vec::new() },
        }))
    }

    async fn lease_leases(
        &self,
        r: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let (principal, _) = self.0.authenticate(r).await?;
        self.0.read_index().await?;
        let state = self.0.shared.state.read();
        let guard = state.auth.permission_checker(&principal);
        for (_, lease) in state.kv.leases().iter() {
            guard.check_lease_read(Some(lease))?;
        }
        let leases = self.0.shared.lessor.ids_by_expiry(state.kv.leases());
        Ok(Response::new(pb::LeaseLeasesResponse {
            header: Some(self.0.shared.header(state.kv.revision())),
            leases: leases.into_iter().map(|id| pb::LeaseStatus { id }).collect(),
        }))
    }
}
