//! The gRPC services. Each validates a request, passes it to the Raft node, and adds the header to the response.

mod auth;
mod authentication;
mod cluster;
mod election;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod peer;
mod quota;
mod snapshot_stream;
mod unary;
mod wait_queue;
mod watch;

pub use maintenance::hash;
pub use peer::peer_routes;
pub use quota::Quota;

use std::sync::Arc;

use daemon::health::Health;
use futures::TryFutureExt as _;
use http::header::CONTENT_TYPE;
use hyper::body::Incoming;
use tokio_util::sync::CancellationToken;
use tonic::Response;
use tonic::body::Body;
use tonic_health::pb::health_server::{self, HealthServer};
use tonic_health::server::{HealthReporter, HealthService};
use tower::Service as _;

use crate::auth::Principal;
use crate::config::{Config, GRPC_OVERHEAD_BYTES};
use crate::error::RequestError;
use crate::metrics::CountedStream;
use crate::pb::etcdserverpb::auth_server::{self, AuthServer};
use crate::pb::etcdserverpb::cluster_server::{self, ClusterServer};
use crate::pb::etcdserverpb::lease_server::{self, LeaseServer};
use crate::pb::etcdserverpb::maintenance_server::{self, MaintenanceServer};
use crate::pb::etcdserverpb::watch_server::{self, WatchServer};
use crate::pb::kvraft::command::Op;
use crate::pb::v3electionpb::election_server::{self, ElectionServer};
use crate::pb::v3lockpb::lock_server::{self, LockServer};
use crate::peer::{PeerClient, Peers};
use crate::raft_node::{Handle, ProposalResult};
use crate::server::{self, Reply, Routes};
use crate::shared::SharedState;

#[derive(Clone)]
pub struct Context {
    pub shared: Arc<SharedState>,
    pub node: Handle,
    pub config: Arc<Config>,
    /// Cancelled when the server drains, which ends all streams.
    pub drain: CancellationToken,
    pub peers: Arc<Peers>,
    pub quota: Arc<Quota>,
    /// The HTTP endpoints on the client port.
    pub pages: Health,
}

impl Context {
    /// Wraps a response stream so that the metrics count the call as handled when the stream ends.
    fn stream_response<S>(&self, service: &'static str, method: &'static str, stream: S) -> Response<CountedStream<S>> {
        Response::new(CountedStream::new(stream, self.shared.metrics.clone(), service, method))
    }

    /// Fails on a learner or a removed member. A learner may lag behind, so it serves only requests about its own
    /// state.
    fn check_voter(&self) -> Result<(), RequestError> {
        let status = &self.shared.status;
        match (status.is_voter(), status.is_removed()) {
            (true, _) => Ok(()),
            (false, true) => Err(RequestError::Stopped),
            (false, false) => Err(RequestError::NotForLearner),
        }
    }

    /// Proposes a command, which is authorized for `principal` when it is applied.
    async fn propose(&self, principal: Principal, op: Op) -> ProposalResult {
        self.check_voter()?;
        let answer = self.node.propose(principal.attach_to(op)).await;
        self.shared.metrics.count_proposal(&answer);
        answer
    }

    async fn read_index(&self) -> Result<(), RequestError> {
        self.check_voter()?;
        // A sole voter needs no ReadIndex, and the round trip to the Raft thread would dominate the cost of the read.
        if self.shared.status.can_skip_read_index() {
            return Ok(());
        }
        let read = self.node.read_index().await;
        self.shared.metrics.count_read(read);
        read
    }

    /// Returns a client for the leader, or `None` if this member is the leader.
    fn leader_client(&self) -> Result<Option<PeerClient>, RequestError> {
        match self.shared.status.leader() {
            0 => Err(RequestError::NoLeader),
            leader if leader == self.shared.member_id => Ok(None),
            leader => self.peers.client(leader).map(Some).ok_or(RequestError::NoLeader),
        }
    }
}

/// The metadata key with which a client asks for an error if there is no leader.
const REQUIRE_LEADER: &str = "hasleader";

fn requires_leader(headers: &http::HeaderMap) -> bool {
    headers.get(REQUIRE_LEADER).is_some_and(|value| value == "true")
}

/// Routes requests on the client port by service name.
struct ClientRoutes {
    shared: Arc<SharedState>,
    kv: Arc<kv::Kv>,
    watch: WatchServer<watch::Watch>,
    lease: LeaseServer<lease::Lease>,
    auth: AuthServer<auth::Auth>,
    cluster: ClusterServer<cluster::Cluster>,
    maintenance: MaintenanceServer<maintenance::Maintenance>,
    lock: LockServer<lock::Lock>,
    election: ElectionServer<election::Election>,
    health: HealthServer<HealthService>,
    pages: Health,
}

impl ClientRoutes {
    fn call(&self, request: http::Request<Incoming>) -> Reply {
        let service = request.uri().path().trim_start_matches('/').split('/').next().unwrap_or_default();
        match service {
            kv::SERVICE => self.kv.clone().route(request),
            watch_server::SERVICE_NAME => self.watch.clone().call(request),
            lease_server::SERVICE_NAME => self.lease.clone().call(request),
            auth_server::SERVICE_NAME => self.auth.clone().call(request),
            cluster_server::SERVICE_NAME => self.cluster.clone().call(request),
            maintenance_server::SERVICE_NAME => self.maintenance.clone().call(request),
            lock_server::SERVICE_NAME => self.lock.clone().call(request),
            election_server::SERVICE_NAME => self.election.clone().call(request),
            health_server::SERVICE_NAME => self.health.clone().call(request),
            _ => server::unknown_service(&request),
        }
    }
}

impl Routes for ClientRoutes {
    fn route(&self, request: http::Request<Incoming>) -> Reply {
        if !is_grpc(&request) {
            // The HTTP endpoints need no authorization beyond the TLS handshake.
            let pages = self.pages.clone();
            return Box::pin(async move { Ok(pages.authorize_and_handle(&request, true).await.map(Body::new)) });
        }
        if self.shared.status.leader() == 0 && requires_leader(request.headers()) {
            return server::refuse(RequestError::NoLeader.into());
        }
        match self.shared.metrics.calls.begin_call(request.uri().path(), request.headers()) {
            Some(call) => Box::pin(self.call(request).inspect_ok(|response| call.record_response(response.headers()))),
            None => self.call(request),
        }
    }

    fn is_stream(&self, path: &str) -> bool {
        ["Watch", "LeaseKeepAlive", "Snapshot", "Observe"].contains(&path.rsplit('/').next().unwrap_or_default())
    }
}

/// A browser does not send this content type without a CORS preflight, so a web page cannot call the API.
fn is_grpc(request: &http::Request<Incoming>) -> bool {
    let kind = request.headers().get(CONTENT_TYPE);
    request.version() == http::Version::HTTP_2
        && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Returns the routes of the client port. Requests slightly over the size limit are read, so that they fail with etcd's
/// error message instead of the transport's.
pub fn routes(context: &Context) -> impl Routes + use<> {
    let max = context.config.max_request_bytes + GRPC_OVERHEAD_BYTES;
    ClientRoutes {
        shared: context.shared.clone(),
        kv: Arc::new(kv::Kv(context.clone())),
        watch: WatchServer::new(watch::Watch(context.clone())).max_decoding_message_size(max),
        lease: LeaseServer::new(lease::Lease(context.clone())).max_decoding_message_size(max),
        auth: AuthServer::new(auth::Auth(context.clone())).max_decoding_message_size(max),
        cluster: ClusterServer::new(cluster::Cluster(context.clone())).max_decoding_message_size(max),
        maintenance: MaintenanceServer::new(maintenance::Maintenance(context.clone())).max_decoding_message_size(max),
        lock: LockServer::new(lock::Lock(context.clone())).max_decoding_message_size(max),
        election: ElectionServer::new(election::Election(context.clone())).max_decoding_message_size(max),
        // This always reports SERVING, because the port is served only once the member is ready.
        health: HealthServer::new(HealthService::from_health_reporter(HealthReporter::new())),
        pages: context.pages.clone(),
    }
}
