//! Watches the Nodes and keeps the pod network in sync with them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::informer::{Informer, Key};
use client::recorder::Recorder;
use daemon::health::Health;
use futures::FutureExt as _;
use futures::future::OptionFuture;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use kube::runtime::watcher;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::balancers::LoadBalancerAnnouncer;
use crate::config::{Config, Mode};
use crate::encryption::{self, EncryptionStatus};
use crate::gate::SandboxGate;
use crate::metrics::Metrics;
use crate::plan::desired_network;
use crate::policy::marks;
use crate::policy::run::{Enforcer, restrict_tunnels_only};
use crate::ports::BridgePortFilters;
use crate::sync::Network;
use crate::warning::NodeWarning;
use crate::wireguard::peers::{self, RemoteNodes};
use crate::{cni, precedence, status, wireguard};

/// The interval of checks for flushed rules and changed sysctls, for which the kernel sends no notification.
const CHECK_PERIOD: Duration = Duration::from_secs(30);
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// A delay that combines the changes of many Nodes into one sync.
const COALESCE_DELAY: Duration = Duration::from_millis(100);

/// Runs until the token is cancelled. The pod network stays configured afterwards.
pub async fn run(config: Config, token: CancellationToken) -> anyhow::Result<()> {
    block_unencrypted(&config).await?;
    let client = client::connect(&config.kubeconfig, "kube-podnet")?;
    let health = Health::new();
    let metrics = health.metrics().register(Metrics::register);
    let synced = readiness_flag(&health, "network", "the pod network is not set up");
    let mut policies = Enforcer::build(&config, &client, &health, &token).await;
    serve_metrics(config.metrics_address, health, &token).await?;
    let wake = Arc::new(Notify::new());
    let mut network = Network::new(config.clone(), wake.clone()).await?;
    let api = Api::<Node>::all(client.clone());
    let balancing = Arc::new(Notify::new());
    let filtering = policies.as_ref().map(Enforcer::waker).unwrap_or_default();
    let nodes = watch_nodes(&api, [wake.clone(), filtering.clone()], &balancing, &token);
    let is_encrypted = config.mode == Mode::Wireguard;
    let chains = is_encrypted.then(|| wireguard::filter::chains(&config.bridge_name, &config.cluster_cidrs));
    let chains = chains.unwrap_or_default();
    if netfilter::nft::all_exist("").await.is_err_and(|error| error.is_not_installed()) {
        tracing::warn!("nft is not installed, so VXLAN is accepted from any host");
    } else if let Some(policies) = &mut policies {
        policies.restrict_tunnels(nodes.clone(), chains);
        if !is_encrypted {
            policies.always_marks = true;
            network.requires_tunnel_mark = true;
        }
        if let Err(error) = policies.mark_accepted_packets().await {
            tracing::warn!(error = format!("{error:#}"), "failed to mark VXLAN packets; will retry");
        }
        if let Err(error) = policies.block_after_boot().await {
            tracing::error!(error = format!("{error:#}"), "failed to block pods until NetworkPolicies are listed");
        }
    } else {
        let bridge = config.bridge_name.clone();
        tokio::spawn(restrict_tunnels_only(bridge, nodes.clone(), chains, filtering, token.clone()));
    }
    let pool = config.load_balancer_addresses.clone();
    let balancers = if pool.is_empty() {
        None
    } else {
        Some(LoadBalancerAnnouncer::new(&client, &config.node_name, pool, nodes.clone(), balancing, &token)?)
    };
    // A new node accepts no pods until it enforces policies. A node that already has pods keeps its routes in any case.
    let enforced = policies.as_ref().map(Enforcer::is_enforced).filter(|_| !cni::is_written(&config.cni_conf_dir));
    let as_node = config.node_kubeconfig.as_ref().map(|path| client::connect(path, "kube-podnet")).transpose()?;
    let as_node = as_node.unwrap_or(client);
    let recorder = Recorder::new(as_node.clone(), "kube-podnet", Some(&config.node_name));
    let warning = |reason| NodeWarning::new(&recorder, &config.node_name, reason);
    // Separate tasks, so that a long sync does not delay a new pod's filters. Dropping the set stops them.
    let mut guards = tokio::task::JoinSet::new();
    let encryption = is_encrypted.then(|| EncryptionStatus::new(warning("PodTrafficBlocked")));
    let (plaintext_blocked, gate) =
        (encryption::plaintext_blocked(encryption.as_ref()), SandboxGate::closed(&config.cni_state_dir));
    if is_encrypted || policies.is_some() {
        network.require_sandbox_gate();
    }
    let isolated = policies.is_some().then(Arc::<AtomicBool>::default);
    if let Some((policies, isolated)) = policies.as_ref().zip(isolated.clone()) {
        let wake = wake.clone();
        let on_safe = move || {
            if !isolated.swap(true, Ordering::Relaxed) {
                wake.notify_one();
            }
        };
        let ports = BridgePortFilters::new(&config)?.run(
            policies.applied_rules(),
            gate,
            warning("PodIsolationFailed"),
            on_safe,
        );
        guards.spawn(plaintext_blocked.then(|()| ports));
        guards.spawn(precedence::run(config.cni_conf_dir.clone(), warning("CNIConfigConflict")));
    } else {
        if let Err(error) = remove_isolation(&config).await {
            tracing::warn!(error = format!("{error:#}"), "failed to clean up after NetworkPolicy enforcement");
        }
        if is_encrypted {
            guards.spawn(plaintext_blocked.then(|()| gate.keep_open()));
        }
    }
    let (api, foreign_routes) = (Api::all(as_node), warning("PodCIDRNotRouted"));
    let Config { node_name, cluster_cidrs, .. } = config;
    let network = SyncLoop {
        node_name,
        cluster_cidrs,
        foreign_routes,
        encryption,
        network,
        nodes,
        api,
        wake,
        metrics,
        synced,
        isolated,
    };
    daemon::notify::ready();
    tokio::select! {
        () = token.cancelled() => {}
        Some(()) = OptionFuture::from(balancers.map(|balancers| balancers.run(|_| {}))) => {}
        Some(()) = OptionFuture::from(policies.map(Enforcer::run)) => {}
        Some(stopped) = guards.join_next() => stopped?,
        () = network.run(enforced) => {}
    }
    daemon::notify::stopping();
    Ok(())
}

/// In [`Mode::Wireguard`], makes other nodes' pods unreachable outside the tunnel. This needs no API server.
pub async fn block_unencrypted(config: &Config) -> anyhow::Result<()> {
    if config.mode == Mode::Wireguard { wireguard::add_unreachable_routes(&config.cluster_cidrs).await } else { Ok(()) }
}

/// Only announces LoadBalancer addresses, beside another CNI plugin. The addresses stay when the token is cancelled.
pub async fn run_load_balancer_only(config: Config, token: CancellationToken) -> anyhow::Result<()> {
    let pool = config.load_balancer_addresses;
    anyhow::ensure!(!pool.is_empty(), "--load-balancer-only requires --load-balancer-addresses");
    let client = client::connect(&config.kubeconfig, "kube-podnet")?;
    let health = Health::new();
    let synced = readiness_flag(&health, "load-balancer", "load balancer IPs are not synced");
    serve_metrics(config.metrics_address, health, &token).await?;
    let wake = Arc::new(Notify::new());
    let nodes = watch_nodes(&Api::all(client.clone()), [], &wake, &token);
    let balancers = LoadBalancerAnnouncer::new(&client, &config.node_name, pool, nodes, wake, &token)?;
    tracing::info!("announcing load balancer IPs only; another CNI plugin must provide the pod network");
    daemon::notify::ready();
    token.run_until_cancelled(balancers.run(|is_ok| synced.store(is_ok, Ordering::Relaxed))).await;
    daemon::notify::stopping();
    Ok(())
}

/// Adds a readiness check that fails with `message` while the returned flag is false.
fn readiness_flag(health: &Health, name: &str, message: &'static str) -> Arc<AtomicBool> {
    let flag = Arc::<AtomicBool>::default();
    let is_ready = flag.clone();
    health.ready(name, move || if is_ready.load(Ordering::Relaxed) { Ok(()) } else { Err(message.into()) });
    flag
}

async fn serve_metrics(address: Option<SocketAddr>, health: Health, token: &CancellationToken) -> anyhow::Result<()> {
    if let Some(address) = address {
        tokio::spawn(daemon::health::serve(daemon::health::bind(address).await?, None, health, token.clone()));
    }
    Ok(())
}

/// Undoes what an earlier run with `--network-policy` set up, apart from the policy table.
async fn remove_isolation(config: &Config) -> anyhow::Result<()> {
    BridgePortFilters::new(config)?.detach_all().await?;
    cni::remove_if_present(&config.cni_conf_dir.join(cni::OVERRIDE_NAME))?;
    marks::remove().await
}

/// Notifies each of `wake` of changes that affect the pod network, and `balancing` of those that can move an address.
fn watch_nodes<const N: usize>(
    api: &Api<Node>,
    wake: [Arc<Notify>; N],
    balancing: &Arc<Notify>,
    token: &CancellationToken,
) -> Informer<Node> {
    let balancing = balancing.clone();
    let trim = |node: &mut Node| {
        node.metadata.managed_fields = None;
        if let Some(status) = &mut node.status {
            status.images = None;
        }
    };
    Informer::builder(api.clone(), watcher::Config::default())
        .trim(trim)
        .on_change(move |change| {
            use client::Change;
            // Nodes update their status often, and most updates do not affect the network.
            let relevant = match change {
                Change::Updated { old, new } => relevant_fields(old) != relevant_fields(new),
                _ => true,
            };
            if relevant {
                wake.iter().for_each(|wake| wake.notify_one());
            }
            let balances = |node: &Node| (controllers::balancer::can_announce(node), crate::plan::host_ips(node));
            if !matches!(change, Change::Updated { old, new } if balances(old) == balances(new)) {
                balancing.notify_one();
            }
        })
        .start(token.clone())
}

/// Returns the parts of a Node that a sync depends on.
fn relevant_fields(node: &Node) -> impl PartialEq {
    let spec = node.spec.as_ref().map(|spec| (spec.pod_cidr.clone(), spec.pod_cidrs.clone()));
    let status = node.status.as_ref();
    let available = status.and_then(|status| status.conditions.as_ref()).into_iter().flatten();
    let available = available.filter(|condition| condition.type_ == "NetworkUnavailable").cloned().collect::<Vec<_>>();
    let peer = (peers::public_key_of(node).cloned(), peers::is_control_plane(node));
    (spec, status.and_then(|status| status.addresses.clone()), crate::plan::kubelet_provided_ips(node), available, peer)
}

struct SyncLoop {
    node_name: String,
    cluster_cidrs: Vec<IpNet>,
    foreign_routes: NodeWarning,
    /// `None` unless the mode is `wireguard`.
    encryption: Option<EncryptionStatus>,
    network: Network,
    nodes: Informer<Node>,
    api: Api<Node>,
    wake: Arc<Notify>,
    metrics: Metrics,
    synced: Arc<AtomicBool>,
    /// Whether this process has applied policies and port filters yet. `None` with `--network-policy=false`.
    isolated: Option<Arc<AtomicBool>>,
}

impl SyncLoop {
    async fn run(mut self, enforced: Option<tokio::sync::watch::Receiver<bool>>) {
        if let Some(mut enforced) = enforced {
            // An error means that the daemon stops.
            let _ = enforced.wait_for(|enforced| *enforced).await;
        }
        // Wait for the full list, because the routes to Nodes that are missing from it would be removed.
        self.nodes.synced().await;
        let mut failures: u32 = 0;
        let mut checks = tokio::time::interval_at(Instant::now() + CHECK_PERIOD, CHECK_PERIOD);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            match self.sync().await {
                Ok(()) => failures = 0,
                Err(error) => {
                    failures = failures.saturating_add(1);
                    self.metrics.sync_errors.inc();
                    tracing::error!(error = format!("{error:#}"), "failed to set up the pod network; will retry");
                }
            }
            self.wait_for_work(failures, &mut checks).await;
            tokio::time::sleep(COALESCE_DELAY).await;
        }
    }

    async fn sync(&mut self) -> anyhow::Result<()> {
        let started = Instant::now();
        let nodes = self.nodes.list();
        let Some(mut plan) = desired_network(&self.node_name, nodes.iter().map(AsRef::as_ref)) else {
            tracing::info!(node = self.node_name, "waiting for spec.podCIDR to be assigned to this node");
            return Ok(());
        };
        let foreign = plan.remove_foreign_routes(&self.cluster_cidrs);
        let describe = || format!("pod CIDRs {foreign:?} are outside --cluster-cidr and are not routed");
        self.foreign_routes.set((!foreign.is_empty()).then(describe));
        self.metrics.routes.set(i64::try_from(plan.routes.len()).unwrap_or(i64::MAX));
        if self.encryption.is_some() {
            self.network.tunnel.remotes = RemoteNodes::of(&plan, nodes.iter().map(AsRef::as_ref));
        }
        let synced = self.network.sync(&plan).await;
        if let Some(encryption) = &mut self.encryption {
            encryption.update(&self.network.tunnel, synced.as_ref().err());
        }
        if let Err(error) = synced {
            // Even if a route failed, withdraw the report of isolation if that was disabled, because other nodes rely
            // on it.
            if let Some(node) = self.own_node().filter(|node| status::reports_isolation(node))
                && let Err(error) = self.update_node_condition(&node).await
            {
                tracing::warn!(%error, "failed to report that pod isolation is disabled; will retry");
            }
            return Err(error);
        }
        self.metrics.sync_duration.observe(started.elapsed().as_secs_f64());
        if !self.synced.swap(true, Ordering::Relaxed) {
            tracing::info!(pod_cidrs = ?plan.pod_cidrs, routes = plan.routes.len(), "the pod network is set up");
        }
        if let Some(node) = self.own_node() {
            // Publish the key before the condition, so that other nodes do not report this one as lacking encryption.
            encryption::publish_key(&self.api, &node, self.network.tunnel.public_key.as_ref()).await?;
            self.update_node_condition(&node).await?;
        }
        Ok(())
    }

    fn own_node(&self) -> Option<Arc<Node>> {
        self.nodes.get(&Key::new("", &self.node_name))
    }

    /// Updates the Node's condition. A restart or a later failure does not withdraw a report of isolation, because the
    /// filters stay attached and the gate refuses new pods.
    async fn update_node_condition(&self, node: &Node) -> Result<(), kube::Error> {
        let isolates =
            self.isolated.as_ref().is_some_and(|it| it.load(Ordering::Relaxed) || status::reports_isolation(node));
        status::update_condition(&self.api, node, isolates).await
    }

    /// Returns when a sync is needed, or a failed one should be retried.
    async fn wait_for_work(&mut self, failures: u32, checks: &mut tokio::time::Interval) {
        let delay = RETRY_FIRST.saturating_mul(1 << failures.min(10)).min(RETRY_MAX);
        loop {
            tokio::select! {
                () = self.wake.notified() => return,
                () = tokio::time::sleep(delay), if failures > 0 => return,
                _ = checks.tick() => {}
            }
            if failures > 0 {
                // Check the rules, so that the retry restores flushed ones even while a route keeps failing.
                self.network.rules_present().await;
                return;
            }
            match self.network.needs_sync().await {
                Ok(false) => {}
                Ok(true) => return,
                Err(error) => {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "failed to verify this node's pod network configuration"
                    );
                    return;
                }
            }
        }
    }
}
