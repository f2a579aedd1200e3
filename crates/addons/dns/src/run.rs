//! Wires the watches, the index and the sockets together.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use client::informer::{Change, Fields, IDENTITY, IDENTITY_AND_LABELS, Informer, Key};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Namespace, Node, NodeStatus, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Api;
use kube::runtime::watcher;
use parking_lot::RwLock;
use tokio_util::sync::CancellationToken;

use crate::autopath::{self, Autopath};
use crate::clients::{self, AllowedClients};
use crate::config::Config;
use crate::forward::Forwarder;
use crate::handler::Handler;
use crate::index::Index;
use crate::metrics::{CacheEntries, Metrics};
use crate::resolv_conf::ResolvConf;
use crate::server::Sockets;
use crate::zone::Zone;

/// How long the first queries wait in their sockets for the initial sync, instead of failing.
const INITIAL_SYNC_WAIT: Duration = Duration::from_secs(1);

const SERVICE_FIELDS: Fields =
    Fields::Only(&[("metadata", IDENTITY), ("spec", Fields::Except(&[("selector", Fields::None)]))]);
const SLICE_FIELDS: Fields = Fields::Except(&[
    ("metadata", IDENTITY_AND_LABELS),
    ("endpoints", Fields::Only(&[("addresses", Fields::All), ("hostname", Fields::All), ("conditions", Fields::All)])),
]);

/// Runs until the token is cancelled and the lame duck period is over.
pub async fn run(config: Config, shutdown: CancellationToken) -> anyhow::Result<()> {
    let token = daemon::shutdown::delayed_token(config.lameduck, &shutdown);
    let client = client::connect::connect_with_master(&config.kubeconfig, "", "kube-dns")?;
    let sockets = Sockets::bind(&config.bind_addresses).await?;
    let forwarder = Arc::new(Forwarder::new(Vec::new(), config.stubs.clone()));
    let synced = Arc::new(AtomicBool::new(false));
    let metrics = serve_metrics(&config, &forwarder, &synced, shutdown, &token).await?;
    let index = Arc::<RwLock<Index>>::default();
    let own = config.bind_addresses.iter().map(|address| IpNet::from(address.ip()));
    let clients =
        Arc::new(AllowedClients::new(&Vec::from_iter(own.chain(config.allow_from.iter().copied()))).including_host());
    let paths = config.autopath.then(|| Autopath::new(&config.cluster_domain));
    let paths = paths.transpose().context("--cluster-domain")?.map(Arc::new);
    if let Some(path) = config.resolv_conf {
        follow_resolv_conf(path, config.bind_addresses, &forwarder, paths.clone());
    }
    tokio::spawn(watch_pods(client.clone(), clients.clone(), paths.clone(), token.clone()));
    let handler = Handler {
        zone: Arc::new(Zone::new(&config.cluster_domain)),
        index: index.clone(),
        forwarder,
        clients: clients.clone(),
        synced: synced.clone(),
        autopath: paths,
        metrics,
    };
    let watching = token.clone();
    let known = tokio::spawn(async move {
        // Until the Nodes are listed, any private address may query.
        watch_nodes(client.clone(), clients, watching.clone()).await;
        let services = watch_services(&client, index.clone(), &watching);
        let slices = watch_slices(&client, index.clone(), &watching);
        let namespaces = watch_namespaces(&client, index.clone(), &watching);
        services.synced().await;
        slices.synced().await;
        namespaces.synced().await;
        synced.store(true, Ordering::Relaxed);
        tracing::info!(services = services.len(), slices = slices.len(), "synced DNS records for Services");
    });
    let _ = tokio::time::timeout(INITIAL_SYNC_WAIT, known).await;
    tracing::info!(addresses = ?sockets.addresses()?, "serving DNS");
    daemon::notify::ready();
    let served = sockets.serve(handler, token).await;
    daemon::notify::stopping();
    served
}

/// Applies the file now, and whenever DHCP or a VPN rewrites it.
fn follow_resolv_conf(path: PathBuf, own: Vec<SocketAddr>, forwarder: &Arc<Forwarder>, paths: Option<Arc<Autopath>>) {
    let watched = path.clone();
    let apply = move |forwarder: &Forwarder| {
        let ResolvConf { servers, search_domains } = ResolvConf::read(&path, &own);
        forwarder.set_servers(&servers);
        if let Some(paths) = &paths {
            *paths.node_searches.write() = search_domains;
        }
    };
    if let Err(error) = daemon::watch_file::reload_on_change([&*watched], forwarder, apply.clone()) {
        tracing::warn!(%error, "failed to watch --resolv-conf; restart kube-dns when it changes");
    }
    apply(forwarder);
}

async fn serve_metrics(
    config: &Config,
    forwarder: &Arc<Forwarder>,
    synced: &Arc<AtomicBool>,
    shutdown: CancellationToken,
    token: &CancellationToken,
) -> anyhow::Result<Metrics> {
    let health = daemon::health::Health::new();
    let metrics = health.metrics().register(|registry| Metrics::register(registry, &forwarder.hits, &forwarder.misses));
    health.metrics().register(|registry| registry.register_collector(Box::new(CacheEntries(forwarder.clone()))));
    health.add_page("/health", || ("text/plain; charset=utf-8", "OK".to_owned()));
    let ready = synced.clone();
    health.ready("kubernetes", move || {
        if ready.load(Ordering::Relaxed) {
            Ok(())
        } else {
            Err("Services and EndpointSlices are not synced yet".into())
        }
    });
    health.ready(
        "shutdown",
        move || if shutdown.is_cancelled() { Err("process is shutting down".into()) } else { Ok(()) },
    );
    if let Some(address) = config.metrics_address {
        let listener = daemon::health::bind(address).await?;
        tokio::spawn(daemon::health::serve(listener, None, health, token.clone()));
    }
    Ok(metrics)
}

async fn watch_nodes(client: kube::Client, clients: Arc<AllowedClients>, token: CancellationToken) {
    let changed = clients.clone();
    let nodes = Informer::builder(Api::<Node>::all(client), watcher::Config::default())
        .trim(|node| {
            node.metadata.managed_fields = None;
            node.metadata.annotations.iter_mut().for_each(|all| all.retain(|key, _| key == clients::OTHER_ADDRESSES));
            node.metadata.labels = None;
            let addresses = node.status.take().and_then(|status| status.addresses);
            node.status = Some(NodeStatus { addresses, ..NodeStatus::default() });
        })
        .on_change(move |change| changed.apply_change(change, clients::node_networks))
        .start(token);
    nodes.synced().await;
    clients.set_synced();
    tracing::info!(nodes = nodes.len(), "synced Nodes; accepting DNS queries from their addresses and pod CIDRs");
}

/// Without autopath, Pods are needed only if the CNI plugin assigns addresses outside the known networks. So the watch
/// starts with the first unknown client. Startup does not wait for it, because a pod that autopath does not know
/// follows its search path itself.
async fn watch_pods(
    client: kube::Client,
    clients: Arc<AllowedClients>,
    paths: Option<Arc<Autopath>>,
    token: CancellationToken,
) {
    if paths.is_none() {
        clients.first_unknown_query().await;
    }
    Informer::builder(Api::<Pod>::all(client), watcher::Config::default())
        .trim(autopath::trim_pod)
        .on_change(move |change| {
            clients.apply_change(change, clients::pod_networks);
            if let Some(paths) = &paths {
                paths.apply_pod_change(change);
            }
        })
        .start(token);
}

fn watch_services(client: &kube::Client, index: Arc<RwLock<Index>>, token: &CancellationToken) -> Informer<Service> {
    Informer::builder(Api::<Service>::all(client.clone()), watcher::Config::default())
        .keep_fields(SERVICE_FIELDS)
        .compressed()
        .on_change(move |change| match change {
            Change::Added(service) | Change::Updated { new: service, .. } => index.write().set_service(service),
            Change::Deleted(service) => index.write().remove_service(service),
        })
        .start(token.clone())
}

fn watch_slices(
    client: &kube::Client,
    index: Arc<RwLock<Index>>,
    token: &CancellationToken,
) -> Informer<EndpointSlice> {
    Informer::builder(Api::<EndpointSlice>::all(client.clone()), watcher::Config::default())
        .keep_fields(SLICE_FIELDS)
        .compressed()
        .on_change(move |change| match change {
            Change::Added(slice) => index.write().set_slice(slice),
            Change::Updated { old, new } => index.write().update_slice(old, new),
            Change::Deleted(slice) => index.write().remove_slice(slice),
        })
        .start(token.clone())
}

fn watch_namespaces(
    client: &kube::Client,
    index: Arc<RwLock<Index>>,
    token: &CancellationToken,
) -> Informer<Namespace> {
    Informer::builder(Api::<Namespace>::all(client.clone()), watcher::Config::default())
        .trim(|namespace| namespace.metadata.managed_fields = None)
        .on_change(move |change| {
            let key = Key::of(change.object().as_ref());
            match change {
                Change::Added(_) => index.write().add_namespace(&key.name),
                Change::Deleted(_) => index.write().remove_namespace(&key.name),
                Change::Updated { .. } => {}
            }
        })
        .start(token.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_resolv_conf_that_was_empty_at_boot_is_followed() -> anyhow::Result<()> {
        let (dir, forwarder) = (tempfile::tempdir()?, Arc::new(Forwarder::new(Vec::new(), Vec::new())));
        let (path, new) = (dir.path().join("resolv.conf"), dir.path().join("new"));
        std::fs::write(&path, "")?;
        follow_resolv_conf(path.clone(), Vec::new(), &forwarder, None);
        for server in ["192.0.2.1", "192.0.2.2"] {
            std::fs::write(&new, format!("nameserver {server}\n"))?;
            std::fs::rename(&new, &path)?;
            let expected = SocketAddr::new(server.parse()?, 53);
            let applied = async {
                while *forwarder.servers.lock() != [expected] {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(60), applied).await.context(server)?;
        }
        Ok(())
    }
}
