//! Starts the store, serves requests, and shuts down.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use daemon::health::BoundSocket;
use daemon::tls::{ClientAuth, ReloadingCert};
use daemon::tls_policy::Policy;
use daemon::{CancellationToken, health};
use futures::future::join_all;
use rustls::{ClientConfig, ServerConfig};
use tokio::task::JoinSet;

use crate::auth::Principal;
use crate::authenticator::Authenticator;
use crate::config::{Config, Endpoint, Tls};
use crate::error::RequestError;
use crate::metrics::Traffic;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::MembersResponse;
use crate::pb::kvraft::command::Op;
use crate::peer::{self, Connector, Identity, JoiningMember, Peers};
use crate::publish::publish;
use crate::raft_node::{self, Handle, RaftThread, Transport as _};
use crate::server::{self, CommonNameUse, ConnectionOptions, Listener, MAX_PEER_CONNECTIONS};
use crate::service::{self, Context};
use crate::shared::SharedState;
use crate::{
    compactor, corrupt_check, data_dir, disk_reserve, http_endpoints, incarnations, leader_loss, lessor, revision_bump,
    stall_warning,
};

/// The drain timeout of the peer port. At shutdown, peer requests are short unless a peer is unresponsive.
const PEER_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs until `stop` is cancelled or the node fails.
pub async fn run(config: Config, stop: CancellationToken) -> Result<()> {
    let client_tls = server_tls_config(config.tls.as_ref(), &config.tls_policy, &["h2", "http/1.1"])?;
    let peer_tls = server_tls_config(config.peer_tls.as_ref(), &config.tls_policy, &["h2"])?;
    let connector = Connector::new(peer_client_tls(config.peer_tls.as_ref(), &config.tls_policy)?, &config);
    let locks = data_dir::lock(&config)?;
    // Bind the ports first, so that a member that cannot use its addresses creates no data for them.
    let clients = bind(&config.clients)?;
    let peer_port = bind(&config.peers)?;
    let metrics_port = bind(&config.metrics)?;
    let opened = data_dir::open(&config, &locks, || find_cluster(&config, &connector)).await?;
    let uses_client_certs = config.tls.as_ref().is_some_and(|tls| tls.client_cert_auth);
    let clients = listen(
        clients,
        client_tls.as_ref(),
        &if uses_client_certs { CommonNameUse::Users } else { CommonNameUse::Nothing },
    )?;
    let peer_port = listen(peer_port, peer_tls.as_ref(), &CommonNameUse::Peers(config.peer_cert_policy.clone()))?;
    let metrics_port = listen(metrics_port, client_tls.as_ref(), &CommonNameUse::Nothing)?;
    let reserves = [config.wal_dir.clone(), config.data_dir.join("member/checkpoint")];
    let shared =
        SharedState::new(opened.member_id, opened.state, Authenticator::new(config.tokens.clone(), config.bcrypt_cost));
    let shared = Arc::new(SharedState { reserves: disk_reserve::DiskReserveMonitor::new(&reserves), ..shared });
    let health = http_endpoints::build_endpoints(&shared, config.quota_bytes);
    let drain = CancellationToken::new();
    for Listener { listener, tls, .. } in metrics_port {
        tokio::spawn(health::serve(listener, tls, health.clone(), drain.clone()));
    }
    let inputs = tokio::sync::mpsc::unbounded_channel();
    let incarnations = Arc::new(incarnations::open(&config.wal_dir)?);
    let identity = Identity { cluster_id: shared.cluster_id, from: shared.member_id, incarnations };
    let raft_thread = RaftThread::start()?;
    let peer_runtime = raft_thread.runtime.clone();
    let metrics = shared.metrics.clone();
    let mut disk_tasks = JoinSet::new();
    disk_tasks.spawn(async move { match stall_warning::run(&metrics).await {} });
    disk_tasks.spawn(async move { match disk_reserve::run(reserves).await {} });
    let peers = Peers::new(identity.clone(), connector, inputs.0.clone(), peer_runtime.clone(), shared.metrics.clone());
    warn_if_peer_urls_differ(&config, &shared);
    let known = shared.state.read().member_list();
    peers.add_members(if known.is_empty() { &opened.peers } else { &known });
    let failed = CancellationToken::new();
    let parts = raft_node::NodeDependencies {
        config: raft_node::Config {
            member_id: opened.member_id,
            snapshot_count: config.snapshot_count,
            election_ticks: config.election_ticks,
            tick_ms: u64::try_from(config.tick.as_millis()).unwrap_or(u64::MAX),
            max_unsaved_bytes: raft_node::MAX_UNSAVED_BYTES,
            max_waiting_bytes: raft_node::MAX_WAITING_BYTES,
            max_applied_bytes: raft_node::MAX_APPLIED_BYTES,
            retention: raft_node::Retention::from_catchup_entries(config.catchup_entries),
        },
        tick: config.tick,
        shared: shared.clone(),
        wal: opened.wal,
        recovered: opened.recovered,
        checkpoint: opened.checkpoint,
        peers: Box::new(peers.clone()),
        failed: failed.clone(),
    };
    let peer_inputs = inputs.0.clone();
    let (node, threads) = raft_node::start(raft_thread, parts, inputs)?;
    http_endpoints::probe_before_health_checks(&health, &shared, node.clone());
    let config = Arc::new(config);
    let context = Context {
        shared,
        node,
        config: config.clone(),
        drain: drain.clone(),
        peers: peers.clone(),
        quota: Arc::default(),
        pages: health,
    };
    // Serve peers before this member sends any request to the cluster, because a quorum may need its responses.
    let stop_peer_server = CancellationToken::new();
    let routes = service::peer_routes(identity, &context, peer_inputs, stop_peer_server.clone());
    let limits =
        (MAX_PEER_CONNECTIONS, ConnectionOptions { drain_timeout: PEER_DRAIN_TIMEOUT, ..ConnectionOptions::default() });
    let peer_server =
        peer_runtime.spawn(server::serve(peer_port, routes, Traffic::default(), limits, stop_peer_server.clone()));
    let served = serve(&config, &context, clients, &stop, &failed).await;
    drain.cancel();
    // Peers may still need a removed member. The Raft node ends when they no longer do.
    if context.shared.status.is_removed() {
        tokio::select! { () = failed.cancelled() => {}, () = stop.cancelled() => {} }
    }
    let closing = tokio::task::spawn_blocking(|| threads.stop()).await.context("failed to stop the Raft threads")?;
    stop_peer_server.cancel();
    peer_server.await.context("failed to stop the peer server")??;
    closing.close();
    served?;
    anyhow::ensure!(!context.shared.status.failed(), "the Raft node failed; see the earlier errors in the log");
    // A removed member has logged its removal, and exits successfully so that a supervisor does not restart it.
    Ok(())
}

/// Warns if the advertised peer URLs differ from those in the member list, which are the ones that peers use.
fn warn_if_peer_urls_differ(config: &Config, shared: &SharedState) {
    let state = shared.state.read();
    let Some(member) = state.members.get(&shared.member_id) else { return };
    let sorted = |urls: &[String]| {
        let mut urls = urls.to_vec();
        urls.sort();
        urls
    };
    let (known, advertised) = (sorted(&member.peer_ur_ls), sorted(&config.advertise_peer_urls));
    if known != advertised {
        let (known, advertised) = (known.join(","), advertised.join(","));
        tracing::warn!(
            known,
            advertised,
            "--initial-advertise-peer-urls differs from this member's peer URLs in the member list; correct the flag \
             or run `etcdctl member update`"
        );
    }
}

/// Returns the members of the cluster to join, or `None` if a new cluster is to be bootstrapped.
async fn find_cluster(config: &Config, connector: &Connector) -> Result<Option<MembersResponse>> {
    let joining = JoiningMember {
        name: &config.name,
        own_urls: &config.advertise_peer_urls,
        initial_cluster: &config.initial_cluster,
    };
    if config.joins {
        return peer::join(connector, &joining).await.map(Some);
    }
    peer::check_new_member(connector, &joining).await.map(|()| None)
}

async fn serve(
    config: &Config,
    context: &Context,
    clients: Vec<Listener>,
    stop: &CancellationToken,
    failed: &CancellationToken,
) -> Result<()> {
    let removed = context.peers.removed.clone();
    let start = async {
        publish(config, context).await?;
        if config.initial_corrupt_check {
            corrupt_check::run(context).await?;
        }
        if config.bump_revision_on_start {
            revision_bump::run(context).await?;
        }
        anyhow::Ok(())
    };
    tokio::select! {
        started = start => started?,
        () = failed.cancelled() => return Ok(()),
        () = removed.cancelled() => return Ok(()),
        () = stop.cancelled() => return Ok(()),
    }
    let mut background = JoinSet::new();
    let (shared, node) = (context.shared.clone(), context.node.clone());
    let mode = config.compaction;
    background.spawn(async move { compactor::run(mode, &shared, &node).await });
    let (shared, election_timeout) = (context.shared.clone(), config.election_timeout());
    background.spawn(async move { match leader_loss::run(&shared, election_timeout).await {} });
    background.spawn(expire_leases(context.shared.clone(), context.node.clone()));
    let drain = context.drain.clone();
    let traffic = context.shared.metrics.clients.clone();
    let limits = (server::client_connection_limit(), config.connection_options);
    let serving = server::serve(clients, service::routes(context), traffic, limits, drain.clone());
    tokio::pin!(serving);
    daemon::notify::ready();
    tracing::info!(
        name = config.name,
        member_id = format!("{:x}", context.shared.member_id),
        clients = ?config.clients.iter().map(|e| e.address).collect::<Vec<_>>(),
        "ready to serve client requests"
    );
    tokio::select! {
        served = &mut serving => return served,
        () = stop.cancelled() => daemon::notify::stopping(),
        () = removed.cancelled() => {}
        () = failed.cancelled() => {}
    }
    // This fails only if the node has already stopped.
    let _ = context.node.drain();
    drain.cancel();
    serving.await
}

/// Revokes expired leases through the log. A revocation is proposed only in the term in which the lease expired,
/// because another leader may have renewed the lease.
async fn expire_leases(shared: Arc<SharedState>, node: Handle) {
    loop {
        shared.lessor.wait_for_expired().await;
        // Read the term before the leases. If a new term begins in between, the proposals are rejected and retried.
        let term = shared.status.term();
        let ids = shared.lessor.wait_for_expired().await;
        // Propose concurrently, so that the revocations share WAL syncs.
        let revoked = join_all(ids.into_iter().map(|id| revoke_lease(&shared, &node, term, id))).await;
        if let Some(error) = revoked.into_iter().find_map(Result::err) {
            tracing::warn!(%error, "failed to revoke an expired lease; retrying");
            tokio::time::sleep(lessor::RETRY_DELAY).await;
        }
    }
}

async fn revoke_lease(shared: &SharedState, node: &Handle, term: u64, id: i64) -> Result<(), RequestError> {
    let revoke = Principal::Member.attach_to(Op::LeaseRevoke(pb::LeaseRevokeRequest { id }));
    match node.propose_as_leader(term, revoke).await {
        Ok(_) => {
            shared.metrics.leases.expired.inc();
            tracing::debug!(id, "lease expired");
            Ok(())
        }
        Err(RequestError::LeaseNotFound) => Ok(()),
        Err(error) => Err(error),
    }
}

fn server_tls_config(tls: Option<&Tls>, policy: &Policy, alpn: &[&str]) -> Result<Option<Arc<ServerConfig>>> {
    let Some(tls) = tls else {
        return Ok(None);
    };
    let cert = ReloadingCert::load(&tls.cert, &tls.key)?;
    let clients = match (&tls.ca, &tls.crl) {
        (Some(ca), Some(crl)) => ClientAuth::Unrevoked { ca, crl },
        (Some(ca), None) => ClientAuth::Required(ca),
        (None, _) => ClientAuth::None,
    };
    let server = daemon::tls::server_config_with_policy(policy, cert, clients, alpn)?;
    Ok(Some(Arc::new(server)))
}

/// A member uses the same certificate as a client and as a server.
fn peer_client_tls(tls: Option<&Tls>, policy: &Policy) -> Result<Option<Arc<ClientConfig>>> {
    let Some(tls) = tls else {
        return Ok(None);
    };
    let ca = tls.ca.as_ref().context("--peer-trusted-ca-file is missing")?;
    let identity = ReloadingCert::load(&tls.cert, &tls.key)?;
    let mut client = daemon::tls::client_config_with_policy(policy, ca, Some(identity))?;
    client.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Some(Arc::new(client)))
}

/// Binds the addresses without listening on them yet.
fn bind(endpoints: &[Endpoint]) -> Result<Vec<(Endpoint, BoundSocket)>> {
    endpoints.iter().map(|endpoint| Ok((*endpoint, BoundSocket::new(endpoint.address)?))).collect()
}

fn listen(
    reserved: Vec<(Endpoint, BoundSocket)>,
    tls: Option<&Arc<ServerConfig>>,
    names: &CommonNameUse,
) -> Result<Vec<Listener>> {
    let listeners = reserved.into_iter().map(|(endpoint, reserved)| {
        let tls = tls.filter(|_| endpoint.tls).cloned();
        Ok(Listener { listener: reserved.listen()?, tls, names: names.clone() })
    });
    listeners.collect()
}
