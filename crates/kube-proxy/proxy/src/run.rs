//! Wires the watches, the proxiers and the servers together.

use std::sync::Arc;

use anyhow::Context;
use client::informer::{Change, Fields, IDENTITY, Informer};
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::runtime::watcher;
use netfilter::{Capabilities, nft};
use proxyrules::{Family, Mode, ServiceKey, bounds};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::flags::Flags;
use crate::health::{self, ProxyHealth};
use crate::http;
use crate::metrics::Metrics;
use crate::node::{NodeInfo, rules_config};
use crate::proxier::{Periods, Proxier};
use crate::service_health::ServiceHealth;

/// Headless Services need no rules, and Services with a `service-proxy-name` belong to another proxy.
const PROXIED_LABEL_SELECTOR: &str = "!service.kubernetes.io/headless,!service.kubernetes.io/service-proxy-name";

/// The informers keep objects only to report changes, so they keep few fields, compressed.
const SERVICE_FIELDS: Fields =
    Fields::Except(&[("metadata", IDENTITY), ("spec", Fields::Except(&[("selector", Fields::None)]))]);
const SLICE_FIELDS: Fields = Fields::Except(&[
    ("metadata", Fields::Except(&[("managedFields", Fields::None), ("ownerReferences", Fields::None)])),
    ("endpoints", Fields::Except(&[("targetRef", Fields::None)])),
]);

type Proxiers = Arc<[Arc<Proxier>]>;

/// Runs until the token is cancelled.
pub async fn run(config: Config, token: CancellationToken) -> anyhow::Result<()> {
    crate::iptables_backend::select().await?;
    let capabilities = capabilities(config.mode).await?;
    let client = connect(&config)?;
    config.conntrack.apply().await;
    let metrics_server = daemon::health::Health::new();
    daemon::z_pages::register(&metrics_server, "kube-proxy", <Flags as clap::CommandFactory>::command);
    client::metrics::register(metrics_server.metrics());
    let metrics = metrics_server.metrics().register(Metrics::register);
    let proxy_health = Arc::new(ProxyHealth::new(config.sync_period * 2));
    serve(&config, metrics_server, &proxy_health, &token).await?;
    daemon::notify::ready();

    let mut node_info = watch_node(&config, &client, &proxy_health, &token);
    let wait =
        node_info.wait_for(|node_info| node_info.as_ref().is_some_and(|node_info| node_info.can_render_rules(&config)));
    let first = tokio::select! {
        () = token.cancelled() => return Ok(()),
        node_info = wait => node_info.context("the Node watch stopped unexpectedly")?.clone().unwrap_or_default(),
    };
    let proxiers = proxiers(&config, &first, capabilities, &proxy_health, &metrics)?;
    let services = watch_services(&client, proxiers.clone(), config.external_ips, &token);
    let slices = watch_slices(&client, proxiers.clone(), &token);
    tokio::select! {
        () = token.cancelled() => return Ok(()),
        () = async { services.synced().await; slices.synced().await } => {}
    }
    tracing::info!(services = services.len(), slices = slices.len(), "caches synced; starting proxy");
    let service_health = Arc::new(ServiceHealth::new(proxy_health));
    let spawn = |proxier: &Arc<Proxier>| {
        let (proxier, health, token) = (proxier.clone(), service_health.clone(), token.clone());
        tokio::spawn(async move { proxier.run(&health, token).await })
    };
    let loops: Vec<_> = proxiers.iter().map(spawn).collect();
    forward_node_changes(&config, node_info, capabilities, &proxiers, &token).await;
    for running in loops {
        running.await.context("proxy rule sync loop failed")?;
    }
    daemon::notify::stopping();
    Ok(())
}

fn connect(config: &Config) -> anyhow::Result<kube::Client> {
    let Some(server) = config.master.clone() else {
        return client::connect::connect_with_master(&config.kubeconfig, "", "kube-proxy");
    };
    let mut file = client::in_cluster::kubeconfig_or_in_cluster(&config.kubeconfig)?;
    let is_in_cluster = config.kubeconfig.as_os_str().is_empty();
    anyhow::ensure!(!is_in_cluster || server.scheme_str() == Some("https"), "--master must use https");
    anyhow::ensure!(
        file.others.is_empty(),
        "--master cannot be used with a kubeconfig that lists multiple API servers"
    );
    file.server = server;
    client::connect::connect_with_config(file, "kube-proxy")
}

/// Detects the features of the mode's command, and fails early if it is missing.
async fn capabilities(mode: Mode) -> anyhow::Result<Capabilities> {
    match mode {
        Mode::Iptables => crate::iptables_backend::commands(Family::V4)
            .capabilities()
            .await
            .context("iptables is required but is missing or not working"),
        Mode::Nftables => nft::list_chains(Family::V4.nft())
            .await
            .map(|_| Capabilities::ALL)
            .context("nft is required but is missing or not working"),
    }
}

async fn serve(
    config: &Config,
    metrics_server: daemon::health::Health,
    proxy_health: &Arc<ProxyHealth>,
    token: &CancellationToken,
) -> anyhow::Result<()> {
    if let Some(address) = config.metrics_address {
        let mode = config.mode.as_str();
        metrics_server.add_page("/proxyMode", move || ("text/plain; charset=utf-8", mode.to_owned()));
        let listener = daemon::health::bind(address).await?;
        tokio::spawn(daemon::health::serve(listener, None, metrics_server, token.clone()));
    }
    if let Some(address) = config.healthz_address {
        let listener = daemon::health::bind(address).await?;
        tokio::spawn(http::serve(listener, |_| true, health::handler(proxy_health.clone()), token.clone()));
    }
    Ok(())
}

/// Creates a proxier for IPv4, and one for IPv6 if the cluster or the node has it.
fn proxiers(
    config: &Config,
    node_info: &NodeInfo,
    capabilities: Capabilities,
    health: &Arc<ProxyHealth>,
    metrics: &Metrics,
) -> anyhow::Result<Proxiers> {
    let periods = Periods { min_sync: config.min_sync_period, flush_check: config.sync_period };
    let mut families = vec![Family::V4];
    if config.cluster_cidrs.iter().any(|cidr| cidr.addr().is_ipv6()) || node_info.ips.iter().any(|ip| ip.is_ipv6()) {
        families.push(Family::V6);
    }
    let build = |family| {
        let rules = rules_config(config, node_info, family, capabilities);
        if rules.serves_localhost() {
            let path = "/proc/sys/net/ipv4/conf/all/route_localnet";
            std::fs::write(path, "1")
                .with_context(|| format!("failed to set {path} to enable NodePorts on localhost"))?;
        }
        Ok(Arc::new(Proxier::new(rules, periods, health.clone(), metrics.for_family(family))))
    };
    families.into_iter().map(build).collect()
}

fn watch_node(
    config: &Config,
    client: &kube::Client,
    health: &Arc<ProxyHealth>,
    token: &CancellationToken,
) -> watch::Receiver<Option<NodeInfo>> {
    let (sender, receiver) = watch::channel(None);
    let selector = watcher::Config::default().fields(&format!("metadata.name={}", config.node_name));
    let health = health.clone();
    Informer::builder(Api::<Node>::all(client.clone()), selector)
        .on_change(move |change| {
            let mut node_info = NodeInfo::of(change.object());
            node_info.eligible &= !matches!(change, Change::Deleted(_));
            health.set_node_eligible(node_info.eligible);
            sender.send_if_modified(|known| known.replace(node_info.clone()) != Some(node_info));
        })
        .start(token.clone());
    receiver
}

fn watch_services(
    client: &kube::Client,
    proxiers: Proxiers,
    external_ips: bool,
    token: &CancellationToken,
) -> Informer<Service> {
    let selector = watcher::Config::default().labels(PROXIED_LABEL_SELECTOR);
    Informer::builder(Api::<Service>::all(client.clone()), selector)
        .keep_fields(SERVICE_FIELDS)
        .compressed()
        .trim(move |service| {
            service.spec.iter_mut().filter(|_| !external_ips).for_each(|spec| spec.external_ips = None)
        })
        .on_change(move |change| {
            let (service, deleted) = (change.object(), matches!(change, Change::Deleted(_)));
            if !deleted {
                let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_deref());
                warn_if_ports_omitted(&service.metadata, ports, bounds::service_port_limit(service));
            }
            let key = ServiceKey::of(service);
            proxiers.iter().for_each(|proxier| proxier.service_changed(&key, (!deleted).then_some(service)));
        })
        .start(token.clone())
}

fn watch_slices(client: &kube::Client, proxiers: Proxiers, token: &CancellationToken) -> Informer<EndpointSlice> {
    let selector = watcher::Config::default().labels(PROXIED_LABEL_SELECTOR);
    Informer::builder(Api::<EndpointSlice>::all(client.clone()), selector)
        .keep_fields(SLICE_FIELDS)
        .compressed()
        .on_change(move |change| {
            let (slice, deleted) = (change.object(), matches!(change, Change::Deleted(_)));
            warn_if_ports_omitted(&slice.metadata, slice.ports.as_deref(), bounds::slice_port_limit(slice));
            proxiers.iter().for_each(|proxier| proxier.slice_changed(slice, deleted));
        })
        .start(token.clone())
}

/// Passes changes of the Node to the proxiers, until the token is cancelled.
async fn forward_node_changes(
    config: &Config,
    mut node_info: watch::Receiver<Option<NodeInfo>>,
    capabilities: Capabilities,
    proxiers: &Proxiers,
    token: &CancellationToken,
) {
    loop {
        tokio::select! {
            () = token.cancelled() => return,
            changed = node_info.changed() => if changed.is_err() { return },
        }
        let node_info = node_info.borrow_and_update().clone().unwrap_or_default();
        for proxier in proxiers.iter().filter(|_| node_info.can_render_rules(config)) {
            proxier.node_changed(rules_config(config, &node_info, proxier.family(), capabilities));
        }
    }
}

fn warn_if_ports_omitted<Port>(of: &ObjectMeta, ports: Option<&[Port]>, served: usize) {
    if ports.is_some_and(|all| all.len() > served) {
        tracing::warn!(
            namespace = of.namespace,
            name = of.name,
            served,
            "Service or EndpointSlice has too many port and address combinations; the excess ports are not proxied"
        );
    }
}
