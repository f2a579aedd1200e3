//! Adds the LoadBalancer addresses that this node should announce, and removes the others. Every node computes the same
//! assignment on its own.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use client::informer::{Change, Fields, IDENTITY_AND_LABELS, Informer, Key};
use controllers::balancer::{AddressRange, announcing_node, ingress};
use controllers::endpoint_slice::SERVICE_NAME;
use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::runtime::watcher;
use kube::{Api, Client, ResourceExt as _};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::addresses::Addresses;
use crate::plan::host_ips;

/// The interval of resyncs, because another program may remove an address without this daemon being notified.
const CHECK_PERIOD: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const SLICE_FIELDS: Fields = Fields::Except(&[
    ("metadata", IDENTITY_AND_LABELS),
    ("endpoints", Fields::Only(&[("nodeName", Fields::All), ("conditions", Fields::All)])),
]);

pub(crate) struct LoadBalancerAnnouncer {
    node_name: String,
    pool: Vec<AddressRange>,
    nodes: Informer<Node>,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    addresses: Addresses,
    wake: Arc<Notify>,
}

impl LoadBalancerAnnouncer {
    pub fn new(
        client: &Client,
        node_name: &str,
        pool: Vec<AddressRange>,
        nodes: Informer<Node>,
        wake: Arc<Notify>,
        token: &CancellationToken,
    ) -> anyhow::Result<Self> {
        let balancers = watcher::Config::default().fields("spec.type=LoadBalancer");
        let waker = wake.clone();
        let services = Informer::builder(Api::<Service>::all(client.clone()), balancers)
            .trim(|service: &mut Service| service.metadata.managed_fields = None)
            .on_change(move |_| waker.notify_one())
            .start(token.clone());
        let (waker, known) = (wake.clone(), services.clone());
        let is_relevant = move |slice: &EndpointSlice| {
            let service = Key { name: slice.labels().get(SERVICE_NAME).cloned().unwrap_or_default(), ..Key::of(slice) };
            known.get(&service).is_some()
        };
        let slices = Informer::builder(Api::<EndpointSlice>::all(client.clone()), watcher::Config::default())
            .keep_fields(SLICE_FIELDS)
            .on_change(move |change| {
                if is_relevant(change.object()) || matches!(change, Change::Updated { old, .. } if is_relevant(old)) {
                    waker.notify_one();
                }
            })
            .start(token.clone());
        let addresses = Addresses::connect()?;
        Ok(Self { node_name: node_name.to_owned(), pool, nodes, services, slices, addresses, wake })
    }

    /// Syncs forever, and tells `on_sync` whether each sync succeeded.
    pub async fn run(self, on_sync: impl Fn(bool)) {
        // An incomplete list would remove addresses that are in use.
        tokio::join!(self.nodes.synced(), self.services.synced(), self.slices.synced());
        loop {
            let result = self.sync().await;
            on_sync(result.is_ok());
            let wait = match result {
                Ok(()) => CHECK_PERIOD,
                Err(error) => {
                    let error = format!("{error:#}");
                    tracing::error!(error, "failed to sync load balancer IPs on this node; will retry");
                    RETRY_DELAY
                }
            };
            tokio::select! {
                () = self.wake.notified() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    async fn sync(&self) -> anyhow::Result<()> {
        let nodes = self.nodes.list();
        let own = nodes.iter().find(|node| node.metadata.name.as_deref() == Some(&self.node_name));
        let ips = own.map(|node| host_ips(node)).unwrap_or_default();
        self.addresses.sync(&self.wanted_addresses(&nodes), &self.pool, &ips).await
    }

    fn wanted_addresses(&self, nodes: &[Arc<Node>]) -> BTreeSet<IpAddr> {
        let (services, slices) = (self.services.list(), self.slices.list());
        let assigned = services.iter().flat_map(|service| ingress(service).into_iter().map(move |ip| (service, ip)));
        let pooled = assigned.filter(|(_, ip)| self.pool.iter().any(|range| range.contains(ip)));
        pooled
            .filter(|(s, ip)| announcing_node(s, ip, nodes, &slices) == Some(&self.node_name))
            .map(|(_, ip)| ip)
            .collect()
    }
}
