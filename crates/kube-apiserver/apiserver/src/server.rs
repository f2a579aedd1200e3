//! Builds the server from a validated configuration, runs it until it is stopped, and drains it.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use apiserver_admission::dynamic::{DynamicConfig, Manifests};
use apiserver_admission::resource_quota::evaluator::QuotaEvaluator;
use apiserver_auth::authn::request_header::FrontProxies;
use apiserver_auth::authn::service_account::Tokens;
use apiserver_auth::authz::Authorizer;
use apiserver_extensions::aggregation::Aggregator;
use apiserver_history::recorder::Recorder;
use apiserver_model::catalog::Catalog;
use apiserver_model::egress::{Dialer, Network};
use apiserver_model::webhook::Clients;
use apiserver_request::flow_control::{FlowController, SeatLimits};
use apiserver_rest::bootstrap::control_plane;
use apiserver_rest::proxy::Backend;
use apiserver_rest::write::allocation::{ServiceAllocator, cluster_ips};
use apiserver_storage::cache::Caches;
use apiserver_storage::keyed_mutex::KeyedMutex;
use apiserver_storage::store::{self, Store};
use arc_swap::ArcSwap;
use daemon::CancellationToken;
use daemon::health::Health;
use daemon::tls::trust::ClientTrust;
use daemon::tls::{self, ReloadingCert};
use parking_lot::Mutex;
use rustls::ServerConfig;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::config::{Config, Flags};
use crate::etcd_overrides::SeparateStores;
use crate::filters::Chain;
use crate::memory_limit::MemoryLimit;
use crate::preauth::PreAuth;
use crate::revocation::Revocations;
use crate::server_metrics::Metrics;
use crate::startup::Startup;
use crate::state::Api;
use crate::state_collector::StateCollector;
use crate::{request_tracing, serve};

/// How often the health checks probe the store.
const STORE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const FRESHNESS_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The probe interval while the store is down.
const STORE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub struct Server {
    api: Arc<Api>,
    tls: Arc<ServerConfig>,
    clients: Arc<ClientTrust>,
    front_proxies: Option<FrontProxies>,
    preauth: PreAuth,
    tasks: JoinSet<()>,
    started: Arc<Checks>,
}

#[derive(Default)]
struct Checks {
    store: Mutex<Option<String>>,
    startup: Startup,
}

impl Server {
    /// Builds a server that drains when `shutdown_requested` is cancelled. Needs a runtime; binds nothing.
    ///
    /// # Errors
    /// Fails if a file that the configuration names cannot be loaded.
    pub async fn new(mut config: Config, shutdown_requested: CancellationToken) -> anyhow::Result<Self> {
        apiserver_auth::authn::jwt_provider::install();
        let stop = daemon::shutdown::delayed_token(config.flags.shutdown_delay_duration, &shutdown_requested);
        let mut clients = ClientTrust::load(&config.flags.client_ca_file).context("failed to load --client-ca-file")?;
        if let Some(rules) = &config.front_proxies {
            clients = clients.with_front_proxy(&rules.ca).context("failed to load --requestheader-client-ca-file")?;
        }
        let service = cluster_ips::usable_bounds(config.service_ranges[0]).map(|(first, _)| first);
        let addresses = Vec::from_iter(service.into_iter().chain([config.advertise]));
        let health = Health::new();
        let tls = config.flags.tls.build(&clients, &addresses, &health).context("failed to set up TLS serving")?;
        let identity = client_certificate(&config.flags.proxy_client_cert_file, &config.flags.proxy_client_key_file);
        let identity = identity.context("failed to load --proxy-client-cert-file and --proxy-client-key-file")?;
        let front_proxies = config.front_proxies.clone().map(FrontProxies::load).transpose();
        let front_proxies = front_proxies.context("failed to load --requestheader-client-ca-file")?;
        let optional = if config.serves_workloads { api::resources::workload_alpha_kinds() } else { Vec::new() };
        let (features, beta) = (config.features, config.beta_resources.clone());
        let rows =
            [api::resources::all_in(features.version()), api::resources::gated(features), optional, beta].concat();
        let catalog = Arc::new(Catalog::new(api::table::Table::new(rows), features).without_disabled(|row| {
            config
                .disabled_resources
                .iter()
                .any(|off| off.api_version() == row.api_version() && off.plural == row.plural)
        }));
        let manifests = Manifests::load(&config.flags.admission, &catalog).await?;
        let egress = config.egress(health.metrics())?;
        let backend =
            backend(&config.flags, egress.dialer(Network::Cluster)).context("failed to set up the kubelet client")?;
        let control_plane = egress.dialer(Network::ControlPlane);
        let store = Store::connect(&config.store, &catalog, health.metrics(), egress.dialer(Network::Etcd)).await;
        let store = store.context("failed to set up etcd storage")?;
        let separate_stores =
            SeparateStores::connect(&config.etcd_overrides, &config.store, &store, egress.dialer(Network::Etcd))
                .await?;
        let (leases, events) = (separate_stores.leases(), separate_stores.events());
        let (caches, revisions) = Caches::new(catalog.stored_kinds().collect(), store.clone(), leases, events);
        let tokens = Box::pin(Tokens::connect(&mut config.flags.accounts, caches.clone(), health.metrics())).await;
        let tokens = Arc::new(tokens.context("failed to load the ServiceAccount keys")?);
        let authorizer = Authorizer::new(&caches, &config.flags.authorization, health.metrics(), control_plane.clone())
            .context("failed to set up authorization")?;
        let authenticator =
            config.flags.authentication.build(tokens.clone(), &caches, health.metrics(), egress.clone());
        let dynamic_config = DynamicConfig::new(&caches, manifests.clone())
            .context("internal error: admission kinds are not registered")?;
        let services = ServiceAllocator::new(&config.service_ranges, config.flags.service_node_port_range);
        if config.endpoint_reconciler != control_plane::EndpointReconciler::Lease {
            // Without endpoint leases the servers cannot be counted, so node ports are always allocated under the lock.
            services.set_server_count(usize::MAX);
        }
        let metrics = Metrics::register(health.metrics());
        let history = Recorder::new(config.flags.history, &store, &caches, health.metrics());
        let mut tasks = JoinSet::new();
        tasks.spawn(revisions);
        tasks.spawn(evict_unused_regexes());
        tasks.spawn(manifests.watch(health.metrics()));
        let config_maps = caches.get("configmaps").context("internal error: ConfigMaps are not registered")?;
        let revocations = Revocations::new(config_maps.clone());
        tasks.spawn(revocations.clone().run());
        // The feed ignores `stop`, because draining requests need the caches until the end.
        tasks.spawn(caches.clone().run_feeds(store.clone()));
        tasks.spawn(store::run_compactor(store.clone(), config.flags.etcd_compaction_interval, stop.clone()));
        for (servers, store) in separate_stores.all() {
            tasks.spawn(store::run_compactor(store.clone(), config.flags.etcd_compaction_interval, stop.clone()));
            tasks.spawn(store.clone().monitor(servers.join(";"), config.etcd_check_timeout));
        }
        let flow =
            FlowController::new(config.flags.max_requests_inflight + config.flags.max_mutating_requests_inflight);
        health.metrics().register(|all| all.register_collector(Box::new(SeatLimits(Arc::downgrade(&flow)))));
        let auditor =
            config.flags.audit.build(health.metrics(), &control_plane).context("failed to set up audit logging")?;
        let mut authenticator = authenticator.context("failed to set up authentication")?;
        authenticator.allows_all = authorizer.allows_all();
        let tracer =
            config.flags.tracing_config_file.as_ref().map(|file| request_tracing::provider(file, &control_plane));
        let tracer = tracer.transpose().context("failed to load --tracing-config-file")?;
        let aggregated = Aggregator::new(identity);
        let peers = config.flags.peers.proxy(&aggregated, control_plane, health.metrics())?;
        let api = Arc::new_cyclic(|this| Api {
            this: this.clone(),
            flow,
            history,
            auditor,
            authenticator,
            revocations,
            memory: MemoryLimit::new(config.flags.memory_ceiling_mib),
            config,
            started: jiff::Timestamp::now(),
            store,
            separate_stores,
            builtin: catalog.clone(),
            catalogs: ArcSwap::new(catalog),
            caches,
            authorizer,
            tokens,
            services,
            backend,
            tracer,
            health,
            crds_served: tokio::sync::watch::Sender::new(0),
            write_locks: KeyedMutex::default(),
            dynamic_config,
            webhooks: Clients::with_egress(egress),
            quota_evaluator: QuotaEvaluator::default(),
            aggregated,
            peers,
            metrics,
            shutdown_requested,
            stop,
        });
        let started =
            Arc::new(Checks { store: Mutex::new(Some("etcd has not responded yet".to_owned())), ..Checks::default() });
        register_health_checks(&api, &started);
        api.health.metrics().register(|all| all.register_collector(Box::new(StateCollector(Arc::downgrade(&api)))));
        let preauth = PreAuth::new().context("failed to start the pre-authentication thread")?;
        Ok(Self { api, tls: Arc::new(tls), clients, front_proxies, preauth, tasks, started })
    }

    /// Serves on a bound listener until the token is cancelled, then drains.
    pub async fn run(mut self, listener: TcpListener) -> anyhow::Result<()> {
        let api = self.api;
        self.tasks.spawn(watch_store(api.clone(), self.started.clone()));
        self.tasks.spawn(self.started.startup.clone().run(api.clone()));
        if let Some(history) = api.history.clone() {
            self.tasks.spawn(history.run(api.clone()));
        }
        let chain = Arc::new(Chain {
            api: api.clone(),
            clients: self.clients,
            front_proxies: self.front_proxies,
            preauth: self.preauth,
        });
        let (stop, grace) = (api.stop.clone(), api.config.flags.shutdown_grace_period);
        let serving = async {
            let served = serve::run(listener, self.tls, chain, stop, grace).await;
            served.inspect_err(|_| api.shutdown_requested.cancel()).context("cannot accept connections")
        };
        let leases = api.leases();
        let served = tokio::select! {
            Err(reason) = leases.wait_until_loaded() => Err(anyhow::Error::msg(reason)),
            Err(error) = crate::runtime_config::check_disabled_are_empty(&*api) => Err(error),
            (served, ()) = async { tokio::join!(serving, control_plane::remove_own_endpoint(&*api, &api.shutdown_requested)) } => served,
            Some(panic) = first_panic(&mut self.tasks) => Err(panic).context("an API server background task panicked"),
        };
        daemon::notify::stopping();
        if let Some(auditor) = &api.auditor {
            auditor.flush().await;
        }
        if let Some(history) = &api.history {
            history.shutdown(&*api).await;
        }
        if let Some(tracer) = &api.tracer {
            tracer.shutdown().await;
        }
        self.tasks.shutdown().await;
        served
    }

    pub fn api(&self) -> &Arc<Api> {
        &self.api
    }
}

/// Waits for a background task to panic, which must stop the server. Without its feed, it would authorize by stale
/// roles forever.
async fn first_panic(tasks: &mut JoinSet<()>) -> Option<tokio::task::JoinError> {
    loop {
        if let Err(panic) = tasks.join_next().await? {
            return Some(panic);
        }
    }
}

fn client_certificate(cert: &Option<PathBuf>, key: &Option<PathBuf>) -> Result<Option<Arc<ReloadingCert>>, tls::Error> {
    cert.as_ref().zip(key.as_ref()).map(|(cert, key)| ReloadingCert::load(cert, key)).transpose()
}

fn backend(flags: &Flags, dialer: Dialer) -> Result<Backend, tls::Error> {
    let identity = client_certificate(&flags.kubelet_client_certificate, &flags.kubelet_client_key)?;
    let ca = flags.kubelet_certificate_authority.as_ref().unwrap_or(&flags.client_ca_file);
    let kubelet = tls::client_config(ca, identity)?;
    let verifier = Arc::new(daemon::skip_verify::SkipVerify);
    let unverified = rustls::ClientConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    Ok(Backend::new(Arc::new(kubelet), Arc::new(unverified), dialer))
}

fn register_health_checks(api: &Arc<Api>, started: &Arc<Checks>) {
    let known = started.clone();
    api.health.add_liveness_check("etcd", move || known.store.lock().clone().map_or(Ok(()), Err));
    let known = started.clone();
    api.health.ready("etcd-readiness", move || known.store.lock().clone().map_or(Ok(()), Err));
    started.startup.register(&api.health, api.config.flags.livez_grace_period);
    crate::log_check::register(&api.health);
    api.separate_stores.register(&api.health);
    let (caches, leases) = (api.caches.clone(), api.leases());
    api.health.ready("informer-sync", move || {
        caches.check_not_stalled()?;
        if !caches.is_loaded() {
            return Err("watch caches are not loaded yet".to_owned());
        }
        leases.check_ready().map_err(|error| format!("Leases are not served: {error}"))
    });
    if api.config.store.encryption.is_some() {
        let store = api.store.clone();
        api.health.ready("kms-providers", move || store.encryption_health());
    }
    let shutdown_requested = api.shutdown_requested.clone();
    api.health.ready("shutdown", move || {
        if shutdown_requested.is_cancelled() { Err("process is shutting down".to_owned()) } else { Ok(()) }
    });
}

async fn watch_store(api: Arc<Api>, started: Arc<Checks>) {
    let timeout = api.config.etcd_check_timeout;
    let probe =
        || async { api.store.probe(timeout).await.err().inspect(|_| api.caches.clear_stall()).map(|e| e.to_string()) };
    tokio::select! {
        () = api.stop.cancelled() => {}
        never = probe_forever(probe, &started.store) => match never {},
        never = check_cache_freshness(&api.caches) => match never {},
    }
}

/// Waits for the caches periodically. A stalled store watch is only noticed by a request that waits for it, and a
/// server may get no such request.
async fn check_cache_freshness(caches: &Caches) -> Infallible {
    loop {
        tokio::time::sleep(FRESHNESS_CHECK_INTERVAL).await;
        drop(caches.wait_until_fresh().await);
    }
}

async fn evict_unused_regexes() {
    const INTERVAL: Duration = Duration::from_secs(300);
    loop {
        tokio::time::sleep(INTERVAL).await;
        schema::re2::forget_unused();
    }
}

/// Probes the store, at short intervals while it is down, so that its start or recovery is noticed at once.
async fn probe_forever<F>(probe: impl Fn() -> F, known: &Mutex<Option<String>>) -> Infallible
where
    F: Future<Output = Option<String>>,
{
    loop {
        let failed = probe().await;
        let pause = if failed.is_some() { STORE_RETRY_INTERVAL } else { STORE_CHECK_INTERVAL };
        *known.lock() = failed;
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::time::Instant;

    use super::*;

    /// Regression test: the store was once noticed five seconds late, which delayed readiness by as much.
    #[tokio::test(start_paused = true)]
    async fn a_store_that_comes_up_later_is_seen_at_once() {
        let (asked, known, start) = (AtomicU32::new(0), Mutex::new(Some("not reached yet".to_owned())), Instant::now());
        let probe = || {
            let nth = asked.fetch_add(1, Ordering::Relaxed);
            std::future::ready((nth < 3).then(|| "reading from etcd".to_owned()))
        };
        let seen = async {
            while known.lock().is_some() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            never = probe_forever(probe, &known) => match never {},
            () = seen => {}
        }
        assert!(start.elapsed() < STORE_CHECK_INTERVAL, "{:?}", start.elapsed());
    }
}
